//! Replaces a member whose data differs from the majority's: it is removed from the cluster, and its own
//! steward has it join again. The old data stays on its volume under another name.

use etcd_client::AlarmType;
use tracing::warn;

use super::{
    Maintenance, MaintenanceError, alarms::disarm, comparison::MemberId, removal::require_quorum_without,
};
use crate::{
    etcd::{CALL_TIMEOUT, Consistency, call, hex_id, list_members},
    member::view::{MemberView, successor},
};

/// What was done about a member whose data differs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Replacement {
    /// It led, and has handed over: the next leader removes it.
    LeaderMoved,
    /// It was removed from the cluster. Holds its name.
    Removed(String),
}

impl Maintenance {
    /// Replaces the first of the `differing` members whose data still differs, if the others have a quorum
    /// without it.
    pub(super) async fn replace(
        &self,
        differing: &[MemberId],
    ) -> Result<Option<Replacement>, MaintenanceError> {
        let _lock = self.lock.lock().await;
        let view = self.voters().await?;
        require_one_version(&view)?;
        // Again under the lock: another task may have replaced a member since.
        let Some(current) = self.compare().await? else {
            return Ok(None);
        };
        let contains = |list: &[MemberId], id: u64| list.iter().any(|member| member.id == id);
        let agreeing = view
            .serving()
            .filter(|member| !contains(&current.differing, member.id));
        let successor = successor(agreeing).map(|member| member.id);
        let still_differs = |id: u64| contains(differing, id) && contains(&current.differing, id);
        let Some(member) = view.serving().find(|member| still_differs(member.id)) else {
            return Ok(None);
        };
        if let (true, Some(successor)) = (member.is_leader(), successor) {
            member.move_leader(successor).await?;
            return Ok(Some(Replacement::LeaderMoved));
        }
        let (name, id) = (member.name.clone(), member.id);
        require_quorum_without(&view, id, &name)?;
        let mut client = self.connector.local().await?;
        warn!(
            member = name,
            id = hex_id(id),
            "removing a member whose data differs"
        );
        call("remove the member", CALL_TIMEOUT, client.member_remove(id)).await?;
        Ok(Some(Replacement::Removed(name)))
    }

    /// Fails if there is a learner: it may become a voter at any moment, which would change the size of the quorum.
    async fn voters(&self) -> Result<MemberView, MaintenanceError> {
        let mut local = self.connector.local().await?;
        let listed = list_members(&mut local, Consistency::Quorum).await?;
        if let Some(learner) = listed.members().iter().find(|member| member.is_learner()) {
            return Err(MaintenanceError::Learner(learner.name().to_owned()));
        }
        Ok(self.view(&listed).await)
    }

    /// Disarms CORRUPT for all members. Returns whether it was raised. Call it only when all members have
    /// been found to have the same data: etcd may name a member that has been replaced, the wrong one, or
    /// none, as etcd 3.5 does.
    pub(super) async fn disarm_corrupt(&self) -> Result<bool, MaintenanceError> {
        let members = self.alarms().await?.corrupt;
        let mut client = self.connector.local().await?;
        for member in &members {
            disarm(&mut client, *member, AlarmType::Corrupt).await?;
        }
        Ok(!members.is_empty())
    }
}

/// etcd guarantees the same hashes only among members of one version.
fn require_one_version(view: &MemberView) -> Result<(), MaintenanceError> {
    let mut versions: Vec<_> = view
        .serving()
        .map(|member| member.status.version().to_owned())
        .collect();
    versions.sort();
    versions.dedup();
    if versions.len() > 1 {
        return Err(MaintenanceError::MixedVersions(versions.join(" and ")));
    }
    Ok(())
}

//! Replaces a member whose data differs from the majority's. The member is removed from the cluster, and its own
//! steward then has it rejoin. The old data stays on its volume under another name.
//!
//! # Invariants
//!
//! - A member is removed only if a fresh comparison under the lock still finds it different. The caller's comparison
//!   may be stale.
//! - No member is removed while the serving members run different versions of etcd, whose hashes may differ for equal
//!   data.
//! - No member is removed while there is a learner, or if the others would have no quorum.
//!
//! # Example
//!
//! `main-0` leads, and its hash differs from the one that `main-1` and `main-2` share. Its steward only transfers the
//! leadership, say to `main-1`. The steward of `main-1` makes its own comparisons, finds the same difference, and
//! removes `main-0`, which rejoins with an empty data directory and gets the majority's data.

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
    /// The member was the leader, and has transferred the leadership. The next leader's steward removes it.
    LeadershipTransferred,
    /// The member with this name was removed from the cluster.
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
        // Compare again under the lock, because another task may have replaced a member since the caller's comparison.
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
            return Ok(Some(Replacement::LeadershipTransferred));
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

    /// Queries all members. Fails if one is a learner, because it may be promoted at any moment, which would change the
    /// size of the quorum.
    async fn voters(&self) -> Result<MemberView, MaintenanceError> {
        let mut local = self.connector.local().await?;
        let listed = list_members(&mut local, Consistency::Quorum).await?;
        if let Some(learner) = listed.members().iter().find(|member| member.is_learner()) {
            return Err(MaintenanceError::Learner(learner.name().to_owned()));
        }
        Ok(self.view(&listed).await)
    }

    /// Disarms CORRUPT for all members, and returns whether it was raised.
    ///
    /// Call this only after a comparison in which all members agree. It isn't enough to replace the member that the
    /// alarm names: etcd may name one that has been replaced already, the wrong one, or none, as etcd 3.5 does.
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

//! Removes a member on request, for an Etcd that is scaled in, or leaves a cluster with foreign voters.

use etcd_client::Member;
use tracing::info;

use super::{Maintenance, MaintenanceError, members::ConnectedMember};
use crate::{
    etcd::{CALL_TIMEOUT, Consistency, call, hex_id, list_members},
    member::quorum::Voters,
};

impl Maintenance {
    /// Removes the member for which `is_named` is true, after it has handed over the leadership. Returns false if
    /// the cluster doesn't list it. `name` is for messages: a member that has never started has none.
    pub async fn remove_member(
        &self,
        name: &str,
        is_named: impl Fn(&Member) -> bool,
    ) -> Result<bool, MaintenanceError> {
        let _lock = self.lock.try_lock().map_err(|_| MaintenanceError::InProgress)?;
        let mut client = self.connector.local().await?;
        let listed = list_members(&mut client, Consistency::Quorum).await?;
        let Some(member) = listed.members().iter().find(|member| is_named(member)) else {
            return Ok(false);
        };
        let id = member.id();
        if !member.is_learner() {
            let mut serving = self.serving_voters(listed.members()).await;
            let removed = serving.iter().position(|voter| voter.id == id);
            let removed = removed.map(|index| serving.swap_remove(index));
            require_quorum_without(name, listed.members(), &serving)?;
            if let Some(mut leader) = removed.filter(ConnectedMember::is_leader)
                && let Some(successor) = serving
                    .iter()
                    .max_by_key(|voter| voter.status.raft_applied_index())
            {
                leader.move_leader(successor.id).await?;
            }
            // An etcd that removes itself may stop before it answers.
            if listed.header().is_some_and(|header| header.member_id() == id)
                && let Some(other) = serving.pop()
            {
                client = other.client;
            }
        }
        info!(member = name, id = hex_id(id), "removing a member as requested");
        call("remove the member", CALL_TIMEOUT, client.member_remove(id)).await?;
        Ok(true)
    }
}

/// `others` are the voters that serve, without the one that is to be removed.
fn require_quorum_without(
    member: &str,
    listed: &[Member],
    others: &[ConnectedMember],
) -> Result<(), MaintenanceError> {
    let voters = listed.iter().filter(|member| !member.is_learner()).count();
    let others = Voters {
        total: voters.saturating_sub(1),
        serving: others.len(),
    };
    if others.have_quorum() {
        return Ok(());
    }
    Err(MaintenanceError::NoQuorumWithout {
        member: member.to_owned(),
        others,
    })
}

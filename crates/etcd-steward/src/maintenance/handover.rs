//! Moves the leadership, and with it the backups, from a member that can't reach the store to one that can.
//!
//! Both take the same test, a listing of the store. A fault that all members share fails it on both sides or on neither, so
//! the leadership stays where it is. A wrong Secret reaches the pods at different times, so a refusal has to outlast that race.

use std::time::Duration;

use api::{
    conditions::member as condition,
    steward::ClusterMember,
    v1alpha1::{Condition, EtcdMemberStatus, MemberRole, find_condition},
};
use futures::future::join_all;
use service::error_chain;
use snapstore::ErrorKind;
use steward_proto::v1::{GetLatestSnapshotsRequest, snapshots_service_client::SnapshotsServiceClient};
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::{LeaderMove, Maintenance};
use crate::{backup_handle::BackupHandle, member::peer_stewards::connect};

/// A successor has to pass the test so many times in a row, while this member fails it. Once may be the luck of a store that
/// drops requests, or comes back.
const ROUNDS: usize = 3;
const ROUND_INTERVAL: Duration = Duration::from_secs(5);
/// As many rounds if the store refuses this member. They take longer than a kubelet to bring a changed Secret to a pod.
const ROUNDS_AFTER_REFUSAL: usize = 25;
/// The pause after a search without a result, and after a move that has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// A successor gets less time, so that a store which is slow for all moves nothing.
const OWN_TIMEOUT: Duration = Duration::from_secs(30);
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(15);

impl Maintenance {
    /// Hands the backups over whenever that helps. The store must be the same for all members, which a Local one may not be.
    pub async fn hand_over_failing_backups(self, backups: BackupHandle) {
        let mut status = self.context.status.subscribe();
        while status.wait_for(is_failing_owner).await.is_ok() {
            let successors = tokio::select! {
                successors = self.find_successors(&backups) => successors,
                _ = status.wait_for(|status| !is_failing_owner(status)) => continue,
            };
            if successors.is_empty() || !self.hand_over(&successors).await {
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// The members that reach the store while this one doesn't.
    async fn find_successors(&self, backups: &BackupHandle) -> Vec<&ClusterMember> {
        let mut successors: Vec<_> = self.context.other_members().collect();
        for round in 1..=ROUNDS_AFTER_REFUSAL {
            sleep(ROUND_INTERVAL).await;
            if successors.is_empty() {
                break;
            }
            let is_refused = match timeout(OWN_TIMEOUT, backups.latest()).await {
                Ok(Ok(_)) => return Vec::new(),
                Ok(Err(error)) => is_refusal(error.kind()),
                Err(_) => false,
            };
            let tests = successors.iter().map(|member| self.reaches_store(member));
            let results = successors.iter().zip(join_all(tests).await);
            successors = results
                .filter_map(|(member, passed)| passed.then_some(*member))
                .collect();
            if round >= ROUNDS && !is_refused {
                break;
            }
        }
        successors
    }

    /// Stewards of all releases list the store for this call.
    async fn reaches_store(&self, member: &ClusterMember) -> bool {
        let list = async {
            let mut client = SnapshotsServiceClient::new(connect(&self.context, member).await?);
            anyhow::Ok(client.get_latest_snapshots(GetLatestSnapshotsRequest {}).await?)
        };
        let listed = timeout(SUCCESSOR_TIMEOUT, list).await;
        let listed = listed.unwrap_or_else(|late| Err(late.into()));
        listed
            .inspect_err(|error| debug!(member = member.name, %error, "can't take the backups over"))
            .is_ok()
    }

    /// Returns whether another member leads now.
    async fn hand_over(&self, successors: &[&ClusterMember]) -> bool {
        let is_successor = |name: &str| successors.iter().any(|member| member.name == name);
        match self.move_leader_among(is_successor).await {
            Ok(LeaderMove { moved: false, .. }) => true,
            Ok(LeaderMove { leader, .. }) => {
                let note = format!("this member can't reach the store: {leader} can, and leads now");
                warn!(note, "the backups are handed over");
                if let Some(kubernetes) = &self.context.kubernetes {
                    kubernetes
                        .warning_event("Backup", "BackupsHandedOver", &note)
                        .await;
                }
                true
            }
            Err(error) => {
                warn!(
                    error = error_chain(&error),
                    "the backups can't be handed over yet"
                );
                false
            }
        }
    }
}

/// Whether the failure is one of the credentials or the address, which all members take from one Secret.
fn is_refusal(kind: ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::AccessDenied
            | ErrorKind::CredentialsUnavailable
            | ErrorKind::BucketNotFound
            | ErrorKind::NotFound
            | ErrorKind::InvalidConfig
    )
}

/// The second store has a condition of its own, and moves nothing.
fn is_failing_owner(status: &EtcdMemberStatus) -> bool {
    status.role == Some(MemberRole::Leader)
        && find_condition(&status.conditions, condition::BACKUP_READY).is_some_and(Condition::is_false)
}

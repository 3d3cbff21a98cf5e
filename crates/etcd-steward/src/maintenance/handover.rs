//! Decides whether a leader that can't reach the store transfers the leadership to a member that can. Only the leader's
//! steward takes backups, so without a transfer one node with a broken network would stop them.
//!
//! # Invariants
//!
//! - The leader and the candidates take the same test, a listing of the store. A fault that all members share fails it
//!   on both sides or on neither, so it causes no transfer. Otherwise the leadership would keep changing during an
//!   outage of the store.
//! - If the store refuses the leader's credentials, the difference has to last for longer than the kubelet takes to
//!   update a Secret. A wrong Secret reaches the pods at different times, and that race looks like a fault of one
//!   member.
//!
//! # Example
//!
//! `main-0` leads, and its backups fail because its node can't reach the store. In three rounds, five seconds apart,
//! its own listing fails, while that of `main-1` succeeds each time and that of `main-2` only twice. The leadership
//! goes to `main-1`. If the store had answered `main-0` with "access denied", `main-1` would have had to pass 25
//! rounds.

use std::time::Duration;

use api::{
    conditions::member as condition,
    steward::ClusterMember,
    v1alpha1::{Condition, EtcdMemberStatus, MemberRole, find_condition},
};
use etcd_backup::continuous::BackupHandle;
use futures::future::join_all;
use process_basics::{backoff::jitter, error_chain};
use reason_codes::Reason;
use snapstore::ErrorKind;
use steward_proto::v1::{GetLatestSnapshotsRequest, snapshots_service_client::SnapshotsServiceClient};
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::{LeadershipTransfer, Maintenance};
use crate::member::peer_stewards::connect;

/// A successor has to pass the test this many times in a row, while this member fails it. A single difference may be
/// chance, if the store drops some requests or has just come back.
const ROUNDS: usize = 3;
const ROUND_INTERVAL: Duration = Duration::from_secs(5);
/// The number of rounds if the store refuses this member. Together they take longer than the kubelet needs to bring a
/// changed Secret to a pod.
const ROUNDS_AFTER_REFUSAL: usize = 25;
/// The pause after a search that found no successor, and after a transfer that has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// This member gets more time for its listing than a successor, so that a store that is slow for all causes no
/// transfer.
const OWN_TIMEOUT: Duration = Duration::from_secs(30);
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(15);

impl Maintenance {
    /// Transfers the leadership whenever this member's backups fail and another member reaches the store. All members
    /// must use the same store, so don't call this for a Local one, which may be a different folder on each node.
    pub async fn hand_over_failing_backups(self, backups: BackupHandle) {
        let mut status = self.context.status.subscribe();
        while status.wait_for(is_failing_owner).await.is_ok() {
            let successors = tokio::select! {
                successors = self.find_successors(&backups) => successors,
                _ = status.wait_for(|status| !is_failing_owner(status)) => continue,
            };
            if successors.is_empty() || !self.hand_over(&successors).await {
                sleep(jitter(RETRY_INTERVAL)).await;
            }
        }
    }

    /// The members that reach the store in every round. Empty as soon as this member reaches it too.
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

    /// Whether the member's steward can list the store. `GetLatestSnapshots` does that in every release of the steward.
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
            Ok(LeadershipTransfer { moved: false, .. }) => true,
            Ok(LeadershipTransfer { leader, .. }) => {
                let note = format!(
                    "the leader takes the backups, and this member can't reach the store, so the leadership \
                     has moved to member {leader}, which can reach the store"
                );
                warn!(
                    note,
                    "handed the backups over to a member that can reach the store"
                );
                self.context
                    .kubernetes
                    .warning_event("Backup", Reason::BackupsHandedOver, &note)
                    .await;
                true
            }
            Err(error) => {
                warn!(
                    error = error_chain(&error),
                    "failed to hand the backups over to a member that can reach the store"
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

/// Whether this member leads, and its backups fail. The secondary store has a condition of its own, and its failures
/// cause no transfer.
fn is_failing_owner(status: &EtcdMemberStatus) -> bool {
    status.role == Some(MemberRole::Leader)
        && find_condition(&status.conditions, condition::BACKUP_READY).is_some_and(Condition::is_false)
}

//! Runs the backup tasks for as long as this member leads the cluster, and restarts them with a backoff after an error.
//!
//! The member's status only says when to start and to stop, and may be stale. Safety rests on the [`super::fence`].
//! Each start reads from the store where the chain ends, so a restart is the remedy for most errors.

use std::{panic::AssertUnwindSafe, time::Duration};

use api::{
    conditions::member as condition,
    v1alpha1::{EtcdMemberStatus, MemberRole},
};
use futures::FutureExt as _;
use service::{Backoff, Reason as _, error_chain};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use super::{
    auth,
    context::{BackupContext, BackupDependencies},
    prefix, retention, secondary, secrets,
    snapshotter::{OfflineSnapshots, Snapshotter},
    store_size,
    verification::{self, key_counts},
};
use crate::{
    backup_handle::{BackupError, BackupHandle},
    member::{MemberContext, is_locked_out},
};

const FIRST_RETRY: Duration = Duration::from_secs(2);
const MAX_RETRY: Duration = Duration::from_mins(2);
/// An error after a run of this length resets the backoff.
const BACKOFF_RESET_AFTER: Duration = Duration::from_mins(5);
/// The capacity of the channel for snapshot requests.
const MAX_QUEUED_REQUESTS: usize = 8;

/// Takes the cluster's backups while this member leads.
#[derive(Debug)]
pub struct BackupOwner {
    context: BackupContext,
}

impl BackupOwner {
    /// Returns the owner, which does nothing before [`BackupOwner::run`], and a handle for the rest of the
    /// steward.
    pub fn new(dependencies: BackupDependencies) -> (Self, BackupHandle) {
        let context = BackupContext::new(dependencies);
        let handle = context.handle();
        (Self { context }, handle)
    }

    /// Returns the means to take snapshots after the etcd of `member` has stopped.
    pub fn offline_snapshots(&self, member: MemberContext) -> OfflineSnapshots {
        OfflineSnapshots::new(self.context.clone(), member)
    }

    /// Takes backups whenever this member leads, until `shutdown`.
    pub async fn run(self, shutdown: CancellationToken) {
        let mut backoff = Backoff::new(FIRST_RETRY, MAX_RETRY);
        loop {
            if !self.context.status.read(is_leader) {
                self.forget_state();
                backoff.reset();
            }
            if !self.wait_until(is_leader, &shutdown).await {
                return;
            }
            let start = Instant::now();
            tokio::select! {
                // A panic must not end the steward: its pod wouldn't be ready.
                ended = AssertUnwindSafe(self.own_backups()).catch_unwind() => {
                    let error = ended.unwrap_or(BackupError::Panicked);
                    if start.elapsed() > BACKOFF_RESET_AFTER {
                        backoff.reset();
                    }
                    self.resign();
                    if !is_transient(&error, backoff.failures()) {
                        self.context.report_failure(&error).await;
                        debug!(reason = error.reason(), error = error_chain(&error), "the backup owner has to start again");
                    }
                }
                lost = self.wait_until(|status| !is_leader(status), &shutdown) => {
                    self.resign();
                    if !lost {
                        return;
                    }
                    info!("this member doesn't lead any more, and isn't the backup owner");
                    continue;
                }
            }
            tokio::select! {
                () = sleep(backoff.next_wait()) => {}
                lost = self.wait_until(|status| !is_leader(status), &shutdown) => if !lost { return },
            }
        }
    }

    /// Removes the metrics and conditions that only the leader's steward reports, which would go stale on a follower.
    fn forget_state(&self) {
        self.context.metrics.reset_backups();
        self.context.status.update(|status| {
            let is_of_leader = |type_: &str| condition::OF_LEADER.contains(&type_);
            status
                .conditions
                .retain(|condition| !is_of_leader(&condition.type_));
        });
    }

    /// Waits until the member's status meets `is_met`. Returns false if the process shuts down first.
    async fn wait_until(&self, is_met: fn(&EtcdMemberStatus) -> bool, shutdown: &CancellationToken) -> bool {
        let mut changes = self.context.status.subscribe();
        tokio::select! {
            changed = changes.wait_for(is_met) => changed.is_ok(),
            () = shutdown.cancelled() => false,
        }
    }

    /// Runs all backup tasks until one of them fails. Dropping the future cancels them.
    async fn own_backups(&self) -> BackupError {
        let context = &self.context;
        let (sender, requests) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let (found, external_snapshots) = mpsc::channel(1);
        let snapshotter = match Box::pin(Snapshotter::start(context)).await {
            Ok(snapshotter) => snapshotter,
            Err(error) => return error,
        };
        context.update_state(|state| state.is_owner = true);
        context.metrics.set_owner(true);
        context.status.update(|status| status.backup_owner = Some(true));
        context.accept_requests(Some(sender));
        let fence = snapshotter.fence().clone();
        // The futures are boxed, because together they are too large for the stack of a thread.
        tokio::select! {
            ended = Box::pin(snapshotter.run(requests, external_snapshots)) => match ended {
                Ok(never) => match never {},
                Err(error) => error,
            },
            never = Box::pin(retention::run(context, &fence)) => match never {},
            never = Box::pin(store_size::run(context)) => match never {},
            never = Box::pin(auth::run(context)) => match never {},
            never = Box::pin(secrets::run(context)) => match never {},
            never = Box::pin(verification::run(context)) => match never {},
            never = Box::pin(key_counts::run(context)) => match never {},
            error = Box::pin(prefix::watch::run(context, found)) => error,
            never = Box::pin(secondary::run(context, &fence)) => match never {},
        }
    }

    fn resign(&self) {
        self.context.accept_requests(None);
        self.context.update_state(|state| state.is_owner = false);
        self.context.metrics.set_owner(false);
        self.context
            .status
            .update(|status| status.backup_owner = Some(false));
    }
}

/// Whether this steward should own the backups. A steward whose login etcd refuses doesn't count as the leader, so that
/// backups resume without a backoff when the lock-out ends.
fn is_leader(status: &EtcdMemberStatus) -> bool {
    status.role == Some(MemberRole::Leader) && !is_locked_out(status)
}

/// Whether the error is a normal part of an election, and needn't be reported: another member leads, or this one has
/// led only for a moment and its status has no cluster ID yet. `failures` is the number of failures before this one.
fn is_transient(error: &BackupError, failures: u32) -> bool {
    match error {
        BackupError::NotLeader => true,
        BackupError::ClusterIdUnknown => failures == 0,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_cluster_id_is_reported_from_the_second_time() {
        for (error, failures, expected) in [
            (BackupError::NotLeader, 9, true),
            (BackupError::ClusterIdUnknown, 0, true),
            (BackupError::ClusterIdUnknown, 1, false),
            (BackupError::Compacted(7), 0, false),
        ] {
            assert_eq!(is_transient(&error, failures), expected, "{error}");
        }
    }
}

//! Runs the backup tasks for as long as this steward has won the [`Election`], and restarts them with a backoff after an error.
//!
//! Each start reads from the store where the chain ends, so a restart is the remedy for most errors.

use std::{panic::AssertUnwindSafe, time::Duration};

use futures::{FutureExt as _, future::BoxFuture};
use process_basics::{Backoff, HasReason as _, error_chain};
use tokio::{
    sync::mpsc,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::{
    auth,
    context::{BackupContext, BackupDependencies},
    election::Election,
    member::Report,
    prefix, retention, secondary, secrets,
    snapshotter::{OfflineSnapshots, Snapshotter},
    store_size,
    verification::{self, key_counts},
};
use crate::continuous::handle::{BackupError, BackupHandle};

const FIRST_RETRY: Duration = Duration::from_secs(2);
const MAX_RETRY: Duration = Duration::from_mins(2);
/// An error after a run of this length resets the backoff.
const BACKOFF_RESET_AFTER: Duration = Duration::from_mins(5);
/// The capacity of the channel for snapshot requests.
const MAX_QUEUED_REQUESTS: usize = 8;

/// Takes the cluster's backups while it is this steward's job.
#[derive(Debug)]
pub struct BackupOwner {
    context: BackupContext,
}

impl BackupOwner {
    /// Returns the owner, which does nothing before [`BackupOwner::run`], and a handle for the rest of the
    /// program.
    pub fn new(dependencies: BackupDependencies) -> (Self, BackupHandle) {
        let context = BackupContext::new(dependencies);
        let handle = context.handle();
        (Self { context }, handle)
    }

    /// Returns the means to take snapshots after etcd has stopped.
    pub fn offline_snapshots(&self) -> OfflineSnapshots {
        OfflineSnapshots::new(self.context.clone())
    }

    /// Takes backups whenever this steward is elected, until `shutdown`.
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            shutdown
                .run_until_cancelled(Box::pin(self.follow_elections()))
                .await;
            self.resign();
        })
    }

    async fn follow_elections(&self) {
        let mut election = Election::new(&self.context);
        let mut backoff = Backoff::new(FIRST_RETRY, MAX_RETRY);
        loop {
            if !election.is_won() {
                self.context.stand_by();
                backoff.reset();
            }
            election.win().await;
            let start = Instant::now();
            let error = tokio::select! {
                // A panic must not end the steward: its pod wouldn't be ready.
                ended = AssertUnwindSafe(self.own_backups()).catch_unwind() => Some(ended.unwrap_or(BackupError::Panicked)),
                () = election.lose() => None,
            };
            self.resign();
            let Some(error) = error else { continue };
            election.note(&error);
            if start.elapsed() > BACKOFF_RESET_AFTER {
                backoff.reset();
            }
            if !is_transient(&error, backoff.failures()) {
                self.context.report_failure(&error).await;
                debug!(
                    reason = error.reason().as_str(),
                    error = error_chain(&error),
                    "the backup owner has to start again"
                );
            }
            let _ = timeout(backoff.next_wait(), election.lose()).await;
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
        context.tell_member(Report::Owner(true));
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
        self.context.tell_member(Report::Owner(false));
    }
}

/// Whether the error is a normal part of an election, and needn't be reported: another steward has won, or this member has
/// led only for a moment and its status has no cluster ID yet. `failures` is the number of failures before this one.
fn is_transient(error: &BackupError, failures: u32) -> bool {
    match error {
        BackupError::NotLeader | BackupError::Overtaken(_) => true,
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

//! What the rest of the steward sees of the backups: their state, and a way to have snapshots taken.

mod error;
mod failures;
mod state;

use std::{sync::Arc, time::Duration};

use snapstore::{SnapshotKind, SnapshotStore, StoredSnapshot};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep},
};

pub use self::{
    error::BackupError,
    failures::{BackupFailure, BackupFailures},
    state::{BackupState, NewestChain},
};

/// How long a caller waits for a snapshot while storing it fails.
const FAILING_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(20);

/// Whether a snapshot is to be the last one of its cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Finality {
    #[default]
    None,
    /// If the cluster is written meanwhile, an ordinary snapshot is stored. Either way the request is recorded: see
    /// [`snapstore::ending`].
    Preferred,
    /// If the cluster is written meanwhile, nothing is stored.
    Required,
    /// As `Required`, and the request is recorded once the snapshot is stored. So a refused one ends the wait of no copy.
    RequiredAndRecorded,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SnapshotMarks {
    pub finality: Finality,
    /// The snapshot may replace older ones, however few keys it has.
    pub accepts_fewer_keys: bool,
    /// The schedule has caused the snapshot, so retention counts it. A request can't claim this.
    pub is_scheduled: bool,
}

impl SnapshotMarks {
    pub fn is_final(&self) -> bool {
        self.finality != Finality::None
    }
}

/// A request to the backup owner.
#[derive(Debug)]
pub struct SnapshotRequest {
    pub kind: SnapshotKind,
    pub marks: SnapshotMarks,
    /// The span of the caller, whose trace a full snapshot continues.
    pub span: tracing::Span,
    /// Gets the result: `None` if a delta would have been empty.
    pub done: oneshot::Sender<Result<Option<StoredSnapshot>, BackupError>>,
}

/// Access to the backups, whether this steward owns them or not.
#[derive(Debug, Clone)]
pub struct BackupHandle {
    pub store: Arc<SnapshotStore>,
    /// Up to date only while this steward owns the backups.
    pub state: watch::Receiver<BackupState>,
    /// `Some` while this steward owns the backups.
    pub(crate) requests: watch::Receiver<Option<mpsc::Sender<SnapshotRequest>>>,
}

impl BackupHandle {
    /// Whether this steward owns the backups, and takes requests for snapshots.
    pub fn accepts_requests(&self) -> bool {
        self.requests.borrow().is_some()
    }

    /// Has a snapshot taken and waits until it is stored. Fails if that takes long and the store or etcd
    /// fails, though the backup owner keeps trying.
    pub async fn take(
        &self,
        kind: SnapshotKind,
        marks: SnapshotMarks,
    ) -> Result<Option<StoredSnapshot>, BackupError> {
        let requests = self.requests.borrow().clone().ok_or(BackupError::NotLeader)?;
        let (done, result) = oneshot::channel();
        let start = Instant::now();
        requests
            .send(SnapshotRequest {
                kind,
                marks,
                span: tracing::Span::current(),
                done,
            })
            .await
            .map_err(|_| BackupError::NotLeader)?;
        tokio::select! {
            // The owner drops its requests when it loses the leadership.
            taken = result => taken.map_err(|_| BackupError::NotLeader)?,
            error = self.failure(kind, start) => Err(error),
        }
    }

    /// Waits for [`FAILING_SNAPSHOT_TIMEOUT`], and then until snapshots of this kind fail.
    pub(crate) async fn failure(&self, kind: SnapshotKind, start: Instant) -> BackupError {
        sleep(FAILING_SNAPSHOT_TIMEOUT).await;
        let mut state = self.state.clone();
        let has_failed = |state: &BackupState| {
            let failure = state.newest_failure_of(kind);
            failure.is_some_and(|failure| failure.at > start)
        };
        let failure = match state.wait_for(has_failed).await {
            Ok(state) => state.newest_failure_of(kind).cloned(),
            Err(_) => None,
        };
        failure.map_or(BackupError::NotLeader, |failure| BackupError::NotYet {
            after: start.elapsed(),
            reason: failure.reason,
            message: failure.message,
        })
    }

    /// The newest chain, as the store lists it.
    pub async fn latest(&self) -> Result<NewestChain, snapstore::Error> {
        Ok(NewestChain::new(&self.store.list().await?))
    }
}

//! The interface of the backups for the rest of a program: their state, and requests for snapshots.

mod error;
mod failures;
mod state;

use std::{sync::Arc, time::Duration};

use snapstore::{SnapshotKind, SnapshotStore, StoredSnapshot};
use tokio::{
    sync::{Notify, mpsc, oneshot, watch},
    time::{Instant, sleep},
};

pub use self::{
    error::BackupError,
    failures::BackupFailure,
    state::{BackupState, NewestChain},
};

/// How long a caller waits for a snapshot while storing it fails.
const FAILING_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(20);

/// Whether a snapshot is to be final, which promises that no write follows it. If several requests share a snapshot,
/// the greatest value counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Finality {
    /// The snapshot is an ordinary one.
    #[default]
    None,
    /// If a client writes before the upload ends, an ordinary snapshot is stored instead. Either way, the manifests
    /// record the request: see [`snapstore::ending`].
    Preferred,
    /// If a client writes before the upload ends, nothing is stored, and the request fails.
    Required,
    /// Like `Required`, but the manifests record the request once the snapshot is stored. A failed request isn't
    /// recorded, so a copy that waits for the cluster's end doesn't act on it.
    RequiredAndRecorded,
}

/// The properties of a full snapshot that go into its name and manifest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SnapshotMarks {
    pub finality: Finality,
    /// Retention may delete older chains because of this snapshot, however few keys it has.
    pub accepts_fewer_keys: bool,
    /// The schedule has caused the snapshot. Retention counts such snapshots apart from the others. The backup owner
    /// ignores this field in a request.
    pub is_scheduled: bool,
}

impl SnapshotMarks {
    pub fn is_final(&self) -> bool {
        self.finality != Finality::None
    }
}

/// A request to the backup owner.
#[derive(Debug)]
pub(crate) struct SnapshotRequest {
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
    /// The state of the backups, which is up to date only while this steward owns them.
    pub state: watch::Receiver<BackupState>,
    /// The channel to the snapshotter. It is `Some` while this steward owns the backups.
    pub(crate) requests: watch::Receiver<Option<mpsc::Sender<SnapshotRequest>>>,
    /// Makes the backup owner list the store earlier than scheduled.
    pub(crate) listing_due: Arc<Notify>,
}

impl BackupHandle {
    /// Whether this steward owns the backups, and takes requests for snapshots.
    pub fn accepts_requests(&self) -> bool {
        self.requests.borrow().is_some()
    }

    /// Requests a snapshot, and waits until it is stored. Returns `None` for a delta that wasn't needed.
    ///
    /// A slow upload has no timeout. But if attempts still fail after `FAILING_SNAPSHOT_TIMEOUT`, the call returns
    /// `NotYet`, while the backup owner keeps trying.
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

    /// Waits for [`FAILING_SNAPSHOT_TIMEOUT`], and then until there is a failure that affects snapshots of this kind,
    /// and is newer than `start`.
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

    /// The newest chain, as the store lists it. If its full snapshot is new to the backup owner, the owner looks at it.
    pub async fn latest(&self) -> Result<NewestChain, snapstore::Error> {
        let listed = NewestChain::new(&self.store.list_newest().await?);
        let name = |chain: &NewestChain| chain.full.as_ref().map(|full| full.name.clone());
        if name(&listed) != name(&self.state.borrow().chain) {
            self.listing_due.notify_one();
        }
        Ok(listed)
    }
}

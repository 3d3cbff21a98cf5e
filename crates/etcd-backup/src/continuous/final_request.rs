//! Records that a final snapshot of the running cluster was requested, and passes that request from one backup owner to
//! the next through the manifests.
//!
//! Any later write voids a final snapshot, but the request stays. While it stands, each write is stored within seconds,
//! so a copy of the backups can conclude from a silent store that it has all writes. See [`snapstore::ending`] and
//! docs/design/0047-final-snapshot-requests.md.

use jiff::Timestamp;
use process_basics::clock::whole_seconds;
use snapstore::{
    Listing,
    ending::{Ending, GRACE_PERIOD},
};

use super::context::BackupContext;
use crate::continuous::handle::BackupError;

/// The current time, in the whole seconds that manifests have.
pub(super) fn now() -> Timestamp {
    whole_seconds(Timestamp::now())
}

/// Records that a final snapshot was requested now. All later manifests carry the request. Writes within
/// [`GRACE_PERIOD`] leave it standing, and the first write after that withdraws it: see [`note_write`].
pub(super) fn record(context: &BackupContext) {
    context.update_state(|state| state.final_requested_at = Some(now()));
}

/// Reads a standing request from the newest snapshots of this Etcd. Snapshots of other Etcds are ignored: after a
/// control plane migration, the store has the request that ended the source, which doesn't apply here.
pub(super) async fn resume(context: &BackupContext, mut listing: Listing) -> Result<(), BackupError> {
    listing.snapshots.retain(|stored| {
        let origin = context.manifests.timeline_of(&stored.name);
        origin.is_none_or(|origin| origin.etcd_uid == context.settings.etcd_uid)
    });
    let requested_at = ending(context, &listing).await?.requested_at;
    context.update_state(|state| state.final_requested_at = requested_at);
    Ok(())
}

/// What the listed snapshots say about the end of their cluster. A permanent error, as with write-only credentials,
/// counts as no final snapshot and no request.
pub(super) async fn ending(context: &BackupContext, listing: &Listing) -> Result<Ending, BackupError> {
    match Box::pin(Ending::read(&context.store, listing)).await {
        Err(error) if error.is_retryable() => Err(context.store_error(error)),
        read => Ok(read.unwrap_or_default()),
    }
}

/// Handles a write to etcd. Returns true if a request stood, in which case the write has to be stored soon.
///
/// A write more than [`GRACE_PERIOD`] after the request also withdraws it, because the cluster is evidently still in
/// use.
pub(super) fn note_write(context: &BackupContext) -> bool {
    let Some(requested_at) = context.watch_state().borrow().final_requested_at else {
        return false;
    };
    if Timestamp::now().duration_since(requested_at).unsigned_abs() > GRACE_PERIOD {
        context.update_state(|state| state.final_requested_at = None);
    }
    true
}

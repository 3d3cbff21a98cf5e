//! Keeps the request for a final snapshot of the running cluster standing, from one backup owner to the next.
//! [`snapstore::ending`] says what readers conclude from it.

use jiff::Timestamp;
use snapstore::{
    Listing,
    ending::{Ending, GRACE_PERIOD},
};

use super::context::BackupContext;
use crate::{backup_handle::BackupError, member::whole_seconds};

/// The time of a request that is made now, as manifests have it.
pub(super) fn now() -> Timestamp {
    whole_seconds(Timestamp::now())
}

pub(super) fn record(context: &BackupContext) {
    context.update_state(|state| state.final_requested_at = Some(now()));
}

/// Takes over the request in the newest snapshots of this Etcd. Those of the Etcd that it was moved from don't count.
pub(super) async fn resume(context: &BackupContext, mut listing: Listing) -> Result<(), BackupError> {
    listing.snapshots.retain(|stored| {
        let origin = context.origins.get(&stored.name);
        origin.is_none_or(|origin| origin.etcd_uid == context.settings.etcd_uid)
    });
    let requested_at = ending(context, &listing).await?.requested_at;
    context.update_state(|state| state.final_requested_at = requested_at);
    Ok(())
}

/// What the listed snapshots say about the end of their cluster. Nothing if the credentials don't allow reading.
pub(super) async fn ending(context: &BackupContext, listing: &Listing) -> Result<Ending, BackupError> {
    match Box::pin(Ending::read(&context.store, listing)).await {
        Err(error) if error.is_retryable() => Err(context.store_error(error)),
        read => Ok(read.unwrap_or_default()),
    }
}

/// Withdraws a request that the cluster has outlived. Returns whether one stood: then the write has to be stored soon.
pub(super) fn note_write(context: &BackupContext) -> bool {
    let Some(requested_at) = context.watch_state().borrow().final_requested_at else {
        return false;
    };
    if Timestamp::now().duration_since(requested_at).unsigned_abs() > GRACE_PERIOD {
        context.update_state(|state| state.final_requested_at = None);
    }
    true
}

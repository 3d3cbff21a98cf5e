//! Decides whether the store still has the full snapshot that the next delta would continue. The snapshot may have been
//! deleted, or new credentials or another mount may lead to another place.
//!
//! # Invariants
//!
//! - No delta is uploaded while its full snapshot is known to be missing. The delta would be useless, and a restore
//!   could apply it to another cluster's full snapshot that has no manifest.
//! - Only a confirmed "not found" counts as missing. An outage of the store must not end a chain, and a read that is
//!   slow or denied must not stop the deltas.
//!
//! # Example
//!
//! Before it uploads the delta 141-150, the owner reads the first byte of the full snapshot at revision 100, and gets a
//! 404. If the listing that follows fails too, the store is down, and the delta waits. If the listing succeeds, and a
//! second read gets a 404 again, the owner starts over and begins a new chain.
//!
//! See docs/design/0013-timelines.md#continuing-a-chain.

use std::time::Duration;

use snapstore::{ErrorKind, SnapshotKind, SnapshotName, StoredSnapshot};
use tokio::time::timeout;
use tracing::debug;

use crate::continuous::{context::BackupContext, handle::BackupError};

const MIN_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout of one read, and also the time for which its result is trusted. It is a quarter of the delta period,
/// within limits, because a delta may have to wait for two reads.
pub(in crate::continuous) fn answer_timeout(context: &BackupContext) -> Duration {
    let period = context.settings.delta_period;
    period.map_or(MAX_TIMEOUT, |period| (period / 4).clamp(MIN_TIMEOUT, MAX_TIMEOUT))
}

/// Fails if the newest full snapshot [`is_missing`], or if the store can't be listed to confirm its absence.
pub(in crate::continuous) async fn check_newest(context: &BackupContext) -> Result<(), BackupError> {
    let newest_full = || context.state().chain.full;
    let Some(full) = newest_full() else {
        return Ok(());
    };
    // Retention may delete the snapshot meanwhile, after a newer one was stored.
    if is_missing(context, &full).await? && newest_full().is_some_and(|newest| newest.name == full.name) {
        return Err(BackupError::SnapshotMissing(full.name.to_string()));
    }
    Ok(())
}

/// Whether two reads both say that the object doesn't exist. One could be a stale read from a replica.
///
/// Fails if the store can't be listed between the reads, because a proxy answers 404 to everything while the store
/// behind it is down.
pub(in crate::continuous) async fn is_missing(
    context: &BackupContext,
    full: &StoredSnapshot,
) -> Result<bool, BackupError> {
    if !is_not_found(context, full).await {
        return Ok(false);
    }
    let listed = Box::pin(context.store.list_newest()).await;
    listed.map_err(|source| context.store_error(source))?;
    Ok(is_not_found(context, full).await)
}

/// Whether the store lists a full snapshot to which a restore may apply this cluster's deltas. Its manifest must name
/// this cluster, or it must be among `unattributed`: the full snapshots of no known cluster that were there when the
/// owner started.
pub(in crate::continuous) async fn lists_usable_full(
    context: &BackupContext,
    unattributed: &[SnapshotName],
) -> Result<bool, snapstore::Error> {
    let mut fulls = context.store.list_newest().await?.snapshots;
    fulls.retain(|stored| stored.name.kind == SnapshotKind::Full);
    context.manifests.look_up(&context.store, &fulls).await?;
    let own = context.cluster_id();
    Ok(fulls
        .iter()
        .any(|full| match context.manifests.timeline_of(&full.name) {
            Some(origin) => Some(origin.id) == own,
            None => unattributed.contains(&full.name),
        }))
}

async fn is_not_found(context: &BackupContext, full: &StoredSnapshot) -> bool {
    let first_byte = Box::pin(context.store.get(&full.object, Some(0..1)));
    let why = match timeout(answer_timeout(context), first_byte).await {
        Ok(Ok(_)) => return false,
        Ok(Err(error)) if error.kind() == ErrorKind::NotFound => return true,
        Ok(Err(error)) => error.to_string(),
        Err(elapsed) => elapsed.to_string(),
    };
    debug!(name = %full.name, why, "the store doesn't say whether it has the full snapshot");
    false
}

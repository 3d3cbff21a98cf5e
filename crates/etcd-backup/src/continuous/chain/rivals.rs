//! Finds the deltas that another steward adds to this timeline, for stewards that take [turns](crate::continuous::turns).

use std::{cmp::Reverse, time::Duration};

use jiff::{SignedDuration, Timestamp};
use snapstore::{SnapshotKind, SnapshotName};
use tracing::debug;

use crate::continuous::{context::BackupContext, fence::Fence, handle::BackupError};

/// An owner that has stored many deltas without a pause looks for a rival only before one of so many.
const DELTAS_PER_LOOK: usize = 16;

/// Fails with `Overtaken` if another steward is ahead of this owner. A store that can't be listed stops no delta: two owners
/// cost only requests, and none would lose writes.
pub(in crate::continuous) async fn check_none_is_ahead(
    context: &BackupContext,
    fence: &Fence,
) -> Result<(), BackupError> {
    let state = context.state();
    let Some(own) = state.chain.newest() else {
        return Ok(());
    };
    let is_own = |name: &SnapshotName| name.created_on >= state.owned_since;
    let stored = state
        .chain
        .deltas
        .iter()
        .filter(|delta| is_own(&delta.name))
        .count();
    let pause = Timestamp::now().duration_since(own.name.created_on);
    if !is_look_due(stored, pause, context.settings.assumed_delta_period()) {
        return Ok(());
    }
    let ahead = async { newest_ahead_of(context, &own.name, state.owned_since, fence.check().await?).await };
    match ahead.await {
        Ok(Some(rival)) => return Err(BackupError::Overtaken(rival.to_string())),
        Ok(None) => {}
        Err(error) => debug!(%error, "it isn't known whether another steward stores deltas"),
    }
    Ok(())
}

/// A listing costs as much as an upload, so it is made only when a rival is likely: while the owner is new, and after a pause in
/// which another steward may have taken over. `stored` counts the owner's deltas in the newest chain.
fn is_look_due(stored: usize, pause: SignedDuration, period: Duration) -> bool {
    stored.is_power_of_two() || stored.is_multiple_of(DELTAS_PER_LOOK) || pause.unsigned_abs() >= 2 * period
}

/// The last delta of this timeline that is ahead of `known`, if the cluster is at revision `current`. Only deltas that were
/// taken after `since` count: older ones may lie beyond a gap, or be of an earlier timeline.
pub(in crate::continuous) async fn newest_ahead_of(
    context: &BackupContext,
    known: &SnapshotName,
    since: Timestamp,
    current: i64,
) -> Result<Option<SnapshotName>, BackupError> {
    let store_error = |source| context.store_error(source);
    let first = match known.kind {
        SnapshotKind::Full => known.last_revision + 1,
        SnapshotKind::Delta => known.start_revision,
    };
    let listed = context.store.list_deltas(first..current + 1).await;
    let mut deltas = listed.map_err(store_error)?;
    deltas.retain(|delta| {
        delta.name.created_on.as_second() >= since.as_second() && is_ahead(&delta.name, known)
    });
    deltas.sort_by_key(|delta| progress(&delta.name));
    for delta in deltas.into_iter().rev() {
        let metadata = context.store.metadata(&delta).await.map_err(store_error)?;
        // A delta gets its manifest a moment later.
        if metadata.is_none_or(|metadata| metadata.cluster_id == context.cluster_id()) {
            return Ok(Some(delta.name));
        }
    }
    Ok(None)
}

/// Orders the snapshots of rivals, so that exactly one of two is ahead: the one with more revisions, or else the earlier one.
fn progress(name: &SnapshotName) -> (i64, Reverse<i64>) {
    (name.last_revision, Reverse(name.created_on.as_second()))
}

fn is_ahead(name: &SnapshotName, of: &SnapshotName) -> bool {
    progress(name) > progress(of)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_steady_owner_seldom_looks_for_a_rival_and_one_that_has_paused_always_does() {
        let looks = |pause| {
            let is_due = |stored: &usize| {
                is_look_due(*stored, SignedDuration::from_secs(pause), Duration::from_secs(20))
            };
            (0..180).filter(is_due).count()
        };
        assert_eq!([20, 40].map(looks), [16, 180]);
    }

    #[test]
    fn of_two_rivals_exactly_one_is_ahead() {
        let name = |text: &str| text.parse::<SnapshotName>().unwrap();
        for (ahead, behind) in [
            (
                "Incr-00000005-00000009-1700000009",
                "Incr-00000005-00000008-1700000001",
            ),
            (
                "Incr-00000005-00000009-1700000001",
                "Incr-00000005-00000009-1700000002",
            ),
            (
                "Incr-00000005-00000009-1700000009",
                "Full-00000000-00000004-1700000001",
            ),
        ] {
            let (ahead, behind) = (name(ahead), name(behind));
            assert!(is_ahead(&ahead, &behind), "{ahead}");
            assert!(!is_ahead(&behind, &ahead) && !is_ahead(&ahead, &ahead), "{ahead}");
        }
    }
}

//! Decides whether a full snapshot has a plausible number of keys. A bug in etcd can lose keys without a trace in its
//! history, and the next snapshot is then intact, but nearly empty.
//!
//! # Invariants
//!
//! - A full snapshot with less than half of the expected keys doesn't let retention delete older chains, unless
//!   somebody has accepted the loss. Otherwise the last backup that has the keys would be deleted. If fewer than 100
//!   keys are expected, no drop counts as a loss.
//! - A full snapshot that wasn't compared yet doesn't count as plausible.
//! - The result isn't stored. Every backup owner derives the same one from the timeline's record, manifests and deltas.
//!
//! # Example
//!
//! The full snapshot at revision 100 has 10,000 keys, and the one at revision 200 has 40. If the deltas in between
//! delete 9,960 keys, the newer one is plausible. If they delete none, `BackupPlausible` becomes false, and the chain
//! of revision 100 is retained with everything after it.
//!
//! See docs/design/0019-full-snapshots-that-lost-keys.md.

use std::{convert::Infallible, time::Duration};

use jiff::{SignedDuration, Timestamp};
use reason_codes::Reason;
use snapstore::SnapshotName;
use tokio::time::timeout;
use tracing::{debug, info, warn};

use crate::{
    continuous::{
        context::BackupContext,
        findings::plausible_fulls::Plausibility,
        handle::SnapshotMarks,
        member::{Check, Finding},
    },
    key_counts::{CountedFull, KeyCountReader, KeyCountVerdict, KeyLoss, LastGood, WayBack},
    restore::Interface,
};

/// The time until the next comparison while deltas that may explain a loss are still being stored.
const PENDING_DELTAS_INTERVAL: Duration = Duration::from_secs(10);
/// The time until the next comparison while the result may still change.
const UNSETTLED_INTERVAL: Duration = Duration::from_mins(1);
/// The time until the next comparison after a plausible result. A new full snapshot is always compared at once.
const SETTLED_INTERVAL: Duration = Duration::from_hours(1);
/// The deltas up to a full snapshot are stored within two delta periods and this time.
const DELTA_SLACK: SignedDuration = SignedDuration::from_mins(1);

const ACCOUNTED_FOR: &str = "the number of keys in the newest full snapshot shows no unexplained drop, \
                             or the drop was accepted with acceptFewerKeys";

pub(in crate::continuous) async fn run(context: &BackupContext) -> Infallible {
    let mut state = context.watch_state();
    let mut reader = KeyCountReader::default();
    loop {
        let full = {
            let state = state.borrow_and_update();
            state.chain.full.as_ref().map(|full| full.name.clone())
        };
        let delay = compare(context, &mut reader).await.unwrap_or_else(|error| {
            debug!(%error, "the numbers of keys can't be compared at the moment");
            UNSETTLED_INTERVAL
        });
        let new_full = state.wait_for(|state| {
            let newest = state.chain.full.as_ref();
            newest.map(|full| &full.name) != full.as_ref()
        });
        // The sender exists as long as the context.
        let _ = timeout(delay, new_full).await;
    }
}

/// Compares the key counts of the full snapshots, reports the result, and returns the time until the next
/// comparison.
async fn compare(context: &BackupContext, reader: &mut KeyCountReader) -> snapstore::Result<Duration> {
    let listing = context.current_listing().await?.with_all_fulls();
    let manifests = context.manifests.refreshed(&context.store, &listing).await?;
    let rules = context.retention_rules()?;
    let compared = match reader.compare(&context.store, &listing, &manifests, &rules).await {
        Err(error) if error.kind().needs_setting() => {
            let message = format!("old backups aren't deleted, because their keys can't be counted: {error}");
            report(context, None, error.reason(), &message).await;
            return Ok(UNSETTLED_INTERVAL);
        }
        compared => compared?,
    };
    let names_cluster = |full: &SnapshotName| manifests.cluster_of(full).is_some();
    context
        .plausible_fulls
        .replace(plausibility(&compared, names_cluster));
    let newest = compared.last();
    context
        .metrics
        .set_keys_collapsed(matches!(newest, Some((_, KeyCountVerdict::Lost(_)))));
    Ok(match newest {
        Some((_, KeyCountVerdict::Lost(loss))) => {
            let loss = first_loss(&compared).unwrap_or(loss);
            if may_be_explained(context, loss) {
                return Ok(PENDING_DELTAS_INTERVAL);
            }
            if context.settings.accepted_loss.as_ref() == Some(&loss.full) {
                let marks = SnapshotMarks {
                    accepts_fewer_keys: true,
                    ..SnapshotMarks::default()
                };
                context.begin_new_chain_with(marks).await;
                return Ok(UNSETTLED_INTERVAL);
            }
            report(
                context,
                Some(false),
                Reason::KeysCollapsed,
                &advised(context, loss),
            )
            .await;
            UNSETTLED_INTERVAL
        }
        Some((full, KeyCountVerdict::Plausible)) => {
            if full.keys.is_some() {
                report(context, Some(true), Reason::KeysAccountedFor, ACCOUNTED_FOR).await;
            }
            SETTLED_INTERVAL
        }
        // The manifest may still be written.
        Some((_, KeyCountVerdict::Unknown)) | None => UNSETTLED_INTERVAL,
    })
}

/// The message about a loss, with the commands that this kind of steward has.
fn advised(context: &BackupContext, loss: &KeyLoss) -> String {
    let LastGood {
        timeline, revision, ..
    } = &loss.last_good;
    let (restore, accept) = match context.member() {
        Some(_) => (
            match &loss.last_good.way {
                WayBack::Snapshot(snapshot) => format!("run `druidctl rewind NAME --snapshot {snapshot}`"),
                WayBack::TimelineAndRevision => {
                    format!("run `druidctl rewind NAME --timeline {timeline} --at {revision}`")
                }
                WayBack::NotInStore => Interface::Point.name_last_good(&loss.last_good),
            },
            "run `druidctl snapshot NAME --accept-fewer-keys` (acceptFewerKeys in a snapshot task)"
                .to_owned(),
        ),
        None => (
            Interface::Flags.name_last_good(&loss.last_good),
            format!("start this steward with `--accept-fewer-keys {}`", loss.full),
        ),
    };
    format!("{loss}. If keys are missing, {restore}. If they were deleted on purpose, {accept}")
}

/// The first loss since the last plausible full snapshot. This is the one to report, because a rewind has to go back to
/// before it.
fn first_loss(compared: &[(CountedFull, KeyCountVerdict)]) -> Option<&KeyLoss> {
    let mut runs = compared.rsplit(|(_, verdict)| *verdict == KeyCountVerdict::Plausible);
    runs.next()?.iter().find_map(|(_, verdict)| match verdict {
        KeyCountVerdict::Lost(loss) => Some(loss),
        _ => None,
    })
}

/// Sorts full snapshots into those that let retention delete older chains, and the rest. A snapshot whose manifest
/// names no cluster, such as one taken by hand, is among the rest, because a member's restore doesn't use it.
fn plausibility(
    compared: &[(CountedFull, KeyCountVerdict)],
    names_cluster: impl Fn(&SnapshotName) -> bool,
) -> Plausibility {
    let mut plausibility = Plausibility::default();
    for (full, verdict) in compared {
        let name = full.name.clone().with_final(false);
        match verdict {
            KeyCountVerdict::Plausible if names_cluster(&full.name) => plausibility.plausible.insert(name),
            _ => plausibility.implausible.insert(name),
        };
    }
    plausibility
}

/// Whether deltas up to the full snapshot may still be on their way into the store.
fn may_be_explained(context: &BackupContext, loss: &KeyLoss) -> bool {
    let Some(period) = context.settings.delta_period else {
        return false;
    };
    let max_age = SignedDuration::try_from(2 * period).unwrap_or(SignedDuration::MAX);
    let age = Timestamp::now().duration_since(loss.full.created_on);
    !loss.has_all_deltas && age < max_age.saturating_add(DELTA_SLACK)
}

/// Reports the result of [`Check::Plausible`]. A change is logged, and published as an Event.
async fn report(context: &BackupContext, passed: Option<bool>, reason: Reason, message: &str) {
    let before = context.set_finding(Check::Plausible, passed, reason, message);
    let (is_plausible, was_plausible) = (
        passed == Some(true),
        before.as_ref().is_none_or(Finding::has_passed),
    );
    if is_plausible && !was_plausible {
        info!(
            reason = reason.as_str(),
            message, "the number of keys in the newest full snapshot is plausible again"
        );
        context.normal_event("Verify", reason, message).await;
    } else if !is_plausible && before.is_none_or(|before| before.message != message) {
        warn!(reason = reason.as_str(), message, "etcd may have lost keys");
        context.warning_event("Verify", reason, message).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_snapshot_that_names_no_cluster_replaces_no_others() {
        let [own, by_hand] = [10, 20].map(|revision| {
            let name = format!("Full-00000000-{revision:08}-1700000000.gz");
            name.parse::<SnapshotName>().unwrap()
        });
        let compared = [&own, &by_hand].map(|name| {
            let full = CountedFull {
                name: name.clone(),
                timeline: None,
                keys: Some(5),
                is_accepted: false,
            };
            (full, KeyCountVerdict::Plausible)
        });
        let found = plausibility(&compared, |name| *name == own);
        assert!(found.plausible.iter().eq([&own]), "{found:?}");
        assert!(found.implausible.iter().eq([&by_hand]), "{found:?}");
    }
}

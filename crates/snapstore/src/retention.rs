//! Decides which objects of a store to delete, and by which rule and until when the others are kept.
//!
//! The backup owner, the copy to a second store, `prune` and `explain` all call [`plan`], and [`collect()`] carries out
//! its decisions. docs/reference/retention.md describes the rules for users.
//!
//! # Invariants
//!
//! - The newest verified full snapshot stays, with all snapshots after it. While the present cluster has no verified
//!   one, no snapshot is deleted: a full snapshot that was never read back may not restore.
//! - A snapshot stays as long as any later delta of its chain does. Otherwise that delta would be useless.
//! - A chain whose deltas the listing leaves out stays whole. A [`Sweep`] lists such chains when they are due.
//! - An unscheduled full snapshot never displaces a scheduled one. Otherwise a script that causes many snapshots could
//!   push out a week of backups in minutes.
//! - A prefix may be shared, so objects with unknown names are never deleted. Nor are snapshots whose manifests name
//!   another Etcd, provided that [`Rules::cluster`] is set.
//! - A store without room gives up only what the defaults keep, and never the last 24 hours.
//! - A timeline that a restore has abandoned stays whole for a week, because only it has the writes that were undone.
//!
//! # Example
//!
//! The user has set a limit of one full snapshot, and a retention window of 24 hours. The store has verified, scheduled full
//! snapshots at revisions 100 (Monday 06:00), 200 (Monday 12:00) and 300 (Tuesday 12:00), with deltas in between. On
//! Tuesday at 13:00, the chain of 300 stays because it is the newest. The chain of 200 is beyond the limit, but stays
//! because a restore to Monday 13:00 needs it. The chain of 100 was superseded 25 hours ago, so it is deleted: first
//! its deltas, from the newest to the oldest, and then its full snapshot.

mod chains;
mod collect;
mod decision;
mod fulls;
mod policy;
mod rule;
mod sweep;
#[cfg(test)]
mod tests;
mod thinning_checks;
mod timelines;

use std::collections::{BTreeSet, HashSet};

use jiff::Timestamp;

use self::{chains::Planner, decision::Disposition, policy::LEFTOVER_AGE, timelines::Timelines};
pub use self::{
    collect::{DeletionFailure, RetentionSummary, collect},
    decision::{Action, Decision},
    policy::{KeepFulls, Policy, Rules},
    rule::Rule,
    sweep::Sweep,
    thinning_checks::ThinningChecks,
};
pub use crate::key_loss::{MIN_KEYS, is_key_loss};
use crate::{
    listing::{Listing, StoredSnapshot, UnknownObject},
    manifest_index::ManifestIndex,
    name::NameError,
    store::Object,
    timeline::StoredRecord,
};

/// Returns a decision for each object of a store: first for the Etcd's own snapshots, chain by chain, then for the
/// rest. A manifest shares the decision for its snapshot. A snapshot that awaits its manifest gets none, and neither
/// does a record whose timeline has snapshots. Does no I/O.
///
/// `is_verified` tells whether a full snapshot is known to be good, so that it may replace those before it.
///
/// An excerpt needs [all full snapshots](Listing::with_all_fulls), because the policy counts them.
///
/// Callers must [confirm](ThinningChecks::confirm) the redundant full snapshots. They must delete in reverse order, so that what remains of a chain can be restored even if they are interrupted.
pub fn plan<'a>(
    listing: &'a Listing,
    manifests: &ManifestIndex,
    rules: &Rules,
    is_verified: impl Fn(&StoredSnapshot) -> bool,
    now: Timestamp,
) -> Vec<Decision<'a>> {
    let Timelines { mut own, foreign } = Timelines::new(listing, manifests, rules, now);
    let retention_off =
        (rules.policy.fulls == KeepFulls::All).then_some(Disposition::keep(Rule::RetentionOff, None));
    for timeline in &mut own {
        timeline.retained = retention_off.or(timeline.retained);
    }
    let planner = Planner {
        rules,
        manifests,
        without_base: decide_deltas_without_base(listing),
        omitted: &listing.omitted,
        now,
    };
    let mut decisions = planner.decide(&own, is_verified);
    decisions.extend(foreign.into_iter().map(|(stored, kept)| kept.on_snapshot(stored)));
    let indexes = decide_indexes(listing, &decisions, retention_off, now);
    decisions.extend(indexes);
    let orphans = listing.orphaned_manifests.iter().map(|orphan| &orphan.object);
    for object in orphans.chain(listing.chunks.iter().map(|chunk| &chunk.object)) {
        let disposition = retention_off.unwrap_or_else(|| decide_leftover(object, now));
        decisions.push(disposition.on(object));
    }
    for record in unused_records(listing, manifests, rules) {
        let disposition = retention_off.unwrap_or_else(|| decide_leftover(&record.object, now));
        decisions.push(disposition.on(&record.object));
    }
    for unknown in &listing.unknown {
        decisions.push(Disposition::keep(Rule::NotUnderstood, None).on(&unknown.object));
    }
    decisions
}

/// Returns the snapshots that [`plan`] treats as those of the Etcd's present timeline.
pub fn present_snapshots(
    listing: &Listing,
    manifests: &ManifestIndex,
    rules: &Rules,
    now: Timestamp,
) -> Listing {
    let present = Timelines::new(listing, manifests, rules, now).own.pop();
    let snapshots = present
        .unwrap_or_default()
        .snapshots
        .into_iter()
        .cloned()
        .collect();
    Listing {
        snapshots,
        omitted: listing.omitted.clone(),
        ..Listing::default()
    }
}

/// The listing without the snapshots that `decisions` don't keep.
pub(crate) fn without_expired(listing: &Listing, decisions: &[Decision<'_>]) -> Listing {
    let kept = decisions
        .iter()
        .filter(|decision| decision.action == Action::Keep);
    let kept: HashSet<_> = kept.filter_map(|decision| decision.name).collect();
    let mut rest = listing.clone();
    rest.snapshots.retain(|stored| kept.contains(&stored.name));
    rest
}

/// The records of timelines that have no snapshots any more, or never got one. They stay while a listed manifest is unread,
/// and until the present timeline has a snapshot: till then, a record may be the only sign that the others are abandoned.
fn unused_records<'a>(
    listing: &'a Listing,
    manifests: &ManifestIndex,
    rules: &Rules,
) -> Vec<&'a StoredRecord> {
    let used: HashSet<_> = listing
        .snapshots
        .iter()
        .filter_map(|stored| manifests.cluster_of(&stored.name))
        .collect();
    let is_unread = |stored: &StoredSnapshot| stored.has_manifest() && manifests.get(stored).is_none();
    if !rules
        .cluster
        .as_deref()
        .is_some_and(|present| used.contains(present))
        || listing.snapshots.iter().any(is_unread)
    {
        return Vec::new();
    }
    listing
        .records
        .iter()
        .filter(|record| !used.contains(record.timeline.as_str()))
        .collect()
}

/// An index stays as long as any delta that begins within its revisions may stay.
fn decide_indexes<'a>(
    listing: &'a Listing,
    of_snapshots: &[Decision<'_>],
    retention_off: Option<Disposition>,
    now: Timestamp,
) -> Vec<Decision<'a>> {
    let staying = of_snapshots
        .iter()
        .filter(|decision| decision.action != Action::Delete);
    let packed = staying.filter_map(|decision| decision.name.filter(|name| name.is_packed));
    let starts: BTreeSet<_> = packed.map(|name| name.start_revision).collect();
    let decide = |index: &'a StoredSnapshot| {
        let (first, last) = (index.name.start_revision, index.name.last_revision);
        let is_used =
            starts.range(first..=last).next().is_some() || listing.omitted.may_have_deltas(first, last);
        let disposition = if is_used {
            Disposition::keep(Rule::IndexesDeltas, None)
        } else {
            Disposition::delete(Rule::IndexesNothing).unless_locked(&index.object, now)
        };
        retention_off.unwrap_or(disposition).on(&index.object)
    };
    listing.indexes.iter().map(decide).collect()
}

/// Decides about a chunk, or a manifest or a record without a snapshot. Only its age shows that no upload still needs it.
fn decide_leftover(object: &Object, now: Timestamp) -> Disposition {
    match object
        .last_modified
        .and_then(|time| time.checked_add(LEFTOVER_AGE).ok())
    {
        Some(passed) if passed <= now => Disposition::delete(Rule::Leftover).unless_locked(object, now),
        until => Disposition::keep(Rule::UploadInProgress, until),
    }
}

/// Decides about deltas that have no full snapshot before them. They are useless, unless their full snapshot is in the
/// store with a compression suffix that this release doesn't know.
fn decide_deltas_without_base(listing: &Listing) -> Disposition {
    let is_snapshot = |unknown: &UnknownObject| matches!(unknown.reason, NameError::Compression(_));
    if listing.unknown.iter().any(is_snapshot) {
        Disposition::keep(Rule::AfterUnknownFull, None)
    } else {
        Disposition::delete(Rule::NoFullBefore)
    }
}

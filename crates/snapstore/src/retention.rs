//! Decides which objects of a store to delete, by which rule, and until when the others are kept. The backup owner, the
//! copy to a second store, `prune` and `explain` all ask [`plan`]. docs/reference/retention.md has the rules.

mod chains;
mod collect;
mod decision;
mod fulls;
mod histories;
mod manifests;
mod policy;
mod rule;
#[cfg(test)]
mod tests;

use std::collections::HashSet;

use jiff::Timestamp;

use self::{chains::Planner, decision::Disposition, histories::Histories, policy::LEFTOVER_AGE};
pub use self::{
    chains::{MIN_KEYS, is_key_loss},
    collect::{DeletionFailure, RetentionSummary, collect},
    decision::{Action, Decision},
    manifests::Manifests,
    policy::{KeepFulls, Policy, Rules},
    rule::Rule,
};
use crate::{
    listing::{Listing, StoredSnapshot, UnknownObject},
    name::NameError,
    store::Object,
};

/// Decides about all objects of a store: first the Etcd's snapshots by chains, then the others. `is_verified` tells
/// whether a full snapshot may replace those before it. Pure.
///
/// Delete in reverse order, so that the rest of each chain can be restored at any time.
pub fn plan<'a>(
    listing: &'a Listing,
    manifests: &Manifests,
    rules: &Rules,
    is_verified: impl Fn(&StoredSnapshot) -> bool,
    now: Timestamp,
) -> Vec<Decision<'a>> {
    let Histories { mut own, foreign } = Histories::new(listing, manifests, rules, now);
    let off = (rules.policy.fulls == KeepFulls::All).then_some(Disposition::keep(Rule::RetentionOff, None));
    for history in &mut own {
        history.hold = off.or(history.hold);
    }
    let planner = Planner {
        policy: &rules.policy,
        manifests,
        without_base: without_base(listing),
        now,
    };
    let mut decisions = planner.decide(&own, is_verified);
    decisions.extend(foreign.into_iter().map(|(stored, kept)| kept.on_snapshot(stored)));
    let orphans = listing.orphaned_manifests.iter().map(|orphan| &orphan.object);
    for object in orphans.chain(listing.chunks.iter().map(|chunk| &chunk.object)) {
        decisions.push(off.unwrap_or_else(|| leftover(object, now)).on(object));
    }
    for unknown in &listing.unknown {
        decisions.push(Disposition::keep(Rule::NotUnderstood, None).on(&unknown.object));
    }
    decisions
}

/// The snapshots that [`plan`] takes for the Etcd's own.
pub fn own_snapshots(listing: &Listing, manifests: &Manifests, rules: &Rules, now: Timestamp) -> Listing {
    let own = Histories::new(listing, manifests, rules, now).own;
    let mut snapshots: Vec<_> = own
        .into_iter()
        .flat_map(|history| history.snapshots)
        .cloned()
        .collect();
    snapshots.sort_by(|a, b| a.name.cmp(&b.name));
    Listing {
        snapshots,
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

fn leftover(object: &Object, now: Timestamp) -> Disposition {
    match object
        .last_modified
        .and_then(|time| time.checked_add(LEFTOVER_AGE).ok())
    {
        Some(passed) if passed <= now => Disposition::delete(Rule::Leftover).unless_locked(object, now),
        until => Disposition::keep(Rule::UploadInProgress, until),
    }
}

/// Deltas that follow no full snapshot may depend on one with an unknown compression.
fn without_base(listing: &Listing) -> Disposition {
    let is_snapshot = |unknown: &UnknownObject| matches!(unknown.reason, NameError::Compression(_));
    if listing.unknown.iter().any(is_snapshot) {
        Disposition::keep(Rule::AfterUnknownFull, None)
    } else {
        Disposition::delete(Rule::NoFullBefore)
    }
}

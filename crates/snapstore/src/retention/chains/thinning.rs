//! Deletes those full snapshots of the default window that an earlier one and its deltas can stand in for. This goes by names
//! and manifests, so [`ThinningChecks`](crate::retention::ThinningChecks) reads those snapshots before the deletion.
//!
//! # Invariants
//!
//! - Each point that could be restored before can be restored afterwards, with the same users, and with the same encryption key for
//!   its full snapshot.
//! - Only a full snapshot of the schedule or of a compaction is deleted. Any other was requested, or has repaired a chain.
//! - A full snapshot stays if the deltas since the last one that stays are [worth it](deltas_worth_a_full_snapshot). That limits the
//!   time of a restore.
//!
//! # Example
//!
//! The hourly full snapshots have 10 MiB, and the deltas of an hour have 6 MiB. The snapshot of 00:00 stays as that of its day. Those
//! of 01:00, 02:00 and 03:00 are deleted. That of 04:00 stays, because 24 MiB of deltas lead to it.

use std::mem;

use backup_basics::deltas_worth_a_full_snapshot;

use super::{Candidate, Planner};
use crate::{key_loss::is_key_loss, listing::StoredSnapshot, manifest_index::Entry, retention::rule::Rule};

impl Planner<'_> {
    /// Joins each chain with a redundant full snapshot to the chain before it.
    pub(super) fn thin_out(&self, candidates: &mut Vec<Candidate<'_>>) {
        if !self.rules.policy.has_default_window() {
            return;
        }
        let mut rest = mem::take(candidates).into_iter();
        while let Some(mut candidate) = rest.next() {
            let before = candidates.last_mut();
            let Some((before, next)) = before.zip(rest.as_slice().first()) else {
                candidates.push(candidate);
                continue;
            };
            match self.interchangeable_fulls([before, &candidate, next]) {
                Some([base, full, next])
                    if self
                        .omitted
                        .may_have_deltas(base.name.last_revision, next.name.last_revision) =>
                {
                    if full.object.immutable_until <= Some(self.now) {
                        candidate.full.rule = Rule::MayBeRedundant;
                    }
                }
                Some([base, full, next])
                    if !is_worth_keeping(full, before)
                        && leads_to(
                            base,
                            next,
                            [&*before, &candidate].into_iter().chain(rest.as_slice()),
                        ) =>
                {
                    before.redundant.push(full);
                    before.keep_whole(Some(candidate.deltas));
                    before.chain.deltas.append(&mut candidate.chain.deltas);
                    continue;
                }
                _ => {}
            }
            candidates.push(candidate);
        }
    }

    /// The full snapshots of three adjacent chains, if the rules and the manifests let the first stand in for the second.
    fn interchangeable_fulls<'a>(&self, chains: [&Candidate<'a>; 3]) -> Option<[&'a StoredSnapshot; 3]> {
        let [before, own, next] = chains;
        let is_optional = before.timeline == next.timeline
            && before.deltas.is_kept()
            && own.deltas.is_kept()
            && !own.is_pinned;
        let fulls = [before.chain.base?, own.chain.base?, next.chain.base?];
        // A restore may pass over a snapshot whose manifest names no cluster.
        let is_same_cluster =
            self.manifests.cluster_of(&fulls[0].name) == self.manifests.cluster_of(&fulls[1].name);
        let [before, own, next] = fulls.map(|full| self.manifests.get(full));
        (is_optional && is_same_cluster && adds_nothing(before?, own?, next?)).then_some(fulls)
    }
}

/// Whether the manifest of a full snapshot shows nothing that the one `before` it lacks. Around a loss of keys, each full snapshot is
/// evidence.
fn adds_nothing(before: &Entry, own: &Entry, next: &Entry) -> bool {
    let keeps_keys = |(earlier, later): (&Entry, &Entry)| {
        let counts = earlier.keys.zip(later.keys);
        counts.is_some_and(|(expected, found)| !is_key_loss(expected, found))
    };
    (own.scheduled == Some(true) || own.is_compacted)
        && own.stored_auth.is_some()
        && (own.stored_auth, &own.recipient, own.trust)
            == (before.stored_auth, &before.recipient, before.trust)
        && !own.fewer_keys_accepted
        && [(before, own), (own, next), (before, next)]
            .into_iter()
            .all(keeps_keys)
}

fn is_worth_keeping(full: &StoredSnapshot, before: &Candidate<'_>) -> bool {
    let bytes: u64 = before.chain.deltas.iter().map(|delta| delta.object.size).sum();
    bytes >= deltas_worth_a_full_snapshot(full.object.size)
}

/// Whether the deltas lead from `base` to `next` without a gap. `chains` has to go on beyond `next`, because a delta that spans full
/// snapshots is in the chain of the last one.
///
/// A gap after a full snapshot keeps it too: in an idle cluster, it is the only evidence of the state before the gap.
fn leads_to<'c>(
    base: &StoredSnapshot,
    next: &StoredSnapshot,
    chains: impl Iterator<Item = &'c Candidate<'c>>,
) -> bool {
    let mut chains = chains.peekable();
    let timeline = chains.peek().map(|first| first.timeline);
    let own = chains.take_while(|candidate| Some(candidate.timeline) == timeline);
    let mut deltas = own
        .flat_map(|candidate| &candidate.chain.deltas)
        .filter(|delta| delta.is_usable() && delta.has_manifest());
    let mut end = base.name.last_revision;
    while end < next.name.last_revision {
        match deltas.find(|delta| delta.name.start_revision <= end + 1) {
            Some(delta) => end = end.max(delta.name.last_revision),
            None => return false,
        }
    }
    true
}

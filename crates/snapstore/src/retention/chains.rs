//! Applies the rules of retention to the chains of an Etcd.
//!
//! Each chain starts out marked for deletion, and each rule can only add to what is kept. Only [`thinning`] takes something back.

mod thinning;

use etcd_storage::chain::SnapshotKind;
use jiff::Timestamp;

use super::{
    decision::{Action, Decision, Disposition},
    fulls::{self, Full},
    policy::Rules,
    rule::Rule,
    timelines::OwnSnapshots,
};
use crate::{
    chain::{self, Chain},
    key_loss::is_key_loss,
    listing::{Omitted, StoredSnapshot},
    manifest_index::ManifestIndex,
};

/// A chain, and what the rules that were applied so far say about its full snapshot and its deltas.
struct Candidate<'a> {
    chain: Chain<'a>,
    /// The index of the chain's timeline.
    timeline: usize,
    full: Disposition,
    deltas: Disposition,
    /// Whether the full snapshot has a reason to stay other than the retention window.
    is_pinned: bool,
    /// The later full snapshots whose deltas were joined to this chain.
    redundant: Vec<&'a StoredSnapshot>,
}

impl Candidate<'_> {
    fn keep_whole(&mut self, kept: Option<Disposition>) {
        self.full = self.full.or_kept(kept);
        self.deltas = self.deltas.or_kept(kept);
    }
}

pub(super) struct Planner<'p> {
    pub(super) rules: &'p Rules,
    pub(super) manifests: &'p ManifestIndex,
    /// What becomes of deltas that follow no full snapshot.
    pub(super) without_base: Disposition,
    pub(super) omitted: &'p Omitted,
    pub(super) now: Timestamp,
}

impl Planner<'_> {
    /// Decides about all snapshots of `timelines`. The decisions for a chain are adjacent, and in ascending order.
    pub(super) fn decide<'a>(
        &self,
        timelines: &[OwnSnapshots<'a>],
        is_verified: impl Fn(&StoredSnapshot) -> bool,
    ) -> Vec<Decision<'a>> {
        let (mut candidates, mut unusable) = (Vec::new(), Vec::new());
        for (timeline, OwnSnapshots { snapshots, .. }) in timelines.iter().enumerate() {
            let (chains, others) = chain::group(snapshots.iter().copied(), StoredSnapshot::is_usable);
            unusable.extend(others.into_iter().map(|stored| (timeline, stored)));
            candidates.extend(chains.into_iter().map(|chain| Candidate {
                timeline,
                full: Disposition::delete(Rule::NoFullBefore),
                deltas: chain.base.map_or(self.without_base, |_| {
                    Disposition::delete(Rule::DeltaRetentionOver)
                }),
                is_pinned: false,
                redundant: Vec::new(),
                chain,
            }));
        }
        let is_present = |timeline: usize| timeline + 1 == timelines.len();
        let verified: Vec<_> = candidates
            .iter()
            .filter(|candidate| is_present(candidate.timeline))
            .filter_map(|candidate| candidate.chain.base)
            .filter(|base| is_verified(base))
            .collect();
        // The newest verified full snapshot is determined both by revision and by time, and both are protected. In a
        // store without manifests, they differ if a new cluster has started again at revision 1.
        let by_time = verified
            .iter()
            .max_by_key(|base| (base.taken_at(), base.name.created_on));
        // Returns the rule, if any, that keeps a snapshot regardless of the policy.
        let protect = |timeline: usize, stored: &StoredSnapshot| {
            timelines[timeline]
                .retained
                .or_else(|| match verified.last().zip(by_time) {
                    None => Some(Disposition::keep(Rule::NoVerifiedChain, None)),
                    Some((by_revision, by_time)) => {
                        let is_newer = stored.name >= by_revision.name
                            || (stored.name.created_on, &stored.name)
                                >= (by_time.name.created_on, &by_time.name);
                        (is_present(timeline) && is_newer)
                            .then_some(Disposition::keep(Rule::NewestChain, None))
                    }
                })
        };

        // The order matters: the retention window may end at the oldest full snapshot that the policy keeps, and the
        // evidence that is needed depends on all full snapshots that stay.
        self.keep_by_policy(&mut candidates);
        self.keep_window(&mut candidates);
        for candidate in &mut candidates {
            let protected = candidate
                .chain
                .base
                .and_then(|base| protect(candidate.timeline, base));
            candidate.full = candidate.full.or_kept(protected);
            candidate.is_pinned |= protected.is_some();
        }
        self.thin_out(&mut candidates);
        self.keep_key_loss_evidence(&mut candidates);
        // A full snapshot that stays for now may need evidence too.
        if self.keep_unlisted(&mut candidates, protect) {
            self.keep_key_loss_evidence(&mut candidates);
        }

        let mut decisions = Vec::new();
        for candidate in &candidates {
            decisions.extend(self.decide_chain(candidate, |stored| protect(candidate.timeline, stored)));
        }
        for (timeline, stored) in unusable {
            let disposition = protect(timeline, stored).unwrap_or(Disposition::delete(Rule::Unusable));
            decisions.push(
                disposition
                    .unless_locked(&stored.object, self.now)
                    .on_snapshot(stored),
            );
        }
        decisions
    }

    /// Applies the policy for full snapshots to all timelines together, in the order in which the snapshots were taken.
    fn keep_by_policy(&self, candidates: &mut [Candidate<'_>]) {
        let mut by_age: Vec<_> = candidates
            .iter_mut()
            .filter_map(|candidate| Some((candidate.chain.base?, candidate)))
            .collect();
        by_age.sort_by_key(|(base, _)| base.taken_at());
        let fulls: Vec<_> = by_age
            .iter()
            .map(|(base, _)| Full {
                taken_at: base.taken_at(),
                scheduled: self.manifests.get(base).and_then(|summary| summary.scheduled),
            })
            .collect();
        for ((_, candidate), disposition) in by_age
            .into_iter()
            .zip(fulls::dispositions(&fulls, self.rules, self.now))
        {
            (candidate.full, candidate.is_pinned) = (disposition, disposition.is_kept());
        }
    }

    /// Keeps each chain that a point-in-time recovery within the retention window may need.
    ///
    /// A chain is needed for all times until the next full snapshot was taken, even if the cluster was idle and the
    /// last delta is much older. So it expires one window after that full snapshot or its last delta, whichever is
    /// later.
    fn keep_window(&self, candidates: &mut [Candidate<'_>]) {
        let names_cluster = |candidate: &Candidate<'_>| {
            candidate
                .chain
                .base
                .is_some_and(|base| self.manifests.cluster_of(&base.name).is_some())
        };
        let first_named = candidates.iter().position(names_cluster);
        let first_kept = candidates.iter().position(|candidate| candidate.full.is_kept());
        let beyond_limit = first_kept
            .filter(|_| self.rules.policy.limit_cuts_window())
            .unwrap_or(0);
        // Going from the newest chain to the oldest, this is the earliest time of any later full snapshot.
        let mut superseded_at = None;
        for (at, candidate) in candidates.iter_mut().enumerate().skip(beyond_limit).rev() {
            let last_delta = candidate.chain.deltas.iter().map(|delta| delta.taken_at()).max();
            let until = last_delta
                .max(superseded_at)
                .map(|end| {
                    end.checked_add(self.rules.window(self.now))
                        .unwrap_or(Timestamp::MAX)
                })
                .filter(|until| *until > self.now);
            candidate
                .keep_whole(until.map(|until| Disposition::keep(Rule::WithinDeltaRetention, Some(until))));
            // Once manifests name clusters, a full snapshot that names none, such as one taken by hand, supersedes
            // nothing: a member's restore doesn't use it.
            if names_cluster(candidate) || first_named.is_none_or(|first| at < first) {
                let taken_at = candidate.chain.base.map(StoredSnapshot::taken_at);
                superseded_at = superseded_at.into_iter().chain(taken_at).min();
            }
        }
    }

    /// Keeps the evidence that a drop in the number of keys between two kept full snapshots was intended: the full
    /// snapshot with which a person accepted it, or else the chains in between, whose deltas have the deletions.
    ///
    /// The result of that comparison isn't stored. Without the evidence, the later full snapshot would look as if etcd
    /// had lost the keys, and retention would stop for good.
    fn keep_key_loss_evidence(&self, candidates: &mut [Candidate<'_>]) {
        let as_evidence = Disposition::keep(Rule::ExplainsFewerKeys, None);
        // The index of the last kept full snapshot, and its number of keys.
        let mut previous: Option<(usize, i64)> = None;
        // The most keys that a kept full snapshot has had since the last accepted loss.
        let mut most_keys = 0;
        for at in 0..candidates.len() {
            // Keys are only compared within a timeline. Its record says whether it began with a loss.
            if previous.is_some_and(|(from, _)| candidates[from].timeline != candidates[at].timeline) {
                (previous, most_keys) = (None, 0);
            }
            let Some(summary) = candidates[at]
                .chain
                .base
                .and_then(|base| self.manifests.get(base))
            else {
                continue;
            };
            let Some(keys) = summary.keys else { continue };
            if summary.fewer_keys_accepted && is_key_loss(most_keys, keys) {
                candidates[at].full = candidates[at].full.or_kept(Some(as_evidence));
                most_keys = keys;
            } else if !candidates[at].full.is_kept() {
                continue;
            } else if let Some((from, _)) = previous.filter(|(_, before)| is_key_loss(*before, keys)) {
                // The range includes the later chain: the last delta with deletions may have been stored after the
                // later full snapshot, and is then grouped with it.
                for between in &mut candidates[from..=at] {
                    between.keep_whole((!between.deltas.is_kept()).then_some(as_evidence));
                }
            }
            previous = Some((at, keys));
            most_keys = most_keys.max(keys);
        }
    }

    /// Keeps each chain whole that has something due, but whose deltas an excerpt may leave out. One of them could be in
    /// the window or locked, and would then need all before it. Returns whether there are such chains.
    fn keep_unlisted(
        &self,
        candidates: &mut [Candidate<'_>],
        protect: impl Fn(usize, &StoredSnapshot) -> Option<Disposition>,
    ) -> bool {
        let (mut next, mut has_kept) = (0, false);
        for candidate in candidates.iter_mut().rev() {
            let Some(base) = candidate.chain.base else {
                continue;
            };
            let revision = base.name.last_revision;
            let is_due = !(candidate.full.is_kept() && candidate.deltas.is_kept())
                && protect(candidate.timeline, base).is_none();
            if is_due && self.omitted.may_have_deltas(revision, next.max(revision + 1)) {
                let kept = Disposition::keep(Rule::DeltasUnlisted, None);
                (candidate.full, candidate.deltas, has_kept) = (kept, kept, true);
            }
            next = revision;
        }
        has_kept
    }

    /// Decides about each snapshot of a chain. A snapshot stays if any later one is kept or locked, since a restore of
    /// that one needs it.
    fn decide_chain<'a>(
        &self,
        candidate: &Candidate<'a>,
        protect: impl Fn(&StoredSnapshot) -> Option<Disposition>,
    ) -> Vec<Decision<'a>> {
        // `Some(until)` once a later snapshot stays. `until` is `None` if no end is known.
        let mut needed = None;
        let mut decisions = Vec::new();
        for snapshot in candidate.chain.snapshots().rev() {
            let disposition = protect(snapshot).unwrap_or(match snapshot.name.kind {
                SnapshotKind::Full => candidate.full,
                SnapshotKind::Delta => candidate.deltas,
            });
            let disposition = match needed {
                Some(until) if !disposition.is_kept() => Disposition::keep(Rule::NeededByLater, until),
                _ => disposition.unless_locked(&snapshot.object, self.now),
            };
            if disposition.action != Action::Delete {
                needed = Some(disposition.until);
            }
            decisions.push(disposition.on_snapshot(snapshot));
        }
        decisions.reverse();
        // Each follows the last delta that it has made unnecessary so far.
        for full in &candidate.redundant {
            let is_covered = |decision: &Decision<'_>| {
                decision
                    .name
                    .is_some_and(|name| name.last_revision <= full.name.last_revision)
            };
            let disposition = Disposition::delete(Rule::Redundant).unless_locked(&full.object, self.now);
            decisions.insert(
                decisions.partition_point(is_covered),
                disposition.on_snapshot(full),
            );
        }
        decisions
    }
}

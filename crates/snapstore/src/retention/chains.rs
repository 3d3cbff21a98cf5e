//! Decides about the chains of an Etcd. Each rule can only add to what is kept.

use etcd_storage::chain::SnapshotKind;
use jiff::Timestamp;

use super::{
    decision::{Action, Decision, Disposition},
    fulls::{self, Full},
    histories::History,
    manifests::Manifests,
    policy::Policy,
    rule::Rule,
};
use crate::{
    chain::{self, Chain},
    listing::StoredSnapshot,
};

/// Below this number of keys, any loss is plausible.
pub const MIN_KEYS: i64 = 100;

/// Whether a full snapshot has so few of the expected keys that deltas or a person have to account for the rest.
pub fn is_key_loss(expected: i64, found: i64) -> bool {
    expected >= MIN_KEYS && found.saturating_mul(2) < expected
}

/// A chain, with what the rules so far say about it.
struct Candidate<'a> {
    chain: Chain<'a>,
    /// The position of its history.
    history: usize,
    full: Disposition,
    deltas: Disposition,
}

impl Candidate<'_> {
    fn keep_whole(&mut self, kept: Option<Disposition>) {
        self.full = self.full.or_kept(kept);
        self.deltas = self.deltas.or_kept(kept);
    }
}

pub(super) struct Planner<'p> {
    pub(super) policy: &'p Policy,
    pub(super) manifests: &'p Manifests,
    /// What becomes of deltas that follow no full snapshot.
    pub(super) without_base: Disposition,
    pub(super) now: Timestamp,
}

impl Planner<'_> {
    pub(super) fn decide<'a>(
        &self,
        histories: &[History<'a>],
        is_verified: impl Fn(&StoredSnapshot) -> bool,
    ) -> Vec<Decision<'a>> {
        let (mut candidates, mut unusable) = (Vec::new(), Vec::new());
        for (history, History { snapshots, .. }) in histories.iter().enumerate() {
            let (chains, others) = chain::group(snapshots.iter().copied(), StoredSnapshot::is_usable);
            unusable.extend(others.into_iter().map(|stored| (history, stored)));
            candidates.extend(chains.into_iter().map(|chain| Candidate {
                history,
                full: Disposition::delete(Rule::NoFullBefore),
                deltas: chain.base.map_or(self.without_base, |_| {
                    Disposition::delete(Rule::DeltaRetentionOver)
                }),
                chain,
            }));
        }
        let is_present = |history: usize| history + 1 == histories.len();
        let verified: Vec<_> = candidates
            .iter()
            .filter(|candidate| is_present(candidate.history))
            .filter_map(|candidate| candidate.chain.base)
            .filter(|base| is_verified(base))
            .collect();
        // Without manifests, the newest by time may be of a new cluster, whose revisions have started at 1 again.
        let by_time = verified
            .iter()
            .max_by_key(|base| (base.taken_at(), base.name.created_on));
        let protect = |history: usize, stored: &StoredSnapshot| {
            histories[history]
                .hold
                .or_else(|| match verified.last().zip(by_time) {
                    None => Some(Disposition::keep(Rule::NoVerifiedChain, None)),
                    Some((by_revision, by_time)) => {
                        let is_newer = stored.name >= by_revision.name
                            || stored.name.created_on >= by_time.name.created_on;
                        (is_present(history) && is_newer)
                            .then_some(Disposition::keep(Rule::NewestChain, None))
                    }
                })
        };

        self.keep_by_policy(&mut candidates);
        self.keep_window(&mut candidates);
        for candidate in &mut candidates {
            let protected = candidate
                .chain
                .base
                .and_then(|base| protect(candidate.history, base));
            candidate.full = candidate.full.or_kept(protected);
        }
        self.keep_explanations(&mut candidates);

        let mut decisions = Vec::new();
        for candidate in &candidates {
            decisions.extend(self.snapshots(candidate, |stored| protect(candidate.history, stored)));
        }
        for (history, stored) in unusable {
            let disposition = protect(history, stored).unwrap_or(Disposition::delete(Rule::Unusable));
            decisions.push(
                disposition
                    .unless_locked(&stored.object, self.now)
                    .on_snapshot(stored),
            );
        }
        decisions
    }

    fn keep_by_policy(&self, candidates: &mut [Candidate<'_>]) {
        let mut by_age: Vec<_> = candidates
            .iter_mut()
            .filter_map(|candidate| Some((candidate.chain.base?, &mut candidate.full)))
            .collect();
        by_age.sort_by_key(|(base, _)| base.taken_at());
        let fulls: Vec<_> = by_age
            .iter()
            .map(|(base, _)| Full {
                taken_at: base.taken_at(),
                scheduled: self.manifests.get(base).and_then(|summary| summary.scheduled),
            })
            .collect();
        for ((_, full), disposition) in
            by_age
                .into_iter()
                .zip(fulls::dispositions(&fulls, self.policy, self.now))
        {
            *full = disposition;
        }
    }

    /// A chain answers for all times until a later full snapshot was taken, however long before that its last delta was.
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
            .filter(|_| self.policy.limit_cuts_window())
            .unwrap_or(0);
        let mut superseded_at = None;
        for (at, candidate) in candidates.iter_mut().enumerate().skip(beyond_limit).rev() {
            let last_delta = candidate.chain.deltas.iter().map(|delta| delta.taken_at()).max();
            let until = last_delta
                .max(superseded_at)
                .map(|end| end.checked_add(self.policy.window()).unwrap_or(Timestamp::MAX))
                .filter(|until| *until > self.now);
            candidate
                .keep_whole(until.map(|until| Disposition::keep(Rule::WithinDeltaRetention, Some(until))));
            // A member's restore passes over a full snapshot that somebody has taken by hand.
            if names_cluster(candidate) || first_named.is_none_or(|first| at < first) {
                let taken_at = candidate.chain.base.map(StoredSnapshot::taken_at);
                superseded_at = superseded_at.into_iter().chain(taken_at).min();
            }
        }
    }

    /// Keeps what accounts for a drop in the number of keys between two kept full snapshots. Without that, the later one
    /// would look as if etcd had lost them, and retention would stop for good.
    fn keep_explanations(&self, candidates: &mut [Candidate<'_>]) {
        let explains = Disposition::keep(Rule::ExplainsFewerKeys, None);
        // The position of the last kept full snapshot, and its number of keys.
        let mut previous: Option<(usize, i64)> = None;
        let mut most_keys = 0;
        for at in 0..candidates.len() {
            let Some(summary) = candidates[at]
                .chain
                .base
                .and_then(|base| self.manifests.get(base))
            else {
                continue;
            };
            let Some(keys) = summary.keys else { continue };
            if summary.fewer_keys_accepted && is_key_loss(most_keys, keys) {
                candidates[at].full = candidates[at].full.or_kept(Some(explains));
                most_keys = keys;
            } else if !candidates[at].full.is_kept() {
                continue;
            } else if let Some((from, _)) = previous.filter(|(_, before)| is_key_loss(*before, keys)) {
                // The last of these deltas may have been stored after the full snapshot, and count as its chain.
                for between in &mut candidates[from..=at] {
                    between.keep_whole((!between.deltas.is_kept()).then_some(explains));
                }
            }
            previous = Some((at, keys));
            most_keys = most_keys.max(keys);
        }
    }

    /// Decides about each snapshot of a chain, so that none is deleted before those that need it.
    fn snapshots<'a>(
        &self,
        candidate: &Candidate<'a>,
        protect: impl Fn(&StoredSnapshot) -> Option<Disposition>,
    ) -> Vec<Decision<'a>> {
        // Set when a later snapshot is kept, to the time until which it is.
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
        decisions
    }
}

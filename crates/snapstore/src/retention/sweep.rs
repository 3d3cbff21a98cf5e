//! Applies retention to a store of any size in bounded memory. It lists the newest chains first, and then those that are due,
//! some at a time.
//!
//! # Invariants
//!
//! - Each batch is planned anew, with all full snapshots and the newest chains. So no decision rests on an earlier listing.
//! - The first failed deletion ends the sweep after its batch, because the next ones would fail too.
//!
//! # Example
//!
//! A retention window of 60 days is shortened to one. The first plan keeps 1,416 chains as [`Rule::DeltasUnlisted`].
//! A listing of them all exceeds its limit, and so does one of half as many. The next one fits, and the chains are
//! deleted in batches of that size.

use std::collections::HashSet;

use etcd_storage::chain::SnapshotKind;
use jiff::Timestamp;

use super::{Decision, RetentionSummary, Rule, Rules, ThinningChecks, collect, plan};
use crate::{
    error::Result,
    listing::{Listing, StoredSnapshot},
    manifest_index::ManifestIndex,
    snapshot_store::{SnapshotStore, excerpt::Extent},
    store::ObjectStore,
    timeline::Point,
};

/// The first and the last revision of some chains.
type Period = (i64, i64);

/// One run of retention.
#[derive(Debug)]
pub struct Sweep<'a> {
    store: &'a SnapshotStore,
    rules: &'a Rules,
    /// The keys of full snapshots that an earlier sweep has found to be worth keeping.
    examined: HashSet<&'a str>,
    thinning_checks: ThinningChecks,
    /// The most objects of old chains in a batch, unless a single chain has more.
    pub(crate) batch: usize,
}

impl<'a> Sweep<'a> {
    pub fn new(store: &'a SnapshotStore, rules: &'a Rules) -> Self {
        Self {
            store,
            rules,
            examined: HashSet::new(),
            thinning_checks: ThinningChecks::default(),
            batch: 50_000,
        }
    }

    /// Continues earlier sweeps. It doesn't ask again whether the full snapshots with the `examined` keys are redundant, which takes a
    /// listing of their chains, and doesn't repeat the `thinning_checks`.
    #[must_use]
    pub fn continuing(self, examined: HashSet<&'a str>, thinning_checks: ThinningChecks) -> Self {
        Self {
            examined,
            thinning_checks,
            ..self
        }
    }

    /// Deletes what is due through `objects`. `newest` is a fresh [excerpt](SnapshotStore::list_newest) of the store. See
    /// [`plan`] for `is_verified`.
    pub async fn run(
        &self,
        newest: Listing,
        manifests: &mut ManifestIndex,
        is_verified: impl Fn(&StoredSnapshot) -> bool,
        objects: &dyn ObjectStore,
    ) -> Result<RetentionSummary> {
        let limit = 2 * newest.snapshots.len() + self.batch;
        let (mut summary, mut due) = {
            let listing = newest.with_all_fulls();
            manifests.refresh(self.store, &listing).await?;
            let now = Timestamp::now();
            let mut decisions = plan(&listing, manifests, self.rules, &is_verified, now);
            let due = self.unlisted_chains(&decisions);
            postpone_thinning(&mut decisions, &due);
            self.thinning_checks
                .confirm(self.store, &listing, &mut decisions)
                .await?;
            (collect(objects, &decisions, now).await, due)
        };
        let mut chains = due.len();
        while !due.is_empty() && summary.failed.is_empty() {
            chains = chains.min(due.len());
            let points = |&(from, to): &Period| (Point::Revision(from), Point::Revision(to));
            let mut extent = Extent {
                periods: due[..chains].iter().map(points).collect(),
                is_routine: true,
                ..Extent::default()
            };
            if chains > 1 {
                extent.limit = limit;
            }
            let listing = match self.store.list_excerpt(&extent).await {
                Err(error) if error.is_too_many() && chains > 1 => {
                    chains /= 2;
                    continue;
                }
                listed => listed?.with_all_fulls(),
            };
            manifests.refresh(self.store, &listing).await?;
            let mut decisions = plan(&listing, manifests, self.rules, &is_verified, Timestamp::now());
            due.drain(..chains);
            postpone_thinning(&mut decisions, &due);
            self.thinning_checks
                .confirm(self.store, &listing, &mut decisions)
                .await?;
            summary.delete_due(objects, &decisions).await;
        }
        Ok(summary)
    }

    /// The periods of the chains that have to be listed before their snapshots can be deleted.
    fn unlisted_chains(&self, decisions: &[Decision<'_>]) -> Vec<Period> {
        let fulls: Vec<_> = decisions
            .iter()
            .filter(|decision| !matches!(decision.rule, Rule::Unusable | Rule::Redundant))
            .filter_map(|decision| Some((decision.name?, decision)))
            .filter(|(name, _)| name.kind == SnapshotKind::Full)
            .collect();
        let revision = |at: usize| fulls[at].0.last_revision;
        let period = |at: usize| {
            let decision = fulls[at].1;
            let from = match decision.rule {
                Rule::DeltasUnlisted => revision(at),
                Rule::MayBeRedundant if !self.examined.contains(decision.object.key.as_str()) => {
                    revision(at.saturating_sub(1))
                }
                _ => return None,
            };
            let to = revision(at).max(revision(at + 1) - 1);
            Some((from, to))
        };
        (0..fulls.len().saturating_sub(1)).filter_map(period).collect()
    }
}

/// Whether a full snapshot is redundant depends on which earlier ones stay. So none is deleted while an earlier chain is still `due`.
fn postpone_thinning(decisions: &mut Vec<Decision<'_>>, due: &[Period]) {
    let decided_until = due.first().map_or(i64::MAX, |(from, _)| *from);
    decisions.retain(|decision| {
        decision.rule != Rule::Redundant
            || decision
                .name
                .is_some_and(|name| name.last_revision <= decided_until)
    });
}

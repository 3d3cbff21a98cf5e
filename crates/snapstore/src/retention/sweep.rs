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

use etcd_storage::chain::SnapshotKind;
use jiff::Timestamp;

use super::{Decision, RetentionSummary, Rule, Rules, collect, plan};
use crate::{
    error::Result,
    listing::{Listing, StoredSnapshot},
    manifest_index::ManifestIndex,
    snapshot_store::{SnapshotStore, excerpt::Extent},
    store::ObjectStore,
    timeline::Point,
};

/// One run of retention.
#[derive(Debug)]
pub struct Sweep<'a> {
    store: &'a SnapshotStore,
    rules: &'a Rules,
    /// The most objects of old chains in a batch, unless a single chain has more.
    pub(crate) batch: usize,
}

impl<'a> Sweep<'a> {
    pub fn new(store: &'a SnapshotStore, rules: &'a Rules) -> Self {
        Self {
            store,
            rules,
            batch: 50_000,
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
            let decisions = plan(&listing, manifests, self.rules, &is_verified, now);
            (
                collect(objects, &decisions, now).await,
                unlisted_chains(&decisions),
            )
        };
        let mut chains = due.len();
        while !due.is_empty() && summary.failed.is_empty() {
            chains = chains.min(due.len());
            let mut extent = Extent {
                periods: due[..chains].to_vec(),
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
            let decisions = plan(&listing, manifests, self.rules, &is_verified, Timestamp::now());
            summary.delete_due(objects, &decisions).await;
            due.drain(..chains);
        }
        Ok(summary)
    }
}

/// The periods of the chains that are only kept because their deltas aren't listed.
fn unlisted_chains(decisions: &[Decision<'_>]) -> Vec<(Point, Point)> {
    let fulls: Vec<_> = decisions
        .iter()
        .filter(|decision| decision.rule != Rule::Unusable)
        .filter_map(|decision| Some((decision.name?, decision.rule)))
        .filter(|(name, _)| name.kind == SnapshotKind::Full)
        .collect();
    let unlisted = fulls.windows(2).filter(|pair| pair[0].1 == Rule::DeltasUnlisted);
    let periods = unlisted.map(|pair| {
        let (from, next) = (pair[0].0.last_revision, pair[1].0.last_revision);
        (Point::Revision(from), Point::Revision(from.max(next - 1)))
    });
    periods.collect()
}

//! Reads the snapshots that are to stand in for a redundant full snapshot, before that is deleted. Without the check, the deletion would
//! let one damaged object cut off the rest of its day.

use std::{collections::HashMap, sync::Arc};

use etcd_storage::chain::SnapshotKind;
use futures::future::try_join_all;
use parking_lot::Mutex;
use tracing::warn;

use super::{
    decision::{Action, Decision},
    rule::Rule,
};
use crate::{
    error::Result,
    listing::{Listing, StoredSnapshot},
    snapshot_store::SnapshotStore,
};

const MAX_CONCURRENT_READS: usize = 64;

/// Remembers which objects of one store have failed the check, and which of the last chain have passed it. That chain grows by an
/// hour's deltas each hour. Clones share their content.
#[derive(Debug, Clone, Default)]
pub struct ThinningChecks(Arc<Mutex<HashMap<String, bool>>>);

impl ThinningChecks {
    /// Keeps each redundant full snapshot of a [`plan`](super::plan), unless the snapshots that lead to it match their manifests.
    pub async fn confirm(
        &self,
        store: &SnapshotStore,
        listing: &Listing,
        decisions: &mut [Decision<'_>],
    ) -> Result<()> {
        let is_redundant =
            |decision: &Decision<'_>| (decision.rule, decision.action) == (Rule::Redundant, Action::Delete);
        if !decisions.iter().any(is_redundant) {
            return Ok(());
        }
        let usable = listing
            .snapshots
            .iter()
            .filter(|stored| stored.is_usable() && stored.has_manifest());
        let by_key: HashMap<_, _> = usable.map(|stored| (&stored.object.key, stored)).collect();
        let mut chain = Vec::new();
        for decision in decisions {
            let Some(&stored) = by_key.get(&decision.object.key) else {
                continue;
            };
            if is_redundant(decision) {
                if self.are_intact(store, &chain).await? {
                    continue;
                }
                (decision.action, decision.rule) = (Action::Keep, Rule::WithinDeltaRetention);
            }
            // A redundant snapshot that is locked begins no chain: it goes when its lock ends.
            match (stored.name.kind, decision.rule) {
                (SnapshotKind::Delta, _) => chain.push(stored),
                (SnapshotKind::Full, Rule::Redundant) => {}
                (SnapshotKind::Full, _) => chain = vec![stored],
            }
        }
        Ok(())
    }

    async fn are_intact(&self, store: &SnapshotStore, chain: &[&StoredSnapshot]) -> Result<bool> {
        let verdict = |stored: &StoredSnapshot| self.0.lock().get(&stored.object.key).copied();
        if chain.first().is_some_and(|base| verdict(base).is_none()) {
            self.0.lock().retain(|_, is_intact| !*is_intact);
        }
        for group in chain.chunks(MAX_CONCURRENT_READS) {
            let unread = group.iter().filter(|stored| verdict(stored).is_none());
            let checks: Vec<_> = unread.map(|stored| self.check(store, stored)).collect();
            try_join_all(checks).await?;
            if group.iter().any(|stored| verdict(stored) != Some(true)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn check(&self, store: &SnapshotStore, stored: &StoredSnapshot) -> Result<()> {
        let is_intact = match store.check_against_manifest(stored).await {
            Ok(()) => true,
            Err(error) if error.is_retryable() => return Err(error),
            Err(error) => {
                warn!(name = %stored.name, %error, "an older snapshot can't be used, so the next full snapshot stays");
                false
            }
        };
        self.0.lock().insert(stored.object.key.clone(), is_intact);
        Ok(())
    }
}

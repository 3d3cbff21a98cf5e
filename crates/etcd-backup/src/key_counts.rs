//! Finds full snapshots that have lost most of their keys, so that retention doesn't let them replace older backups.
//!
//! etcd can lose keys without a trace in its history, and the next full snapshot is then intact but nearly empty. See
//! docs/design/0019-full-snapshots-that-lost-keys.md. The manifest of each full snapshot is read once, and deltas only
//! where the numbers in the manifests aren't enough.
//!
//! # Invariants
//!
//! - A full snapshot is compared with the last plausible one, not with its direct predecessor. Otherwise the second
//!   snapshot after a loss would look fine, and retention would delete the last chain with the keys.
//! - A snapshot with an unknown number of keys doesn't replace one with a known number, unless a person accepts it.
//!
//! # Example
//!
//! The full snapshot at revision 10 has 1,000 keys, and the one at 20 has 400. That is less than half, so the deltas
//! for 11 to 20 are read. If they delete 300 keys, 700 are expected, and 400 is plausible. If they delete none, the
//! verdict is [`KeyCountVerdict::Lost`], and the next full snapshot is again compared with the one at revision 10.

mod comparison;

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use service::error_chain;
use snapstore::{
    ErrorKind, Listing, Result, SnapshotKind, SnapshotName, SnapshotStore, StoredSnapshot,
    manifest::SnapshotMetadata,
};
use tracing::warn;

pub use self::comparison::{CountedFull, KeyCountVerdict, KeyLoss};
use self::comparison::{KeyChanges, Span, compare};
use crate::{
    delta::net_new_keys,
    snapshot::{ManifestError, checked_metadata},
};

/// Reads the numbers of keys from a store, and caches them between comparisons.
#[derive(Debug, Default)]
pub struct KeyCountReader {
    fulls: HashMap<SnapshotName, SnapshotMetadata>,
    /// The number of keys created minus keys deleted, for a delta and the span of it that was counted.
    deltas: HashMap<(SnapshotName, Span), i64>,
}

impl KeyCountReader {
    /// Returns a verdict for each usable full snapshot of a listing, the oldest first.
    pub async fn compare(
        &mut self,
        store: &Arc<SnapshotStore>,
        mut listing: Listing,
    ) -> Result<Vec<(CountedFull, KeyCountVerdict)>> {
        listing.snapshots.retain(StoredSnapshot::is_usable);
        self.retain_listed(&listing);
        let fulls = self.count_fulls(store, &listing).await?;
        let mut spans = HashMap::new();
        loop {
            match compare(&fulls, |span| spans.get(&span).copied()) {
                Ok(verdicts) => return Ok(fulls.into_iter().zip(verdicts).collect()),
                Err(span) => {
                    let changes = self.key_changes(store, &listing, span).await?;
                    spans.insert(span, changes);
                }
            }
        }
    }

    fn retain_listed(&mut self, listing: &Listing) {
        let listed: HashSet<_> = listing.snapshots.iter().map(|stored| &stored.name).collect();
        self.fulls.retain(|name, _| listed.contains(name));
        self.deltas.retain(|(name, _), _| listed.contains(name));
    }

    async fn count_fulls(
        &mut self,
        store: &Arc<SnapshotStore>,
        listing: &Listing,
    ) -> Result<Vec<CountedFull>> {
        let mut counted = Vec::new();
        let fulls = listing
            .snapshots
            .iter()
            .filter(|stored| stored.name.kind == SnapshotKind::Full);
        for stored in fulls {
            let metadata = self.metadata(store, stored).await?;
            counted.push(CountedFull {
                name: stored.name.clone(),
                keys: metadata.keys,
                is_accepted: metadata.fewer_keys_accepted,
            });
        }
        // Sort by time, not by revision: a restored cluster may have begun at a lower revision.
        counted.sort_by_key(|full| full.name.created_on);
        Ok(counted)
    }

    /// The metadata of a full snapshot. It is empty if there is no manifest, or if the manifest is rejected.
    async fn metadata(
        &mut self,
        store: &Arc<SnapshotStore>,
        stored: &StoredSnapshot,
    ) -> Result<SnapshotMetadata> {
        if let Some(metadata) = self.fulls.get(&stored.name) {
            return Ok(metadata.clone());
        }
        if stored.manifest.is_none() {
            return Ok(SnapshotMetadata::default());
        }
        let metadata = match checked_metadata(store, stored).await {
            Err(ManifestError::Store(error)) if error.is_retryable() => return Err(error),
            read => read.ok().flatten(),
        };
        if let Some(metadata) = &metadata {
            self.fulls.insert(stored.name.clone(), metadata.clone());
        }
        Ok(metadata.unwrap_or_default())
    }

    /// Sums up the deltas within `span`. Where deltas overlap, each revision is counted once.
    async fn key_changes(
        &mut self,
        store: &Arc<SnapshotStore>,
        listing: &Listing,
        span: Span,
    ) -> Result<KeyChanges> {
        let deltas = listing.snapshots.iter().filter(|stored| {
            let name = &stored.name;
            name.kind == SnapshotKind::Delta
                && name.last_revision > span.after
                && name.start_revision <= span.to
        });
        let (mut net, mut end, mut counted) = (0, span.after, span.after);
        for delta in deltas {
            let name = &delta.name;
            // Earlier deltas have covered all revisions of this one.
            if name.last_revision <= counted {
                continue;
            }
            if name.start_revision <= end + 1 {
                end = name.last_revision;
            }
            let part = Span {
                after: counted.max(name.start_revision - 1),
                to: span.to.min(name.last_revision),
            };
            net += self.net_new_keys(store, delta, part).await?;
            counted = name.last_revision;
        }
        Ok(KeyChanges { net, end })
    }

    /// The number of keys that `part` of a delta creates, minus those that it deletes. A damaged delta counts as 0, so
    /// it can't explain a loss.
    async fn net_new_keys(
        &mut self,
        store: &Arc<SnapshotStore>,
        delta: &StoredSnapshot,
        part: Span,
    ) -> Result<i64> {
        let key = (delta.name.clone(), part);
        if let Some(net) = self.deltas.get(&key) {
            return Ok(*net);
        }
        let net = match net_new_keys(store, delta, part.after, part.to).await {
            Ok(net) => net,
            Err(error) if error.kind() == ErrorKind::Corrupt => {
                warn!(name = %delta.name, error = error_chain(&error), "a damaged delta can't explain a loss of keys");
                0
            }
            Err(error) => return Err(error),
        };
        self.deltas.insert(key, net);
        Ok(net)
    }
}

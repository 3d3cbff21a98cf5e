//! Finds full snapshots that have lost most of their keys, and must not replace older backups. It reads the manifest of each
//! full snapshot once, and deltas only where that isn't enough. See docs/design/0019-full-snapshots-that-lost-keys.md.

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

/// Remembers what was read before.
#[derive(Debug, Default)]
pub struct KeyCountReader {
    fulls: HashMap<SnapshotName, SnapshotMetadata>,
    /// Keys created less keys deleted, by delta and the part of it that was counted.
    deltas: HashMap<(SnapshotName, Span), i64>,
}

impl KeyCountReader {
    /// Compares the full snapshots of a listing, the oldest first.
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
        // Not by revision: a restored cluster may have begun at a lower one.
        counted.sort_by_key(|full| full.name.created_on);
        Ok(counted)
    }

    /// Empty if there is no manifest, or if its signature doesn't allow it to be used.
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
            // Another delta has the same revisions.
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

    /// 0 for a damaged delta, which can't explain a loss.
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

//! Finds full snapshots that have lost most of their keys, so that retention doesn't let them replace older backups.
//!
//! etcd can lose keys without a trace in its history, and the next full snapshot is then intact but nearly empty. See
//! docs/design/0019-full-snapshots-that-lost-keys.md. The manifest of each full snapshot is read once, and deltas only
//! where the numbers in the manifests and in the indexes aren't enough.
//!
//! # Invariants
//!
//! - A full snapshot is compared with the last plausible one, not with its direct predecessor. Otherwise the second
//!   snapshot after a loss would look fine, and retention would delete the last chain with the keys.
//! - Keys are only compared within a timeline. Whether a timeline began with a loss is in its record.
//! - A snapshot with an unknown number of keys doesn't replace one with a known number, unless a person accepts it.
//!
//! # Example
//!
//! The full snapshot at revision 10 has 1,000 keys, and the one at 20 has 400. That is less than half, so the deltas
//! for 11 to 20 are read. If they delete 300 keys, 700 are expected, and 400 is plausible. If they delete none, the
//! verdict is [`KeyCountVerdict::Lost`], and the next full snapshot is again compared with the one at revision 10.

mod comparison;
mod timeline_start;

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    mem,
    sync::Arc,
};

use futures::future::join_all;
use jiff::Timestamp;
use process_basics::error_chain;
use snapstore::{
    ErrorKind, Extent, Listing, ManifestIndex, Point, Result, SnapshotKind, SnapshotName, SnapshotStore,
    StoredSnapshot,
    manifest::SnapshotMetadata,
    retention::{Rules, present_snapshots},
};
use tracing::warn;

pub use self::comparison::{CountedFull, KeyCountVerdict, KeyLoss, LastGood, WayBack};
use self::comparison::{KeyChanges, Span, compare};
use crate::{
    delta::{DeltaPart, PARTS_AT_A_TIME, net_new_keys},
    indexes::Indexes,
    snapshot::{MAX_CONCURRENT_REQUESTS, ManifestError, checked_metadata},
};

/// About so many old deltas are listed at a time, of at most so many chains.
const BATCH: usize = 20_000;
const MAX_CHAINS: usize = 50;

/// Reads the numbers of keys from a store, and caches them between comparisons.
#[derive(Debug, Default)]
pub struct KeyCountReader {
    fulls: HashMap<SnapshotName, SnapshotMetadata>,
    /// The number of keys created minus keys deleted, for a delta and the span of it that was counted.
    deltas: HashMap<(SnapshotName, Span), i64>,
    /// The sums of the chains that excerpts leave out. Those get no new deltas, so each is listed once.
    old_chains: HashMap<Span, KeyChanges>,
}

impl KeyCountReader {
    /// Returns a verdict for each usable full snapshot of the present timeline, the oldest first. The arguments are those of
    /// [`snapstore::retention::plan`].
    pub async fn compare(
        &mut self,
        store: &Arc<SnapshotStore>,
        listing: &Listing,
        manifests: &ManifestIndex,
        rules: &Rules,
    ) -> Result<Vec<(CountedFull, KeyCountVerdict)>> {
        self.retain_listed(listing);
        let lost = match &rules.cluster {
            Some(present) => Box::pin(self.loss_at_start(store, listing, manifests, present)).await?,
            None => None,
        };
        let listing = usable(listing, manifests, rules);
        let fulls = self.count_fulls(store, &listing).await?;
        if let Some((expected, last_good)) = lost {
            let with_verdict = |full| {
                let verdict = KeyCountVerdict::after_loss(&full, expected, &last_good);
                (full, verdict)
            };
            return Ok(fulls.into_iter().map(with_verdict).collect());
        }
        let mut spans = HashMap::new();
        let mut old: Option<Listing> = None;
        loop {
            let span = match compare(&fulls, |span| spans.get(&span).copied()) {
                Ok(verdicts) => return Ok(fulls.into_iter().zip(verdicts).collect()),
                Err(span) => span,
            };
            let mut sum = KeyChanges {
                net: 0,
                end: span.after,
            };
            for chain in chains_of(span, &fulls) {
                let changes = if !listing.omitted.may_have_deltas(chain.after, chain.to) {
                    self.key_changes(store, &listing, chain).await?
                } else if let Some(changes) = self.old_chains.get(&chain) {
                    *changes
                } else {
                    if old
                        .as_ref()
                        .is_none_or(|old| old.omitted.may_have_deltas(chain.after, chain.to))
                    {
                        old = Some(list_old(store, &listing, manifests, rules, chain).await?);
                    }
                    self.of_old_chain(store, old.as_ref().unwrap_or(&listing), chain)
                        .await?
                };
                sum.net += changes.net;
                if sum.end >= chain.after {
                    sum.end = sum.end.max(changes.end);
                }
            }
            spans.insert(span, sum);
        }
    }

    fn retain_listed(&mut self, listing: &Listing) {
        let listed: HashSet<_> = listing.snapshots.iter().map(|stored| &stored.name).collect();
        self.fulls.retain(|name, _| listed.contains(name));
        self.deltas.retain(|(name, _), _| listed.contains(name));
        let revisions: HashSet<_> = listed.iter().map(|name| name.last_revision).collect();
        self.old_chains
            .retain(|chain, _| revisions.contains(&chain.after) && revisions.contains(&chain.to));
    }

    async fn of_old_chain(
        &mut self,
        store: &Arc<SnapshotStore>,
        listing: &Listing,
        chain: Span,
    ) -> Result<KeyChanges> {
        let changes = self.key_changes(store, listing, chain).await?;
        self.deltas
            .retain(|(_, part), _| part.to <= chain.after || chain.to <= part.after);
        self.old_chains.insert(chain, changes);
        Ok(changes)
    }

    async fn count_fulls(
        &mut self,
        store: &Arc<SnapshotStore>,
        listing: &Listing,
    ) -> Result<Vec<CountedFull>> {
        let is_full = |stored: &&StoredSnapshot| stored.name.kind == SnapshotKind::Full;
        let fulls: Vec<_> = listing.snapshots.iter().filter(is_full).collect();
        self.read_manifests(store, &fulls).await?;
        let count = |stored: &StoredSnapshot| {
            let metadata = self.fulls.get(&stored.name).cloned().unwrap_or_default();
            CountedFull {
                name: stored.name.clone(),
                timeline: metadata.cluster_id,
                keys: metadata.keys,
                is_accepted: metadata.fewer_keys_accepted,
            }
        };
        let mut counted: Vec<_> = fulls.into_iter().map(count).collect();
        // Without a timeline in the manifests, a restored cluster may have begun at a lower revision.
        if counted.iter().any(|full| full.timeline.is_none()) {
            counted.sort_by_key(|full| full.name.created_on);
        }
        Ok(counted)
    }

    /// Adds the metadata of full snapshots to the cache, unless their manifests are missing or rejected.
    async fn read_manifests(&mut self, store: &Arc<SnapshotStore>, fulls: &[&StoredSnapshot]) -> Result<()> {
        let mut unread = fulls.to_vec();
        unread.retain(|stored| stored.has_manifest() && !self.fulls.contains_key(&stored.name));
        for group in unread.chunks(MAX_CONCURRENT_REQUESTS) {
            let reads: Vec<_> = group
                .iter()
                .map(|stored| checked_metadata(store, stored))
                .collect();
            for (stored, read) in group.iter().zip(join_all(reads).await) {
                match read {
                    Ok(Some(metadata)) => drop(self.fulls.insert(stored.name.clone(), metadata)),
                    Err(ManifestError::Store(error)) if error.is_retryable() => return Err(error),
                    Ok(None) | Err(_) => {}
                }
            }
        }
        Ok(())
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
        let (mut parts, mut end, mut counted) = (Vec::new(), span.after, span.after);
        for delta in deltas {
            let name = &delta.name;
            // Earlier deltas have covered all revisions of this one.
            if name.last_revision <= counted {
                continue;
            }
            if name.start_revision <= end + 1 {
                end = name.last_revision;
            }
            parts.push(DeltaPart {
                delta,
                after: counted.max(name.start_revision - 1),
                to: span.to.min(name.last_revision),
            });
            counted = name.last_revision;
        }
        let is_within = |index: &&StoredSnapshot| {
            index.name.last_revision > span.after && index.name.start_revision <= span.to
        };
        let indexes = listing.indexes.iter().filter(is_within).cloned().collect();
        let net = self.net_new_keys(store, parts, indexes).await?;
        Ok(KeyChanges { net, end })
    }

    /// The number of keys that the parts create, minus those that they delete. A damaged delta counts as 0, so it can't explain
    /// a loss.
    async fn net_new_keys(
        &mut self,
        store: &Arc<SnapshotStore>,
        mut parts: Vec<DeltaPart<'_>>,
        indexes: Vec<StoredSnapshot>,
    ) -> Result<i64> {
        let key = |&DeltaPart { delta, after, to }: &DeltaPart<'_>| (delta.name.clone(), Span { after, to });
        let mut indexes = Indexes::without_events(store, indexes);
        for part in parts.iter().rev().filter(|part| part.is_whole()) {
            if !self.deltas.contains_key(&key(part))
                && let Some(net) = indexes
                    .vouch_for(part.delta)
                    .await
                    .and_then(|stand_in| stand_in.new_keys)
            {
                self.deltas.insert(key(part), net);
            }
        }
        let mut sum = parts.iter().filter_map(|part| self.deltas.get(&key(part))).sum();
        parts.retain(|part| !self.deltas.contains_key(&key(part)));
        for parts in parts.chunks(PARTS_AT_A_TIME) {
            for (part, net) in parts.iter().zip(net_new_keys(store, parts).await) {
                let net = match net {
                    Ok(net) => net,
                    Err(error) if error.kind() == ErrorKind::Corrupt => {
                        warn!(name = %part.delta.name, error = error_chain(&error), "ignoring a damaged delta snapshot in the check for lost keys");
                        0
                    }
                    Err(error) => return Err(error),
                };
                self.deltas.insert(key(part), net);
                sum += net;
            }
        }
        Ok(sum)
    }
}

/// Lists a chain that `newest` leaves out, and as many of the next ones as make a batch, if they are as long as the newest.
async fn list_old(
    store: &SnapshotStore,
    newest: &Listing,
    manifests: &ManifestIndex,
    rules: &Rules,
    chain: Span,
) -> Result<Listing> {
    let (fulls, deltas): (Vec<_>, Vec<_>) = newest
        .snapshots
        .iter()
        .partition(|stored| stored.name.kind == SnapshotKind::Full);
    let later = fulls
        .iter()
        .map(|full| full.name.last_revision)
        .filter(|revision| *revision > chain.to);
    let end = later.take(BATCH / deltas.len().max(BATCH / MAX_CHAINS)).last();
    let extent = Extent {
        periods: vec![(
            Point::Revision(chain.after),
            Point::Revision(end.unwrap_or(chain.to) - 1),
        )],
        is_routine: true,
        ..Extent::default()
    };
    let listing = store.list_excerpt(&extent).await?.with_all_fulls();
    let mut manifests = manifests.clone();
    manifests.refresh(store, &listing).await?;
    Ok(usable(&listing, &manifests, rules))
}

fn usable(listing: &Listing, manifests: &ManifestIndex, rules: &Rules) -> Listing {
    let mut own = present_snapshots(listing, manifests, rules, Timestamp::now());
    own.snapshots.retain(StoredSnapshot::is_usable);
    own.indexes.clone_from(&listing.indexes);
    own
}

/// Cuts a span at each full snapshot, so that the deltas of one chain are in memory at a time.
fn chains_of(span: Span, fulls: &[CountedFull]) -> Vec<Span> {
    let revisions = fulls.iter().map(|full| full.name.last_revision);
    let ends: BTreeSet<_> = revisions
        .filter(|revision| (span.after + 1..=span.to).contains(revision))
        .collect();
    let mut after = span.after;
    let chain = |to| Span {
        after: mem::replace(&mut after, to),
        to,
    };
    ends.into_iter().map(chain).collect()
}

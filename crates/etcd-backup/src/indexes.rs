//! Asks the [indexes](etcd_storage::delta::index) of a store which deltas needn't be read.
//!
//! # Invariants
//!
//! - An index only stands in for deltas that the listing has. One that is missing, damaged or not accepted makes its reader read more
//!   deltas, and changes nothing else.
//! - Gaps are found in the listing, never in an index.

use std::{
    collections::HashMap,
    io::{self, Cursor},
    sync::Arc,
};

use etcd_storage::{
    delta::index::{IndexedDelta, unaffected},
    keys::Selection,
};
use futures::future::join_all;
use process_basics::error_chain;
use snapstore::{SnapshotStore, StoredSnapshot, manifest::Manifest};
use tokio::{sync::Semaphore, task::spawn_blocking};
use tracing::debug;

use crate::snapshot::{MAX_CONCURRENT_REQUESTS, ReadManifest};

/// The most indexes, and their bytes, that are read at a time.
const MAX_BATCH: usize = 32;
const MAX_BATCH_BYTES: u64 = 16 << 20;
/// Each search takes a core and some MiB.
const MAX_SEARCHES: usize = 4;
/// The most snapshots in a [group](Indexes::next_group). A log ends after the group that completes it.
const MAX_GROUP: usize = 1024;

/// What an index says about a delta that changes no selected key.
#[derive(Debug, Clone)]
pub struct StandIn {
    /// That of the index, which names the same timeline and the same encryption key as the delta's own.
    pub manifest: Arc<ReadManifest>,
    /// The keys that the delta creates, less those that it deletes.
    pub(crate) new_keys: Option<i64>,
}

/// Reads indexes as they are needed. That is fastest if the deltas are asked for from the newest to the oldest.
#[derive(Debug)]
pub struct Indexes<'a> {
    store: &'a Arc<SnapshotStore>,
    selection: Selection,
    /// In ascending order of their last revisions.
    unread: Vec<StoredSnapshot>,
    /// Batches begin small, because many logs end after their first changes.
    batch: usize,
    searches: Semaphore,
    /// By the name and the size of the delta.
    unaffected: HashMap<(String, u64), StandIn>,
}

impl<'a> Indexes<'a> {
    /// For a reader that needs no events, and so gets a stand-in for each indexed delta.
    pub fn without_events(store: &'a Arc<SnapshotStore>, listed: Vec<StoredSnapshot>) -> Self {
        Self::new(store, Selection::filtered(&[], |_| false), listed)
    }

    pub(crate) fn new(
        store: &'a Arc<SnapshotStore>,
        selection: Selection,
        mut listed: Vec<StoredSnapshot>,
    ) -> Self {
        let selects_all = matches!(&selection, Selection::Prefix(prefix) if prefix.is_empty());
        listed.retain(|index| !index.excluded && !selects_all);
        listed.sort_by(|one, other| one.name.cmp(&other.name));
        Self {
            store,
            selection,
            unread: listed,
            batch: 1,
            searches: Semaphore::new(MAX_SEARCHES),
            unaffected: HashMap::new(),
        }
    }

    /// Takes the next snapshots, each with its stand-in, until those without one are as many as can be requested at a time.
    pub async fn next_group<'s>(
        &mut self,
        newest_first: impl Iterator<Item = &'s StoredSnapshot>,
    ) -> Vec<(&'s StoredSnapshot, Option<StandIn>)> {
        let (mut group, mut requests) = (Vec::new(), 0);
        for stored in newest_first.take(MAX_GROUP) {
            let stand_in = self.vouch_for(stored).await;
            requests += usize::from(stand_in.is_none());
            group.push((stored, stand_in));
            if requests == MAX_CONCURRENT_REQUESTS {
                break;
            }
        }
        group
    }

    /// `None` unless the delta is known to change no selected key.
    pub(crate) async fn vouch_for(&mut self, delta: &StoredSnapshot) -> Option<StandIn> {
        if !delta.name.is_packed {
            return None;
        }
        let (first, last) = (delta.name.start_revision, delta.name.last_revision);
        loop {
            let reaching = self
                .unread
                .partition_point(|index| index.name.last_revision < last);
            let covers = |index: &StoredSnapshot| index.name.start_revision <= first;
            match self.unread[reaching..].iter().position(covers) {
                Some(offset) => self.read_back_from(reaching + offset).await,
                None => break,
            }
        }
        self.unaffected
            .get(&(delta.name.to_string(), delta.object.size))
            .cloned()
    }

    /// Reads this index, and some older ones, which the reader needs next.
    async fn read_back_from(&mut self, newest: usize) {
        let mut bytes = 0;
        let fits = |index: &&StoredSnapshot| {
            bytes += index.object.size;
            bytes <= MAX_BATCH_BYTES
        };
        let count = self.unread[..=newest]
            .iter()
            .rev()
            .take(self.batch)
            .take_while(fits)
            .count();
        let batch: Vec<_> = self.unread.drain(newest + 1 - count.max(1)..=newest).collect();
        self.batch = (2 * self.batch).min(MAX_BATCH);
        let reads: Vec<_> = batch.iter().map(|index| self.read(index)).collect();
        for (index, read) in batch.iter().zip(join_all(reads).await) {
            match read {
                Ok((manifest, deltas)) => {
                    let manifest = Arc::new(ReadManifest::Unsigned(manifest));
                    for IndexedDelta { name, size, new_keys } in deltas {
                        let manifest = Arc::clone(&manifest);
                        self.unaffected
                            .insert((name, size), StandIn { manifest, new_keys });
                    }
                }
                Err(error) => debug!(
                    key = index.object.key,
                    error = error_chain(&error),
                    "ignoring an index"
                ),
            }
        }
    }

    async fn read(&self, index: &StoredSnapshot) -> io::Result<(Manifest, Vec<IndexedDelta>)> {
        let (manifest, stored) = self.store.read_index(index).await?;
        let (decoder, selection) = (
            self.store.decoder(&index.name, Some(&manifest)),
            self.selection.clone(),
        );
        let search = move || {
            let content = decoder.open(Cursor::new(stored))?;
            unaffected(content, |key| selection.contains(key)).map_err(io::Error::other)
        };
        let _permit = self.searches.acquire().await;
        Ok((manifest, spawn_blocking(search).await??))
    }
}

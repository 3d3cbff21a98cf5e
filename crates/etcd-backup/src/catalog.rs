//! What a store has, and what can be restored from it.
//!
//! A [`Catalog`] starts with the names that the store lists. It learns which snapshots can't be used, chooses
//! those that a restore needs ([`RestorePlan`]), and hands them to the storage engine, which downloads them
//! as it reads them.

mod clusters;
mod damage;
mod manifests;
mod plan;
#[cfg(test)]
mod tests;

use std::sync::{Arc, atomic::AtomicU64};

use etcd_storage::{
    assemble,
    chain::{ChainPlan, SnapshotRef},
    object::Chain,
};
use jiff::Timestamp;
use snapstore::{
    Layout, Listing, SnapshotKind, SnapshotStore, StoredSnapshot, UnknownObject, manifest::Manifest,
};
use tokio::runtime::Handle;

pub(crate) use self::clusters::list_latest_cluster;
pub use self::{
    damage::{Damage, DamageCause, Fallback, RevisionRange, UnusableSnapshot, is_damage},
    manifests::FindError,
    plan::{PlanError, RestorePlan, RestorePoint},
};
use crate::snapshot::object;

/// The snapshots of a store, and what is wrong with them.
#[derive(Debug)]
pub struct Catalog(Vec<Entry>);

#[derive(Debug)]
struct Entry {
    name: String,
    stored: StoredSnapshot,
    /// The snapshot as the planner of the storage engine sees it.
    link: SnapshotRef,
    /// Why the snapshot can't be used.
    unusable: Option<String>,
    /// Whether the manifest was checked, and accepted.
    is_checked: bool,
    manifest: Option<Manifest>,
    /// Whether the snapshot belongs to another cluster than the one to restore.
    is_other_cluster: bool,
}

impl Catalog {
    /// Takes what a store lists, except snapshots that are marked as excluded.
    pub fn new(listing: Listing) -> Self {
        let parsed = listing.snapshots.into_iter().filter(|stored| !stored.excluded);
        let parsed = parsed.map(|stored| {
            let size = stored.object.size;
            let too_small = format!("{size} bytes are too few to hold data and its SHA-256");
            let unusable = (!stored.is_usable()).then_some(too_small);
            (stored.name.to_string(), stored, unusable)
        });
        let unreadable = listing.unknown.into_iter().filter_map(with_unknown_compression);
        let entry =
            |(index, (name, stored, unusable)): (usize, (String, StoredSnapshot, Option<String>))| Entry {
                link: stored.name.to_ref(index),
                name,
                stored,
                unusable,
                is_checked: false,
                manifest: None,
                is_other_cluster: false,
            };
        Self(parsed.chain(unreadable).enumerate().map(entry).collect())
    }

    /// The highest revision that a snapshot has by its name, damaged ones included; 0 if there is none.
    pub fn last_revision(&self) -> i64 {
        let own = self.0.iter().filter(|entry| !entry.is_other_cluster);
        own.map(|entry| entry.link.last).max().unwrap_or(0)
    }

    /// The latest time in the name of a full snapshot at `revision`. Another one needs a later time: with the same it
    /// can't be stored, and with an earlier one a restore doesn't choose it.
    pub fn newest_full_time(&self, revision: i64) -> Option<Timestamp> {
        let names = self.0.iter().map(|entry| &entry.stored.name);
        let fulls = names.filter(|name| name.kind == SnapshotKind::Full && name.last_revision == revision);
        fulls.map(|name| name.created_on).max()
    }

    /// Marks a snapshot as damaged, so that later plans do without it. Returns false if it was marked before,
    /// or if there is no snapshot of this name.
    pub fn mark_damaged(&mut self, name: &str, reason: &str) -> bool {
        let is_usable = |entry: &&mut Entry| entry.name == name && entry.unusable.is_none();
        let entry = self.0.iter_mut().find(is_usable);
        entry
            .map(|entry| entry.unusable = Some(reason.to_owned()))
            .is_some()
    }

    /// Marks the snapshot that the storage engine found damaged. Returns false if the error has another
    /// cause.
    pub fn mark_damaged_by(&mut self, error: &assemble::Error) -> bool {
        match error.object() {
            Some(object) if is_damage(error) => self.mark_damaged(object, &damage::reason(error)),
            _ => false,
        }
    }

    /// The snapshots of a chain, the full one first.
    pub fn snapshots<'a>(&'a self, chain: &'a ChainPlan) -> impl Iterator<Item = &'a StoredSnapshot> + 'a {
        let links = std::iter::once(&chain.base).chain(&chain.deltas);
        links.map(|link| &self.0[link.index].stored)
    }

    /// The objects of a chain for the storage engine, which must run on a thread outside the runtime.
    pub fn open(&self, store: &Arc<SnapshotStore>, chain: &ChainPlan, runtime: &Handle) -> RemoteChain {
        let downloaded = Arc::default();
        let open = |link: &SnapshotRef| {
            let stored = &self.0[link.index].stored;
            let manifest = self.manifest(link).cloned();
            object(store, stored, manifest, runtime, &downloaded)
        };
        let objects = Chain {
            base: open(&chain.base),
            deltas: chain.deltas.iter().map(open).collect(),
        };
        RemoteChain {
            objects,
            size: self.snapshots(chain).map(|stored| stored.object.size).sum(),
            downloaded,
        }
    }
}

/// A chain that is downloaded while it is read.
#[derive(Debug)]
pub struct RemoteChain {
    pub objects: Chain,
    /// Bytes downloaded so far.
    pub downloaded: Arc<AtomicU64>,
    /// Bytes of all objects in the store.
    pub size: u64,
}

/// The entry of a snapshot whose suffix names an unknown compression. It can't be read, but a chain that
/// needs it has a gap without it.
fn with_unknown_compression(unparsable: UnknownObject) -> Option<(String, StoredSnapshot, Option<String>)> {
    let full_name = unparsable.object.key.rsplit('/').next()?.to_owned();
    let stored = StoredSnapshot {
        name: unparsable.snapshot_name()?,
        layout: Layout::V2,
        object: unparsable.object,
        excluded: false,
        manifest: None,
    };
    Some((full_name, stored, Some(unparsable.reason.to_string())))
}

//! Decides which snapshots of a store lead to a requested state.
//!
//! There are two steps. [`Catalog::select`] chooses the timeline that has the state, and
//! [`Catalog::checked_chain`] then chooses a full snapshot and deltas from that timeline.
//!
//! The catalog does no I/O. A method that needs manifests which haven't been read returns [`UnreadManifests`]. The
//! caller reads them, adds them with [`Catalog::add_manifest`], and calls the method again.
//!
//! # Invariants
//!
//! - A chain never mixes snapshots whose accepted manifests name different clusters. The same revision means different
//!   writes in each of them.
//! - A damaged snapshot stays in the catalog, marked as unusable. Its name shows which revisions existed, and without
//!   it a restore would silently end earlier.
//! - No revision is given up unless the caller allows a fallback, and a requested revision is never replaced by
//!   another.
//! - Without a fallback, a time is refused if the deltas around it are missing, and a later snapshot shows that there
//!   may have been writes. The last snapshot before that time might not have the state that was asked for.
//!
//! # Example
//!
//! The store has a full snapshot at revision 8, deltas for 9 to 14 and 15 to 20, a full snapshot at 20, and a delta for
//! 21 to 26. The newest state comes from the full snapshot at 20 and the last delta. If that full snapshot is damaged,
//! the one at 8 and all three deltas give the same state, and are used instead. If the delta for 15 to 20 is missing
//! too, the result is [`ChainError::Damaged`]. Only with a fallback is there a chain: it ends at 14, and reports
//! revisions 15 to 26 as lost.

mod chain;
mod damage;
mod manifests;
mod passed_over;
#[cfg(test)]
pub(crate) mod tests;
mod timelines;

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use etcd_storage::chain::SnapshotRef;
use jiff::Timestamp;
use snapstore::{
    Layout, Listing, SnapshotKind, SnapshotName, StoredSnapshot, UnknownObject,
    manifest::SnapshotMetadata,
    timeline::{StoredRecord, Undecided},
};

pub(crate) use self::chain::ChosenChain;
pub use user_input::time_flags::RestorePoint;

pub(crate) use self::chain::in_store;
pub use self::{
    chain::ChainError,
    damage::{Damage, DamageCause, Fallback, RevisionRange, UnusableSnapshot, is_damage},
    passed_over::PassedOver,
};
use crate::snapshot::ReadManifest;

/// The snapshots of a store, and what is wrong with them.
#[derive(Debug)]
pub struct Catalog {
    entries: Vec<Entry>,
    /// Keys of the objects that aren't named like snapshots.
    unknown: Vec<String>,
    newest_excluded: Option<SnapshotName>,
    /// A new snapshot whose manifest may still be uploading. It isn't among `entries`.
    awaiting_manifest: Option<SnapshotName>,
    /// The delta snapshots of which only the manifest is there.
    missing_deltas: Vec<SnapshotName>,
    records: Vec<StoredRecord>,
    /// When a copy into the store began that hasn't ended.
    unfinished_copy: Option<Timestamp>,
    /// The outcome of [`Catalog::select`], once it has completed.
    selection: Option<Result<(), Undecided>>,
    /// The full snapshot that a task's `consent` names. If set, no chain may begin with another one.
    pinned_full: Option<String>,
}

/// The indices of the snapshots whose manifests the caller has to read before it tries again.
#[derive(Debug)]
pub(crate) struct UnreadManifests(pub(crate) Vec<usize>);

/// A snapshot, and what is known about it so far.
#[derive(Debug)]
struct Entry {
    name: String,
    stored: StoredSnapshot,
    /// The snapshot as [`etcd_storage::chain::plan`] takes it. Its `index` is that of this entry.
    link: SnapshotRef,
    /// Why the snapshot can't be used.
    unusable: Option<String>,
    /// Whether `link` and `unusable` reflect the manifest. That happens when the snapshot is first chosen for a chain.
    is_checked: bool,
    /// `None` until the manifest has been read.
    manifest: Option<ReadManifest>,
    /// Whether the snapshot belongs to another cluster than the one to restore.
    is_other_cluster: bool,
}

/// The part of an [`Entry`] that the listing tells.
struct ListedSnapshot {
    name: String,
    stored: StoredSnapshot,
    unusable: Option<String>,
}

impl Catalog {
    /// Takes what a store lists, except snapshots that are marked as excluded.
    pub fn new(listing: Listing) -> Self {
        let excluded = listing.snapshots.iter().rfind(|stored| stored.excluded);
        let newest_excluded = excluded.map(|stored| stored.name.clone());
        let unnamed = listing
            .unknown
            .iter()
            .filter(|unknown| unknown.snapshot_name().is_none());
        let unknown = unnamed.map(|unknown| unknown.object.key.clone()).collect();
        let parsed = listing.snapshots.into_iter().filter(|stored| !stored.excluded);
        let parsed = parsed.map(|stored| {
            let size = stored.object.size;
            let too_small =
                format!("it is too short to hold data and a SHA-256 checksum (size in bytes: {size})");
            ListedSnapshot {
                name: stored.name.to_string(),
                unusable: (!stored.is_usable()).then_some(too_small),
                stored,
            }
        });
        let unreadable = listing.unknown.into_iter().filter_map(with_unknown_compression);
        let entry = |(index, listed): (usize, ListedSnapshot)| Entry {
            link: listed.stored.name.to_ref(index),
            name: listed.name,
            stored: listed.stored,
            unusable: listed.unusable,
            is_checked: false,
            manifest: None,
            is_other_cluster: false,
        };
        Self {
            entries: parsed.chain(unreadable).enumerate().map(entry).collect(),
            unknown,
            newest_excluded,
            awaiting_manifest: listing
                .awaiting_manifest
                .first()
                .map(|stored| stored.name.clone()),
            missing_deltas: (listing.orphaned_manifests.into_iter())
                .map(|orphan| orphan.snapshot)
                .filter(|name| name.kind != SnapshotKind::Full)
                .collect(),
            records: listing.records,
            unfinished_copy: listing.unfinished_copies.iter().map(|mark| mark.began).max(),
            selection: None,
            pinned_full: None,
        }
    }

    /// The snapshots that [`Catalog::select`] has left out.
    pub(crate) fn of_other_clusters(&self) -> BTreeSet<&SnapshotName> {
        let others = self.entries.iter().filter(|entry| entry.is_other_cluster);
        others.map(|entry| &entry.stored.name).collect()
    }

    /// The highest revision in the name of any snapshot of the selected cluster, damaged ones included; 0 if there is
    /// none.
    pub fn last_revision(&self) -> i64 {
        self.own().map(|entry| entry.link.last).max().unwrap_or(0)
    }

    pub(crate) fn awaiting_manifest(&self) -> Option<&SnapshotName> {
        self.awaiting_manifest.as_ref()
    }

    pub(crate) fn unfinished_copy(&self) -> Option<Timestamp> {
        self.unfinished_copy
    }

    /// Marks a snapshot as damaged, so that later plans do without it. Returns false if it was marked before,
    /// or if there is no snapshot of this name.
    pub(crate) fn mark_damaged(&mut self, name: &str, reason: &str) -> bool {
        let is_usable = |entry: &&mut Entry| entry.name == name && entry.unusable.is_none();
        let entry = self.entries.iter_mut().find(is_usable);
        entry
            .map(|entry| entry.unusable = Some(reason.to_owned()))
            .is_some()
    }

    pub(crate) fn stored(&self, index: usize) -> &StoredSnapshot {
        &self.entries[index].stored
    }

    pub(crate) fn manifest(&self, index: usize) -> Option<&ReadManifest> {
        self.entries[index].manifest.as_ref()
    }

    /// The manifests that were read, by the keys of their snapshots.
    pub(crate) fn into_manifests(self) -> HashMap<String, Arc<ReadManifest>> {
        let read = |entry: Entry| Some((entry.stored.object.key, Arc::new(entry.manifest?)));
        self.entries.into_iter().filter_map(read).collect()
    }

    pub(crate) fn add_manifest(&mut self, index: usize, manifest: ReadManifest) {
        self.entries[index].manifest = Some(manifest);
    }

    fn metadata(&self, index: usize) -> Option<&SnapshotMetadata> {
        self.manifest(index)?.claimed()
    }

    /// The accepted manifests of the selected timeline, as far as they were read.
    pub(crate) fn own_metadata(&self) -> impl Iterator<Item = &SnapshotMetadata> {
        self.own()
            .filter_map(|entry| Some(&entry.manifest.as_ref()?.accepted()?.metadata))
    }

    /// The entries that aren't known to belong to another cluster.
    fn own(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(|entry| !entry.is_other_cluster)
    }

    fn require_read(&self, indices: impl IntoIterator<Item = usize>) -> Result<(), UnreadManifests> {
        let unread: Vec<_> = indices
            .into_iter()
            .filter(|index| self.manifest(*index).is_none())
            .collect();
        if unread.is_empty() {
            Ok(())
        } else {
            Err(UnreadManifests(unread))
        }
    }
}

/// Turns an object that is named like a snapshot, but has an unknown compression suffix, into an unusable snapshot. It
/// can't be read, but a restore must not ignore that its revisions exist.
fn with_unknown_compression(unparsable: UnknownObject) -> Option<ListedSnapshot> {
    let full_name = unparsable.object.key.rsplit('/').next()?.to_owned();
    let stored = StoredSnapshot {
        name: unparsable.snapshot_name()?,
        layout: Layout::V2,
        object: unparsable.object,
        excluded: false,
        manifest: None,
    };
    Some(ListedSnapshot {
        name: full_name,
        stored,
        unusable: Some(unparsable.reason.to_string()),
    })
}

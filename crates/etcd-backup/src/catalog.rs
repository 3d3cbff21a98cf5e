//! What a store has, and which of its snapshots lead to a state. Pure: whatever needs a manifest that hasn't been read
//! returns [`Unread`], and is called again with it.

mod chain;
mod clusters;
mod damage;
mod manifests;
mod passed_over;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeSet;

use etcd_storage::chain::SnapshotRef;
use snapstore::{
    Layout, Listing, SnapshotKind, SnapshotName, StoredSnapshot, UnknownObject, lineage::Origin,
    manifest::SnapshotMetadata,
};

pub(crate) use self::chain::ChosenChain;
use self::clusters::{Described, Standing, Wanted};
pub use self::{
    chain::{ChainError, MIN_REVISION_BUMP, RestorePoint},
    damage::{Damage, DamageCause, Fallback, RevisionRange, UnusableSnapshot, is_damage},
    passed_over::PassedOver,
};
use crate::snapshot::ReadManifest;

/// The snapshots of a store, and what is wrong with them.
#[derive(Debug)]
pub(crate) struct Catalog {
    entries: Vec<Entry>,
    /// Keys of the objects that aren't named like snapshots.
    unknown: Vec<String>,
    newest_excluded: Option<SnapshotName>,
    awaiting_manifest: Option<SnapshotName>,
    is_selected: bool,
    /// The only full snapshot that a chain may begin with.
    pinned_full: Option<String>,
}

/// The indices of the snapshots whose manifests are needed.
#[derive(Debug)]
pub(crate) struct Unread(pub(crate) Vec<usize>);

#[derive(Debug)]
struct Entry {
    name: String,
    stored: StoredSnapshot,
    /// The snapshot as the planner of the storage engine sees it.
    link: SnapshotRef,
    /// Why the snapshot can't be used.
    unusable: Option<String>,
    /// Whether a chain has had the snapshot, so that `link` and `unusable` heed its manifest.
    is_checked: bool,
    /// `None` until it is read.
    manifest: Option<ReadManifest>,
    /// Whether the snapshot belongs to another cluster than the one to restore.
    is_other_cluster: bool,
}

impl Catalog {
    /// Takes what a store lists, except snapshots that are marked as excluded.
    pub(crate) fn new(listing: Listing) -> Self {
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
        Self {
            entries: parsed.chain(unreadable).enumerate().map(entry).collect(),
            unknown,
            newest_excluded,
            awaiting_manifest: listing
                .awaiting_manifest
                .first()
                .map(|stored| stored.name.clone()),
            is_selected: false,
            pinned_full: None,
        }
    }

    /// Keeps the snapshots of the cluster that the Etcd had at `point`, or that `pinned_full` is of. The first choice stays.
    pub(crate) fn select(
        &mut self,
        point: &RestorePoint,
        etcd_uid: Option<&str>,
        running: Option<&str>,
        pinned_full: Option<&str>,
    ) -> Result<(), Unread> {
        if self.is_selected {
            return Ok(());
        }
        self.pinned_full = pinned_full.map(str::to_owned);
        let pinned = self.pinned_full.clone().map(RestorePoint::Snapshot);
        let wanted = Wanted {
            etcd_uid: etcd_uid.unwrap_or_default(),
            running,
            point: pinned.as_ref().unwrap_or(point),
        };
        let (mut needed, deltas): (Vec<_>, Vec<_>) =
            (0..self.entries.len()).partition(|index| self.stored(*index).name.kind == SnapshotKind::Full);
        let is_needed = wanted.needed_deltas(&self.described(&needed)?);
        needed.extend(
            deltas
                .into_iter()
                .filter(|index| is_needed(&self.stored(*index).name)),
        );
        let standings = wanted.standings(&self.described(&needed)?);
        for (index, standing) in needed.into_iter().zip(standings) {
            let entry = &mut self.entries[index];
            match standing {
                Standing::Candidate => {}
                Standing::OfOtherCluster => entry.is_other_cluster = true,
                Standing::Unusable(reason) => {
                    entry.unusable.get_or_insert(reason);
                }
            }
        }
        self.is_selected = true;
        Ok(())
    }

    /// The clusters that the manifests name, as far as they were read.
    pub(crate) fn origins(&self) -> Vec<Origin> {
        clusters::origins(&self.entries.iter().map(Entry::described).collect::<Vec<_>>())
    }

    /// The snapshots that [`Catalog::select`] has left out.
    pub(crate) fn of_other_clusters(&self) -> BTreeSet<&SnapshotName> {
        let others = self.entries.iter().filter(|entry| entry.is_other_cluster);
        others.map(|entry| &entry.stored.name).collect()
    }

    /// The highest revision that a snapshot has by its name, damaged ones included; 0 if there is none.
    pub(crate) fn last_revision(&self) -> i64 {
        self.own().map(|entry| entry.link.last).max().unwrap_or(0)
    }

    pub(crate) fn awaiting_manifest(&self) -> Option<&SnapshotName> {
        self.awaiting_manifest.as_ref()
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

    pub(crate) fn add_manifest(&mut self, index: usize, manifest: ReadManifest) {
        self.entries[index].manifest = Some(manifest);
    }

    fn metadata(&self, index: usize) -> Option<&SnapshotMetadata> {
        self.manifest(index)?.claimed()
    }

    fn own(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(|entry| !entry.is_other_cluster)
    }

    fn require_read(&self, indices: impl IntoIterator<Item = usize>) -> Result<(), Unread> {
        let unread: Vec<_> = indices
            .into_iter()
            .filter(|index| self.manifest(*index).is_none())
            .collect();
        if unread.is_empty() {
            Ok(())
        } else {
            Err(Unread(unread))
        }
    }

    fn described(&self, indices: &[usize]) -> Result<Vec<Described<'_>>, Unread> {
        self.require_read(indices.iter().copied())?;
        Ok(indices
            .iter()
            .map(|index| self.entries[*index].described())
            .collect())
    }
}

impl Entry {
    fn described(&self) -> Described<'_> {
        Described {
            name: &self.stored.name,
            metadata: self.manifest.as_ref().and_then(ReadManifest::claimed),
            is_rejected: self.stored.manifest.is_some()
                && matches!(self.manifest, Some(ReadManifest::Rejected { .. })),
        }
    }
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

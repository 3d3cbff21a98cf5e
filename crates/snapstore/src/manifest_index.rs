//! Answers which cluster has stored a snapshot, and reads each manifest only once. Retention, copies and the backup
//! owner share this index. A restore doesn't: it verifies each manifest afresh, with the keys of that moment.
//!
//! # Invariants
//!
//! - A snapshot that wasn't looked up is unknown, not *unattributed*. Only the second means that no manifest names
//!   its cluster.
//! - Each entry records how far it can be trusted, and a merge never replaces it by a less trusted one.
//! - After [`ManifestIndex::refresh`], no entry is a mere assumption. Retention deletes only by what it has read.
//!
//! # Example
//!
//! The backup owner of cluster `a` stores a full snapshot and 100 deltas, and enters them with
//! [`ManifestIndex::assume`], which costs no request. Retention refreshes a copy of the index, and so reads the full
//! snapshot's manifest. Only if a full snapshot of another cluster appears does it read those of the deltas too.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use etcd_storage::{auth::AuthState, chain::SnapshotKind};
use futures::future::try_join_all;
use jiff::Timestamp;

use crate::{
    Point,
    error::Result,
    listing::{Listing, MANIFEST_TIMEOUT, StoredSnapshot},
    manifest::{Attestation, Manifest, SnapshotMetadata},
    name::SnapshotName,
    snapshot_store::SnapshotStore,
    timeline::{self, Timeline, Undecided, Wanted},
};

const MAX_CONCURRENT_READS: usize = 16;

/// What the manifests of one store say about their snapshots. Clones share the entries' memory.
#[derive(Debug, Clone, Default)]
pub struct ManifestIndex {
    entries: BTreeMap<SnapshotName, Arc<Entry>>,
}

/// The indexed part of [`SnapshotMetadata`]. It is kept small, because a day can have thousands of deltas.
#[derive(Debug, Default)]
pub(crate) struct Entry {
    pub(crate) trust: Trust,
    /// `None` if the snapshot is unattributed.
    timeline: Option<Timeline>,
    pub(crate) scheduled: Option<bool>,
    pub(crate) keys: Option<i64>,
    pub(crate) fewer_keys_accepted: bool,
    pub(crate) is_compacted: bool,
    pub(crate) stored_auth: Option<AuthState>,
    /// The public key with which a full snapshot is encrypted.
    pub(crate) recipient: Option<String>,
}

/// The evidence for an entry, from the weakest to the strongest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Trust {
    #[default]
    NoManifest,
    /// The manifest wasn't read, because the snapshot is in the caller's own chain.
    Assumed,
    /// The manifest has no valid signature, so anybody who can write to the store may have made it.
    Unsigned,
    Signed,
}

impl ManifestIndex {
    /// Brings the index up to date with a listing of `store`, as retention needs it. The manifests of most deltas are
    /// skipped if all full snapshots name the same cluster.
    pub async fn refresh(&mut self, store: &SnapshotStore, listing: &Listing) -> Result<()> {
        self.retain_listed(listing);
        self.entries.retain(|_, entry| entry.trust >= Trust::Unsigned);
        let (fulls, mut deltas): (Vec<_>, Vec<_>) = listing
            .snapshots
            .iter()
            .filter(|stored| stored.has_manifest())
            .partition(|stored| stored.name.kind == SnapshotKind::Full);
        self.look_up(store, fulls).await?;
        if self.only_cluster(listing).is_some() {
            // A bucket's rule may have left the last deltas of an earlier timeline.
            let records = self.timelines(listing).into_iter().filter_map(|only| only.record);
            let earlier_end = records
                .filter_map(|record| record.earlier.values().copied().max())
                .max();
            // A snapshot without a manifest is judged by where the timeline ends.
            let has_leftover = listing.snapshots.iter().any(|stored| !stored.has_manifest());
            let last = deltas.last().copied().filter(|_| has_leftover);
            deltas.retain(|delta| Some(delta.name.last_revision) <= earlier_end || Some(*delta) == last);
        }
        self.look_up(store, deltas).await
    }

    /// Reads the manifests of those `snapshots` that have no entry yet. After an error, the entries that were added stay.
    ///
    /// A young snapshot without a manifest gets no entry, because its manifest may still be uploading.
    pub async fn look_up(
        &mut self,
        store: &SnapshotStore,
        mut snapshots: Vec<&StoredSnapshot>,
    ) -> Result<()> {
        let now = Timestamp::now();
        snapshots.retain(|stored| self.needs_look_up(stored, now));
        for batch in snapshots.chunks(MAX_CONCURRENT_READS) {
            let reads: Vec<_> = batch.iter().map(|stored| Entry::read(store, stored)).collect();
            let entries = try_join_all(reads).await?;
            for (stored, entry) in batch.iter().zip(entries) {
                self.entries.insert(stored.name.clone(), Arc::new(entry));
            }
        }
        Ok(())
    }

    /// Whether [`Self::look_up`] would add an entry for this snapshot.
    pub fn needs_look_up(&self, stored: &StoredSnapshot, now: Timestamp) -> bool {
        let awaits_manifest =
            !stored.has_manifest() && now.duration_since(stored.stored_at()) < MANIFEST_TIMEOUT;
        !awaits_manifest && !self.entries.contains_key(&stored.name)
    }

    /// Adds a manifest that the caller has read. It counts as unsigned.
    pub fn insert(&mut self, name: SnapshotName, metadata: &SnapshotMetadata) {
        let entry = Entry::new(&name, metadata, Trust::Unsigned);
        self.entries.insert(name, Arc::new(entry));
    }

    /// Attributes a snapshot to a timeline without reading its manifest, unless it was looked up before.
    pub fn assume(&mut self, name: &SnapshotName, timeline: &Timeline) {
        self.entries.entry(name.clone()).or_insert_with(|| {
            Arc::new(Entry {
                trust: Trust::Assumed,
                timeline: Some(Timeline {
                    until: name.created_on,
                    newest: Some(name.clone()),
                    // The listing says which record the store has.
                    record: None,
                    ..timeline.clone()
                }),
                ..Entry::default()
            })
        });
    }

    /// Adds what another index of the same store knows, or knows better.
    pub fn merge(&mut self, other: &Self) {
        for (name, entry) in &other.entries {
            if self.entries.get(name).is_none_or(|own| own.trust < entry.trust) {
                self.entries.insert(name.clone(), Arc::clone(entry));
            }
        }
    }

    /// Forgets the snapshots that were deleted, and the deltas that an excerpt leaves out.
    pub fn retain_listed(&mut self, listing: &Listing) {
        let listed = listing.snapshots.iter().chain(&listing.omitted.fulls);
        let listed: HashSet<_> = listed.map(|stored| &stored.name).collect();
        self.entries.retain(|name, _| listed.contains(name));
    }

    /// The timeline of a snapshot, at any trust. `None` if it wasn't looked up, or is unattributed.
    pub fn timeline_of(&self, name: &SnapshotName) -> Option<&Timeline> {
        self.entries.get(name)?.timeline.as_ref()
    }

    /// The cluster ID in [`Self::timeline_of`].
    pub fn cluster_of(&self, name: &SnapshotName) -> Option<&str> {
        Some(&self.timeline_of(name)?.id)
    }

    /// Whether the snapshot was looked up, and no manifest names its cluster, as with those of etcd-backup-restore.
    pub fn is_unattributed(&self, name: &SnapshotName) -> bool {
        self.entries
            .get(name)
            .is_some_and(|entry| entry.timeline.is_none())
    }

    /// Whether the snapshot's manifest had a valid signature when it was read.
    pub fn is_signed(&self, name: &SnapshotName) -> bool {
        self.entries
            .get(name)
            .is_some_and(|entry| entry.trust == Trust::Signed)
    }

    /// The ID of the timeline that was picked, or else of the newest one of the Etcd with this UID, or of the store.
    pub fn newest_timeline(
        &self,
        listing: &Listing,
        picked: Option<&str>,
        etcd_uid: Option<&str>,
    ) -> std::result::Result<Option<String>, Undecided> {
        let mut timelines = self.timelines(listing);
        timelines.retain(|timeline| etcd_uid.is_none_or(|uid| timeline.was_run_by(uid)));
        let wanted = Wanted {
            id: picked,
            etcd_uid,
            ..Wanted::default()
        };
        let choice = timeline::choose(&timelines, wanted, &Point::Newest)?;
        Ok(choice.map(|choice| choice.timeline.id.clone()))
    }

    pub(crate) fn get(&self, stored: &StoredSnapshot) -> Option<&Entry> {
        self.entries.get(&stored.name).map(Arc::as_ref)
    }

    /// The timelines of a listing. If a timeline has signed manifests, its unsigned ones are ignored: a forged lineage
    /// could make retention delete the snapshots of another.
    pub fn timelines(&self, listing: &Listing) -> Vec<Timeline> {
        Timeline::gather(&listing.records, self.timelines_of_snapshots(listing))
    }

    /// What the manifest of each listed snapshot says about its timeline, and how far that can be trusted.
    pub(crate) fn timelines_of_snapshots(
        &self,
        listing: &Listing,
    ) -> impl Iterator<Item = (Timeline, Trust)> {
        let entries = listing.snapshots.iter().filter_map(|stored| self.get(stored));
        entries.filter_map(|entry| Some((entry.timeline.clone()?, entry.trust)))
    }

    /// The cluster that all full snapshots and records name, if there is one.
    pub(crate) fn only_cluster(&self, listing: &Listing) -> Option<&str> {
        let fulls = listing
            .snapshots
            .iter()
            .filter(|stored| stored.name.kind == SnapshotKind::Full);
        let mut named = fulls.map(|full| self.cluster_of(&full.name));
        let first = named.next()??;
        let is_only = named.all(|cluster| cluster == Some(first))
            && listing.records.iter().all(|stored| stored.timeline == first);
        is_only.then_some(first)
    }
}

impl Entry {
    fn new(name: &SnapshotName, metadata: &SnapshotMetadata, trust: Trust) -> Self {
        let encryption = metadata
            .encryption
            .as_ref()
            .filter(|_| name.kind == SnapshotKind::Full);
        Self {
            trust,
            timeline: Timeline::of_snapshot(name, metadata),
            scheduled: metadata.scheduled,
            keys: metadata.keys,
            fewer_keys_accepted: metadata.fewer_keys_accepted,
            is_compacted: metadata.state_time.is_some(),
            stored_auth: metadata.stored_auth(),
            recipient: encryption.map(|key| key.recipient.clone()),
        }
    }

    async fn read(store: &SnapshotStore, stored: &StoredSnapshot) -> Result<Self> {
        let name = &stored.name;
        let Some(envelope) = store.envelope(stored).await? else {
            return Ok(Self::default());
        };
        if let Ok(Attestation::Signed(manifest)) = store.verify_manifest(Some(&envelope), name) {
            return Ok(Self::new(name, &manifest.metadata, Trust::Signed));
        }
        let claimed = Manifest::unverified(&envelope, name).map(|manifest| manifest.metadata);
        Ok(Self::new(name, &claimed.unwrap_or_default(), Trust::Unsigned))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Body, Provider, StoreConfig, manifest::Signing};

    fn timeline(cluster: &str) -> Timeline {
        Timeline {
            id: cluster.to_owned(),
            ..Timeline::default()
        }
    }

    #[tokio::test]
    async fn a_manifest_overrides_an_assumption() {
        let folder = tempfile::tempdir().unwrap();
        let config = StoreConfig::new(Provider::Local, folder.path().to_str().unwrap(), "");
        let store = config.open(&Signing::default()).unwrap();
        let name: SnapshotName = "Full-00000000-00000007-1700000000".parse().unwrap();
        let body = Body::from_bytes(vec![0; 64]).with_metadata(|| SnapshotMetadata {
            cluster_id: Some("b".to_owned()),
            ..SnapshotMetadata::default()
        });
        store.put(&name, body).await.unwrap();
        let listing = store.list().await.unwrap();

        let mut assumed = ManifestIndex::default();
        assert!(!assumed.is_unattributed(&name));
        assumed.assume(&name, &timeline("a"));
        assumed
            .look_up(&store, listing.snapshots.iter().collect())
            .await
            .unwrap();
        assert_eq!(assumed.cluster_of(&name), Some("a"));

        let mut read = assumed.clone();
        read.refresh(&store, &listing).await.unwrap();
        read.merge(&assumed);
        assert_eq!(read.cluster_of(&name), Some("b"));
        assumed.merge(&read);
        assert_eq!(assumed.cluster_of(&name), Some("b"));
    }
}

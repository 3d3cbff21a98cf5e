//! A cache of what retention needs from the manifests of a store, so that each manifest is read only once.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, btree_map};

use etcd_storage::chain::SnapshotKind;
use futures::future::try_join_all;

use crate::{
    error::Result,
    lineage::Origin,
    listing::{Listing, StoredSnapshot},
    manifest::{Attestation, Manifest, SnapshotMetadata},
    name::SnapshotName,
    snapshot_store::SnapshotStore,
};

const MAX_CONCURRENT_READS: usize = 16;

/// For each snapshot, the cluster that it belongs to and why it was taken; and for each cluster, its [`Origin`].
#[derive(Debug, Clone, Default)]
pub struct Manifests {
    snapshots: HashMap<SnapshotName, Summary>,
    clusters: BTreeMap<String, Cluster>,
}

/// The part of [`SnapshotMetadata`] that retention uses. It is kept small, because a day can have thousands of deltas.
#[derive(Debug, Clone)]
pub(super) struct Summary {
    pub(super) cluster: Option<String>,
    pub(super) scheduled: Option<bool>,
    pub(super) keys: Option<i64>,
    pub(super) fewer_keys_accepted: bool,
}

#[derive(Debug, Clone)]
struct Cluster {
    origin: Origin,
    /// Whether `origin` comes from signed manifests. If so, unsigned ones don't change it: a forged lineage could make
    /// retention delete the snapshots of another cluster.
    is_signed: bool,
}

impl Manifests {
    /// Updates the cache for a new listing of `store`. The manifests of deltas are skipped if all full snapshots name
    /// the same cluster.
    pub async fn refresh(&mut self, store: &SnapshotStore, listing: &Listing) -> Result<()> {
        self.forget_unlisted(listing);
        self.read(store, listing, SnapshotKind::Full).await?;
        if self.only_cluster(listing).is_none() {
            self.read(store, listing, SnapshotKind::Delta).await?;
        }
        Ok(())
    }

    /// Adds a manifest that the caller has read. It counts as unsigned.
    pub fn insert(&mut self, name: SnapshotName, metadata: &SnapshotMetadata) {
        self.add(name, metadata, false);
    }

    /// The ID of the latest cluster of the Etcd with this UID, or, for `None`, of all clusters. See [`Origin::latest`].
    pub fn latest_cluster(&self, etcd_uid: Option<&str>) -> Option<String> {
        let own: Vec<_> = self
            .origins()
            .filter(|origin| etcd_uid.is_none_or(|uid| origin.was_run_by(uid)))
            .cloned()
            .collect();
        Origin::latest(&own).map(|origin| origin.cluster.clone())
    }

    /// The ID of the cluster that a snapshot's manifest names.
    pub fn cluster_of(&self, name: &SnapshotName) -> Option<&str> {
        self.snapshots.get(name)?.cluster.as_deref()
    }

    pub(super) fn get(&self, stored: &StoredSnapshot) -> Option<&Summary> {
        self.snapshots.get(&stored.name)
    }

    pub(super) fn origins(&self) -> impl Iterator<Item = &Origin> {
        self.clusters.values().map(|cluster| &cluster.origin)
    }

    /// The cluster that all full snapshots name, if there is one.
    pub(super) fn only_cluster(&self, listing: &Listing) -> Option<&str> {
        let fulls = listing
            .snapshots
            .iter()
            .filter(|stored| stored.name.kind == SnapshotKind::Full);
        let mut named = fulls.map(|full| self.cluster_of(&full.name));
        let first = named.next()??;
        named.all(|cluster| cluster == Some(first)).then_some(first)
    }

    fn forget_unlisted(&mut self, listing: &Listing) {
        let listed: HashSet<_> = listing.snapshots.iter().map(|stored| &stored.name).collect();
        self.snapshots.retain(|name, _| listed.contains(name));
        let named: BTreeSet<_> = self
            .snapshots
            .values()
            .filter_map(|summary| summary.cluster.as_ref())
            .collect();
        self.clusters.retain(|cluster, _| named.contains(cluster));
    }

    async fn read(&mut self, store: &SnapshotStore, listing: &Listing, kind: SnapshotKind) -> Result<()> {
        let unread: Vec<_> = listing
            .snapshots
            .iter()
            .filter(|stored| {
                stored.name.kind == kind && stored.manifest.is_some() && self.get(stored).is_none()
            })
            .collect();
        for batch in unread.chunks(MAX_CONCURRENT_READS) {
            let reads: Vec<_> = batch.iter().map(|stored| store.envelope(stored)).collect();
            let envelopes = try_join_all(reads).await?;
            for (StoredSnapshot { name, .. }, envelope) in batch.iter().copied().zip(envelopes) {
                let Some(envelope) = envelope.as_deref() else {
                    continue;
                };
                let is_signed = matches!(
                    store.verify_manifest(Some(envelope), name),
                    Ok(Attestation::Signed(_))
                );
                let metadata = Manifest::unverified(envelope, name).map(|manifest| manifest.metadata);
                self.add(name.clone(), &metadata.unwrap_or_default(), is_signed);
            }
        }
        Ok(())
    }

    fn add(&mut self, name: SnapshotName, metadata: &SnapshotMetadata, is_signed: bool) {
        let summary = Summary {
            cluster: metadata.cluster_id.clone(),
            scheduled: metadata.scheduled,
            keys: metadata.keys,
            fewer_keys_accepted: metadata.fewer_keys_accepted,
        };
        let origin = metadata.origin(&name);
        self.snapshots.insert(name, summary);
        let Some(origin) = origin else { return };
        match self.clusters.entry(origin.cluster.clone()) {
            btree_map::Entry::Vacant(entry) => {
                entry.insert(Cluster { origin, is_signed });
            }
            btree_map::Entry::Occupied(entry) => {
                let known = entry.into_mut();
                if known.is_signed == is_signed {
                    known.origin.merge(origin);
                } else if is_signed {
                    *known = Cluster { origin, is_signed };
                }
            }
        }
    }
}

//! Shares one [`ManifestIndex`] among the backup tasks.
//!
//! A task reads manifests into a copy of the index, and merges the copy back. So no lock is held during a request, and
//! retention in a slow store doesn't delay a delta snapshot. If two tasks race, a manifest is merely read twice.

use std::sync::Arc;

use jiff::Timestamp;
use parking_lot::Mutex;
use snapstore::{
    Listing, ManifestIndex, Result, SnapshotKind, SnapshotName, SnapshotStore, StoredSnapshot,
    timeline::Timeline,
};

use super::precedence::ClusterBackups;

/// The index of one store. Clones share it.
#[derive(Debug, Clone, Default)]
pub(in crate::continuous) struct SharedManifests(Arc<Mutex<ManifestIndex>>);

impl SharedManifests {
    /// Returns a [refreshed](ManifestIndex::refresh) index that no other task changes.
    pub(in crate::continuous) async fn refreshed(
        &self,
        store: &SnapshotStore,
        listing: &Listing,
    ) -> Result<ManifestIndex> {
        let mut copy = self.0.lock().clone();
        let result = copy.refresh(store, listing).await;
        self.0.lock().merge(&copy);
        result.map(|()| copy)
    }

    /// Lists the whole store, and returns the listing with a refreshed index.
    pub(in crate::continuous) async fn list(
        &self,
        store: &SnapshotStore,
    ) -> Result<(Listing, ManifestIndex)> {
        let listing = store.list().await?;
        self.retain_listed(&listing);
        let manifests = self.refreshed(store, &listing).await?;
        Ok((listing, manifests))
    }

    /// See [`ManifestIndex::look_up`].
    pub(in crate::continuous) async fn look_up(
        &self,
        store: &SnapshotStore,
        snapshots: &[StoredSnapshot],
    ) -> Result<()> {
        let Some(mut copy) = self.copy_for_look_up(snapshots) else {
            return Ok(());
        };
        let result = copy.look_up(store, snapshots.iter().collect()).await;
        self.0.lock().merge(&copy);
        result
    }

    /// A copy of the index, unless `snapshots` add nothing to it. That is the usual case, and the index can have
    /// thousands of entries.
    fn copy_for_look_up(&self, snapshots: &[StoredSnapshot]) -> Option<ManifestIndex> {
        let index = self.0.lock();
        let now = Timestamp::now();
        let has_new = snapshots.iter().any(|stored| index.needs_look_up(stored, now));
        has_new.then(|| index.clone())
    }

    /// Reads as many manifests as are needed to tell this cluster's snapshots from others. The manifests of deltas are
    /// read only if the listing has a snapshot of another cluster, or an unattributed one.
    pub(in crate::continuous) async fn look_up_listing(
        &self,
        store: &SnapshotStore,
        listing: &Listing,
        own_cluster: &str,
    ) -> Result<()> {
        self.retain_listed(listing);
        let is_full = |stored: &&StoredSnapshot| stored.name.kind == SnapshotKind::Full;
        let fulls: Vec<_> = listing.snapshots.iter().filter(is_full).cloned().collect();
        self.look_up(store, &fulls).await?;
        let is_mixed = listing.snapshots.iter().any(|stored| {
            self.is_of_other_cluster(&stored.name, own_cluster) || self.is_unattributed(&stored.name)
        });
        if is_mixed {
            self.look_up(store, &listing.snapshots).await?;
        }
        Ok(())
    }

    pub(in crate::continuous) fn retain_listed(&self, listing: &Listing) {
        self.0.lock().retain_listed(listing);
    }

    /// See [`ManifestIndex::assume`].
    pub(in crate::continuous) fn assume(&self, name: &SnapshotName, own: &Timeline) {
        self.0.lock().assume(name, own);
    }

    /// See [`ManifestIndex::timeline_of`].
    pub(in crate::continuous) fn timeline_of(&self, name: &SnapshotName) -> Option<Timeline> {
        self.0.lock().timeline_of(name).cloned()
    }

    /// See [`ManifestIndex::is_unattributed`].
    pub(in crate::continuous) fn is_unattributed(&self, name: &SnapshotName) -> bool {
        self.0.lock().is_unattributed(name)
    }

    fn is_of_other_cluster(&self, name: &SnapshotName, own_cluster: &str) -> bool {
        self.0
            .lock()
            .cluster_of(name)
            .is_some_and(|cluster| cluster != own_cluster)
    }

    /// The timelines of a listing. Signatures don't matter here: another Etcd that writes to the same prefix has other keys.
    fn timelines(&self, listing: &Listing) -> Vec<Timeline> {
        let index = self.0.lock();
        let named = listing
            .snapshots
            .iter()
            .filter_map(|stored| index.timeline_of(&stored.name));
        Timeline::gather(&listing.records, named.map(|timeline| (timeline.clone(), ())))
    }

    /// Like [`Self::timelines`], but a forged manifest doesn't count. A steward signs what it derives from these.
    pub(in crate::continuous) fn trusted_timelines(&self, listing: &Listing) -> Vec<Timeline> {
        self.0.lock().timelines(listing)
    }

    /// Groups the listed snapshots by timeline. Those that name none are left out.
    pub(in crate::continuous) fn clusters(&self, listing: &Listing) -> Vec<ClusterBackups> {
        let (timelines, index) = (self.timelines(listing), self.0.lock());
        let with_snapshots = |timeline: Timeline| {
            let is_own = |stored: &&StoredSnapshot| index.cluster_of(&stored.name) == Some(&timeline.id);
            let own: Vec<_> = listing.snapshots.iter().filter(is_own).collect();
            ClusterBackups::new(timeline, &own)
        };
        timelines.into_iter().filter_map(with_snapshots).collect()
    }

    /// Like [`Self::without_others`], but also removes the unattributed snapshots from before the cluster began.
    pub(in crate::continuous) fn only_of(&self, listing: Listing, own: &Timeline) -> Listing {
        let mut listing = self.without_others(listing, &own.id);
        let is_earlier = |name: &SnapshotName| name.created_on < own.since && self.is_unattributed(name);
        listing.snapshots.retain(|stored| !is_earlier(&stored.name));
        listing
    }

    /// Removes the snapshots and records of other clusters from a listing. Snapshots of unknown origin stay.
    pub(in crate::continuous) fn without_others(&self, mut listing: Listing, own_cluster: &str) -> Listing {
        listing
            .snapshots
            .retain(|stored| !self.is_of_other_cluster(&stored.name, own_cluster));
        listing.records.retain(|record| record.timeline == own_cluster);
        listing
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::continuous::testing::{local_store, stored};

    #[tokio::test]
    async fn the_index_is_only_copied_for_new_snapshots() {
        let folder = tempfile::tempdir().unwrap();
        let snapshots = [
            stored("Full-00000000-00000005-1700000000.gz"),
            stored("Full-00000000-00000009-1700003600.gz"),
        ];
        let known = &snapshots[..1];
        let manifests = SharedManifests::default();
        manifests.look_up(&local_store(&folder), known).await.unwrap();

        assert!(manifests.copy_for_look_up(known).is_none());
        assert!(manifests.copy_for_look_up(&snapshots).is_some());
    }
}

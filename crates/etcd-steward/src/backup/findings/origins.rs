//! Remembers which cluster each snapshot in the store belongs to, according to its manifest.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use jiff::{SignedDuration, Timestamp};
use snapstore::{Error, Listing, SnapshotKind, SnapshotName, SnapshotStore, StoredSnapshot, lineage::Origin};

use super::precedence::{ClusterBackups, stored_at};
use crate::member::whole_seconds;

const MAX_CONCURRENT_READS: usize = 16;
/// A snapshot that still has no manifest at this age is assumed never to get one.
const MANIFEST_TIMEOUT: SignedDuration = SignedDuration::from_mins(1);

/// A cache of each snapshot's origin, so that the process reads each manifest once. Clones share the cache.
#[derive(Debug, Clone, Default)]
pub(in crate::backup) struct Origins {
    /// The origin of each snapshot that was looked up. `None` if no manifest names its cluster.
    by_name: Arc<Mutex<HashMap<SnapshotName, Option<Origin>>>>,
    /// The time since which this member's cluster stores backups here. The key is the cluster ID, because a restore
    /// changes that ID while the process runs.
    since: Arc<Mutex<HashMap<String, Timestamp>>>,
}

impl Origins {
    fn lock(&self) -> MutexGuard<'_, HashMap<SnapshotName, Option<Origin>>> {
        self.by_name.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The time since which `cluster` stores its backups here. `None` before [`Origins::claim`] was called for it.
    pub(in crate::backup) fn since(&self, cluster: &str) -> Option<Timestamp> {
        let since = self.since.lock().unwrap_or_else(PoisonError::into_inner);
        since.get(cluster).copied()
    }

    /// Sets the time since which this cluster stores its backups here. That time decides which of two clusters keeps
    /// the prefix, so it must survive a change of the owner: the cluster's own manifests count first, then an earlier
    /// claim of this process, and only then the clock.
    pub(in crate::backup) fn claim(
        &self,
        cluster: &str,
        own: Option<&ClusterBackups>,
        others: &[ClusterBackups],
        etcd_uid: Option<&str>,
    ) {
        let recorded = own.map(|own| own.origin.since).or_else(|| self.since(cluster));
        let claimed = recorded.unwrap_or_else(|| new_since(others, etcd_uid, Timestamp::now()));
        let mut since = self.since.lock().unwrap_or_else(PoisonError::into_inner);
        since.insert(cluster.to_owned(), claimed);
    }

    /// Adds a snapshot of this cluster, whose manifest needn't be read.
    pub(in crate::backup) fn insert_own(&self, name: &SnapshotName, own: &Origin) {
        self.lock().entry(name.clone()).or_insert_with(|| {
            Some(Origin {
                until: name.created_on,
                ..own.clone()
            })
        });
    }

    /// The origin of a snapshot. `None` if its manifest wasn't read, or doesn't name the cluster.
    pub(in crate::backup) fn get(&self, name: &SnapshotName) -> Option<Origin> {
        self.lock().get(name).cloned().flatten()
    }

    /// Whether the snapshot is *unattributed*: no manifest names its cluster, as with snapshots of etcd-backup-restore.
    /// False if the snapshot wasn't looked up yet.
    pub(in crate::backup) fn is_unattributed(&self, name: &SnapshotName) -> bool {
        matches!(self.lock().get(name), Some(None))
    }

    /// Reads the manifests of those snapshots that weren't looked up yet.
    pub(in crate::backup) async fn read<'a>(
        &self,
        store: &Arc<SnapshotStore>,
        snapshots: impl Iterator<Item = &'a StoredSnapshot>,
    ) -> Result<(), Error> {
        let unread: Vec<_> = {
            let by_name = self.lock();
            let unread = snapshots.filter(|stored| !by_name.contains_key(&stored.name));
            unread.cloned().collect()
        };
        let reads = unread.into_iter().map(|stored| {
            let store = Arc::clone(store);
            async move {
                let found = store.metadata(&stored).await?;
                Ok::<_, Error>((stored, found))
            }
        });
        let now = Timestamp::now();
        let read: Vec<_> = stream::iter(reads)
            .buffer_unordered(MAX_CONCURRENT_READS)
            .try_collect()
            .await?;
        let mut by_name = self.lock();
        for (stored, metadata) in read {
            let is_young = now.duration_since(stored_at(&stored)) < MANIFEST_TIMEOUT;
            if stored.manifest.is_none() && is_young {
                // The manifest may still be on its way, so its absence isn't cached.
                continue;
            }
            let origin = metadata.and_then(|metadata| metadata.origin(&stored.name));
            by_name.insert(stored.name, origin);
        }
        Ok(())
    }

    /// Reads as many manifests as are needed to tell this cluster's snapshots from others. The manifests of deltas are
    /// read only if the listing has a snapshot of another or an unknown cluster.
    pub(in crate::backup) async fn read_listing(
        &self,
        store: &Arc<SnapshotStore>,
        listing: &Listing,
        own_cluster: &str,
    ) -> Result<(), Error> {
        self.retain_listed(listing);
        let all = || listing.snapshots.iter();
        self.read(
            store,
            all().filter(|stored| stored.name.kind == SnapshotKind::Full),
        )
        .await?;
        let has_others = self
            .clusters(listing)
            .iter()
            .any(|backups| backups.origin.cluster != own_cluster)
            || all().any(|stored| self.is_unattributed(&stored.name));
        if has_others {
            self.read(store, all()).await?;
        }
        Ok(())
    }

    fn retain_listed(&self, listing: &Listing) {
        let listed: HashSet<_> = listing.snapshots.iter().map(|stored| &stored.name).collect();
        self.lock().retain(|name, _| listed.contains(name));
    }

    /// Groups the listed snapshots by cluster. Snapshots of unknown origin are left out.
    pub(in crate::backup) fn clusters(&self, listing: &Listing) -> Vec<ClusterBackups> {
        let mut clusters = Vec::<ClusterBackups>::new();
        for stored in &listing.snapshots {
            let Some(origin) = self.get(&stored.name) else {
                continue;
            };
            match clusters
                .iter_mut()
                .find(|backups| backups.origin.cluster == origin.cluster)
            {
                Some(backups) => backups.add(origin, stored),
                None => clusters.push(ClusterBackups::new(origin, stored)),
            }
        }
        clusters
    }

    /// Removes the snapshots of other clusters from a listing. Snapshots of unknown origin stay.
    pub(in crate::backup) fn without_others(&self, listing: Listing, own_cluster: &str) -> Listing {
        let is_kept = |stored: &StoredSnapshot| {
            let origin = self.get(&stored.name);
            origin.is_none_or(|origin| origin.cluster == own_cluster)
        };
        Listing {
            snapshots: listing.snapshots.into_iter().filter(is_kept).collect(),
            ..listing
        }
    }
}

/// The start time for a cluster that has no snapshots here yet. It is `now`, but at least a second after the start of
/// each earlier cluster of the same Etcd, because manifests have whole seconds. Otherwise clock skew could make a
/// restored cluster look older than the one that it has replaced.
fn new_since(others: &[ClusterBackups], etcd_uid: Option<&str>, now: Timestamp) -> Timestamp {
    let of_same_etcd = others
        .iter()
        .filter(|other| etcd_uid.is_some() && other.origin.etcd_uid.as_deref() == etcd_uid);
    let latest = of_same_etcd.map(|other| other.origin.since).max();
    let after = latest.and_then(|latest| latest.checked_add(SignedDuration::from_secs(1)).ok());
    whole_seconds(now).max(after.unwrap_or(Timestamp::MIN))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::{
        findings::precedence::{Relation, relation},
        testing::{cluster_backups, origin, second},
    };

    #[test]
    fn a_restored_cluster_does_not_inherit_the_claim_of_its_predecessor() {
        let (origins, lost) = (
            Origins::default(),
            cluster_backups(&origin("b", "u1", 500), 500, 510),
        );
        origins.claim("b", Some(&lost), &[], Some("u1"));
        assert_eq!(origins.since("a"), None);
        origins.claim("a", None, &[lost], Some("u1"));
        assert!(origins.since("a") > Some(second(500)));
    }

    #[test]
    fn a_restored_cluster_begins_after_its_predecessors_even_if_its_clock_is_late() {
        let earlier = [
            cluster_backups(&origin("b", "u1", 500), 500, 510),
            cluster_backups(&origin("a", "u1", 400), 400, 410),
            cluster_backups(&origin("c", "u2", 900), 900, 910),
        ];
        for (uid, now, expected) in [
            (Some("u1"), 600, 600),
            (Some("u1"), 500, 501),
            (Some("u1"), 450, 501),
            (Some("u3"), 450, 450),
            (None, 450, 450),
        ] {
            let since = new_since(&earlier, uid, second(now));
            assert_eq!(since, second(expected), "{uid:?} {now}");
            if uid == Some("u1") {
                let new = origin("a", "u1", since.as_second());
                assert_eq!(relation(&new, &earlier[0].origin), Relation::Predecessor);
            }
        }
    }
}

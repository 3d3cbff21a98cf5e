//! Finds the snapshots of an Etcd's latest cluster. A manifest that is damaged or forged may stop a restore, but must not
//! make it go back to an earlier cluster.

use std::{collections::BTreeSet, sync::Arc};

use etcd_storage::chain::{SnapshotKind, SnapshotRef};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use snapstore::{Listing, SnapshotName, SnapshotStore, StoredSnapshot, manifest::SnapshotMetadata};
use tracing::info;

use super::{Catalog, RestorePoint, manifests::MAX_CONCURRENT_READS};
use crate::snapshot::{ManifestError, checked_metadata};

/// Whose a snapshot is, by its manifest.
struct Origin {
    link: SnapshotRef,
    /// Empty if there is no manifest that can be decoded.
    metadata: SnapshotMetadata,
    /// Whether there is a manifest, and it fails its check.
    is_rejected: bool,
}

impl Origin {
    async fn read(
        store: Arc<SnapshotStore>,
        stored: StoredSnapshot,
        link: SnapshotRef,
    ) -> Result<Self, snapstore::Error> {
        let (metadata, is_rejected) = match checked_metadata(&store, &stored).await {
            Ok(metadata) => (metadata, false),
            Err(ManifestError::Rejected(_)) => (store.metadata(&stored).await?, stored.manifest.is_some()),
            Err(ManifestError::Store(error)) => return Err(error),
        };
        Ok(Self {
            link,
            metadata: metadata.unwrap_or_default(),
            is_rejected,
        })
    }

    /// Keeps the order.
    async fn read_all(
        store: &Arc<SnapshotStore>,
        snapshots: Vec<(&StoredSnapshot, SnapshotRef)>,
    ) -> Result<Vec<Self>, snapstore::Error> {
        let reads: Vec<_> = snapshots
            .into_iter()
            .map(|(stored, link)| Self::read(Arc::clone(store), stored.clone(), link))
            .collect();
        stream::iter(reads)
            .buffered(MAX_CONCURRENT_READS)
            .try_collect()
            .await
    }

    fn is_of_etcd(&self, uid: &str) -> bool {
        self.metadata.etcd_uid.as_deref() == Some(uid)
    }

    fn cluster(&self) -> Option<&str> {
        self.metadata.cluster_id.as_deref()
    }

    /// Whether the snapshot shows that its cluster existed at `point`, or before.
    fn had_begun_at(&self, point: &RestorePoint) -> bool {
        match point {
            RestorePoint::Time(time) => self.metadata.owner_since <= Some(*time),
            RestorePoint::Revision(revision) => self.link.last <= *revision,
            RestorePoint::Latest | RestorePoint::Snapshot(_) => true,
        }
    }

    fn is_full_of(&self, cluster: &str) -> bool {
        self.link.kind == SnapshotKind::Full && self.cluster() == Some(cluster)
    }
}

impl Catalog {
    /// Leaves the snapshots of other clusters out of all plans. Does nothing unless the Etcd with this UID
    /// has stored snapshots here; if several of its clusters have, the latest one counts. Full snapshots that
    /// name no cluster aren't used either.
    pub async fn exclude_other_clusters(
        &mut self,
        store: &Arc<SnapshotStore>,
        etcd_uid: &str,
    ) -> Result<(), snapstore::Error> {
        let mut origins = self
            .read_origins(store, |link| link.kind == SnapshotKind::Full)
            .await?;
        if let Some(cluster) = latest_cluster(&origins, etcd_uid)
            && !origins.iter().all(|full| full.is_full_of(cluster))
        {
            // A delta of another cluster may have higher revisions. Those before it would count as missing. Earlier
            // ones are found when a plan has them, and there may be thousands.
            let own = origins.iter().filter(|full| full.is_full_of(cluster));
            let newest = own.map(|full| full.link.last).max().unwrap_or(0);
            let is_later = |link: &SnapshotRef| link.kind == SnapshotKind::Delta && link.last > newest;
            origins.extend(self.read_origins(store, is_later).await?);
        }
        if let Some(cluster) = latest_cluster(&origins, etcd_uid) {
            self.keep_only(cluster, &origins);
        }
        Ok(())
    }

    /// Like [`Catalog::exclude_other_clusters`], but keeps the cluster that the Etcd had at `point`, which a restore may
    /// have replaced since. Snapshots of the `running` cluster count as the Etcd's, whichever UID they have.
    pub async fn keep_cluster_at(
        &mut self,
        store: &Arc<SnapshotStore>,
        point: &RestorePoint,
        etcd_uid: &str,
        running: Option<&str>,
    ) -> Result<(), snapstore::Error> {
        let mut origins = self
            .read_origins(store, |link| link.kind == SnapshotKind::Full)
            .await?;
        if origins.iter().all(|full| full.cluster() == running) {
            return Ok(());
        }
        origins.extend(
            self.read_origins(store, |link| link.kind == SnapshotKind::Delta)
                .await?,
        );
        let cluster = if let RestorePoint::Snapshot(name) = point {
            let named = origins
                .iter()
                .find(|origin| self.0[origin.link.index].name == *name);
            named.and_then(Origin::cluster)
        } else {
            let is_own = |origin: &&Origin| {
                origin.is_of_etcd(etcd_uid) || running.is_some_and(|id| origin.cluster() == Some(id))
            };
            let (begun, later): (Vec<_>, Vec<_>) = origins
                .iter()
                .filter(is_own)
                .partition(|origin| origin.had_begun_at(point));
            let latest = begun.into_iter().max_by_key(|origin| origin.metadata.owner_since);
            let first = later.into_iter().min_by_key(|origin| origin.metadata.owner_since);
            latest.or(first).and_then(Origin::cluster)
        };
        if let Some(cluster) = cluster {
            self.keep_only(cluster, &origins);
        }
        Ok(())
    }

    /// The snapshots that [`Catalog::exclude_other_clusters`] has left out.
    pub fn of_other_clusters(&self) -> BTreeSet<&SnapshotName> {
        let others = self.0.iter().filter(|entry| entry.is_other_cluster);
        others.map(|entry| &entry.stored.name).collect()
    }

    fn keep_only(&mut self, cluster: &str, origins: &[Origin]) {
        let own_fulls = origins.iter().filter(|origin| origin.is_full_of(cluster));
        let newest_full = own_fulls.map(|full| full.link.created_on).max();
        for origin in origins {
            let entry = &mut self.0[origin.link.index];
            match origin.cluster() {
                Some(named) if named == cluster => {}
                // These may be this cluster's. A plan that needs one checks its manifest.
                None if origin.link.kind == SnapshotKind::Delta => {}
                None if origin.is_rejected && Some(origin.link.created_on) >= newest_full => {}
                None if newest_full.is_none() => {
                    let reason =
                        format!("no manifest says that it is of cluster {cluster}, like the newest deltas");
                    entry.unusable.get_or_insert(reason);
                }
                Some(_) | None => {
                    info!(
                        name = entry.name,
                        cluster, "left out: it doesn't name this Etcd's latest cluster"
                    );
                    entry.is_other_cluster = true;
                }
            }
        }
    }

    async fn read_origins(
        &self,
        store: &Arc<SnapshotStore>,
        is_wanted: impl Fn(&SnapshotRef) -> bool,
    ) -> Result<Vec<Origin>, snapstore::Error> {
        let entries = self.0.iter().filter(|entry| is_wanted(&entry.link));
        Origin::read_all(store, entries.map(|entry| (&entry.stored, entry.link)).collect()).await
    }
}

/// The snapshots whose manifests name the latest cluster of the Etcd with this UID, oldest first.
pub(crate) async fn list_latest_cluster(
    store: &Arc<SnapshotStore>,
    etcd_uid: &str,
) -> Result<Listing, snapstore::Error> {
    let listed = store.list().await?.snapshots;
    let snapshots = listed
        .iter()
        .enumerate()
        .map(|(index, stored)| (stored, stored.name.to_ref(index)));
    let origins = Origin::read_all(store, snapshots.collect()).await?;
    let latest = latest_cluster(&origins, etcd_uid);
    let own = origins
        .iter()
        .filter(|origin| origin.cluster() == latest)
        // Manifests of release 304eeaf name only the cluster.
        .filter(|origin| {
            origin.is_of_etcd(etcd_uid) || (latest.is_some() && origin.metadata.etcd_uid.is_none())
        });
    Ok(Listing {
        snapshots: own.map(|origin| listed[origin.link.index].clone()).collect(),
        ..Listing::default()
    })
}

/// Rejected manifests count only for a cluster that has no others: its signing key may be missing, and then nothing is restored.
fn latest_cluster<'a>(origins: &'a [Origin], etcd_uid: &str) -> Option<&'a str> {
    let accepted: BTreeSet<_> = origins
        .iter()
        .filter(|origin| !origin.is_rejected)
        .map(Origin::cluster)
        .collect();
    origins
        .iter()
        .filter(|origin| origin.is_of_etcd(etcd_uid))
        .filter(|origin| !origin.is_rejected || !accepted.contains(&origin.cluster()))
        .max_by_key(|origin| origin.metadata.owner_since)?
        .cluster()
}

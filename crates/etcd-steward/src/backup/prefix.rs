//! The clusters that store their backups below the store's prefix: this one, and others. See
//! [`super::findings::precedence`] for which of them has to leave.

pub(super) mod watch;

use std::{sync::Arc, time::Duration};

use jiff::{SignedDuration, Timestamp};
use snapstore::{Error, ErrorKind, Listing, SnapshotKind, SnapshotStore, StoredSnapshot};

use super::{
    chain::lineage::{last_event_happened, usable},
    context::BackupContext,
    findings::{
        origins::Origins,
        precedence::{ClusterBackups, Origin, is_recent, must_yield_to, stored_at},
    },
    settings::BackupSettings,
};
use crate::backup_handle::BackupError;

/// The store is listed at least this often.
pub(super) const MAX_LISTING_INTERVAL: Duration = Duration::from_mins(1);
/// For this time after the cluster's first snapshot, retention leaves snapshots of unknown clusters alone.
const UNNAMED_RETENTION: SignedDuration = SignedDuration::from_hours(24);
/// How messages call a cluster that no manifest names.
pub(super) const UNNAMED_CLUSTER: &str = "an etcd cluster that its snapshots don't name";

#[derive(Debug)]
pub(super) struct PrefixClusters {
    /// The origin of this cluster's snapshots.
    pub(super) origin: Origin,
    /// This cluster's snapshots, if there are any.
    pub(super) own: Option<ClusterBackups>,
    pub(super) others: Vec<ClusterBackups>,
}

impl PrefixClusters {
    /// Reads the manifests that are needed to tell the clusters apart.
    pub(super) async fn read(context: &BackupContext, listing: &Listing) -> Result<Self, BackupError> {
        let cluster = context.cluster_id().ok_or(BackupError::ClusterIdUnknown)?;
        let read = context.origins.read_listing(&context.store, listing, &cluster);
        read.await.map_err(|source| context.store_error(source))?;
        let all = context.origins.clusters(listing).into_iter();
        let (own, others): (Vec<_>, Vec<_>) = all.partition(|backups| backups.origin.cluster == cluster);
        let own = own.into_iter().next();
        let etcd_uid = context.settings.etcd_uid.as_deref();
        context.origins.claim(&cluster, own.as_ref(), &others, etcd_uid);
        let origin = context.origin().ok_or(BackupError::ClusterIdUnknown)?;
        Ok(Self { origin, own, others })
    }

    /// Fails if this cluster has to leave the prefix to another one.
    pub(super) fn check_precedence(&self, context: &BackupContext) -> Result<(), BackupError> {
        let (own, now) = (self.own.as_ref(), Timestamp::now());
        match must_yield_to(
            &self.origin,
            own,
            &self.others,
            delta_period(&context.settings),
            now,
        ) {
            None => Ok(()),
            Some(other) => Err(BackupError::PrefixInUse {
                cluster: describe(&other.origin),
                location: context.store.location().to_owned(),
                newest: other.newest_name.clone(),
                at: other.newest_stored,
            }),
        }
    }

    /// Fails if a delta without a manifest is of another cluster that stored backups here before this one.
    /// Returns true if it is of a cluster that came later.
    pub(super) async fn check_unnamed(
        &self,
        context: &BackupContext,
        listing: &Listing,
        delta: &StoredSnapshot,
    ) -> Result<bool, BackupError> {
        let happened = usable(Box::pin(last_event_happened(context, delta)).await)?;
        if happened.flatten() != Some(false) {
            return Ok(false);
        }
        let first = self.own.as_ref().map(|own| own.first_stored);
        let is_earlier = |stored: &StoredSnapshot| {
            context.origins.is_unnamed(&stored.name) && first.is_none_or(|first| stored_at(stored) < first)
        };
        if !listing.snapshots.iter().any(is_earlier) {
            return Ok(true);
        }
        Err(BackupError::PrefixInUse {
            cluster: UNNAMED_CLUSTER.to_owned(),
            location: context.store.location().to_owned(),
            newest: delta.name.to_string(),
            at: stored_at(delta),
        })
    }

    /// Runs [`Self::check_unnamed`] on the newest delta without a manifest, if the delta is so recent that
    /// its cluster must be assumed to exist.
    pub(super) async fn check_recent_unnamed(
        &self,
        context: &BackupContext,
        listing: &Listing,
    ) -> Result<(), BackupError> {
        let (period, now) = (delta_period(&context.settings), Timestamp::now());
        let is_recent_delta = |stored: &&StoredSnapshot| {
            stored.name.kind == SnapshotKind::Delta
                && context.origins.is_unnamed(&stored.name)
                && is_recent(stored.name.created_on, period, now)
        };
        match listing.snapshots.iter().rfind(is_recent_delta) {
            Some(delta) => self.check_unnamed(context, listing, delta).await.map(drop),
            None => Ok(()),
        }
    }

    /// The listing without the snapshots of other clusters, if this cluster has any.
    pub(super) fn own_snapshots(&self, context: &BackupContext, listing: Listing) -> Listing {
        if self.own.is_none() {
            return listing;
        }
        let own = &self.origin.cluster;
        context.origins.without_others(listing, own, |_| false)
    }
}

fn delta_period(settings: &BackupSettings) -> Duration {
    settings.delta_period.unwrap_or(MAX_LISTING_INTERVAL)
}

/// Describes a cluster for messages to users.
pub(super) fn describe(origin: &Origin) -> String {
    let Origin {
        cluster,
        etcd_uid,
        since,
    } = origin;
    let uid = etcd_uid.as_deref().unwrap_or("unknown");
    format!("etcd cluster {cluster} (UID of its Etcd: {uid}; there since {since})")
}

/// What is in a store, without what retention must leave alone: snapshots of other Etcds and of unknown clusters, which may
/// still use them. In the first store, those of unknown clusters are collected after [`UNNAMED_RETENTION`]: by then, such a
/// cluster would have been noticed. `origins` has what the manifests in this store say.
pub(super) async fn collectable(
    context: &BackupContext,
    store: &Arc<SnapshotStore>,
    origins: &Origins,
) -> Result<Listing, Error> {
    let listing = store.list().await?;
    let action = || format!("see whose backups are in {}", store.location());
    let origin = context.origin();
    let origin =
        &origin.ok_or_else(|| Error::new(ErrorKind::Other, action(), "the cluster's ID isn't known"))?;
    origins.read_listing(store, &listing, &origin.cluster).await?;
    let is_same_etcd = |other: &Origin| origin.etcd_uid.is_some() && origin.etcd_uid == other.etcd_uid;
    let is_watched = Arc::ptr_eq(store, &context.store);
    let collects_unknown = is_watched && Timestamp::now().duration_since(origin.since) >= UNNAMED_RETENTION;
    // Manifests of release 304eeaf name no Etcd. A cluster that ended before this one began counts as its predecessor.
    let mut ended = origins.clusters(&listing);
    ended.retain(|other| {
        collects_unknown && other.origin.etcd_uid.is_none() && other.newest_taken < origin.since
    });
    let has_ended = |other: &Origin| ended.iter().any(|ended| ended.origin.cluster == other.cluster);
    let mut listing = origins.without_others(listing, &origin.cluster, |other| {
        is_same_etcd(other) || has_ended(other)
    });
    if !collects_unknown {
        let is_named = |stored: &StoredSnapshot| !origins.is_unnamed(&stored.name);
        listing.snapshots.retain(is_named);
    }
    Ok(listing)
}

#[cfg(test)]
mod tests {
    use api::v1alpha1::BackupSpec;
    use snapstore::{Body, SnapshotName, manifest::SnapshotMetadata};

    use super::*;
    use crate::{
        backup::{BackupDependencies, testing},
        member::MemberContext,
    };

    /// Stores a full snapshot that was taken long ago, the later the higher its revision.
    async fn put(store: &SnapshotStore, cluster: &str, etcd_uid: Option<&str>, revision: i64) {
        let name = SnapshotName::full(
            revision,
            testing::second(1_700_000_000 + revision),
            etcd_storage::compression::Compression::None,
        );
        let metadata = SnapshotMetadata {
            cluster_id: Some(cluster.to_owned()),
            etcd_uid: etcd_uid.map(str::to_owned),
            ..SnapshotMetadata::default()
        };
        let body = Body::from_bytes(vec![0; 100]).with_metadata(move || metadata);
        store.put(&name, body).await.unwrap();
    }

    /// The context of the cluster `u2`, whose Etcd has the same UID.
    fn context(store: &Arc<SnapshotStore>) -> BackupContext {
        let settings = BackupSettings::new(&BackupSpec::default(), "/tmp".into()).unwrap();
        let MemberContext {
            connector,
            status,
            metrics,
            ..
        } = MemberContext::unreachable();
        status.update(|status| status.cluster_id = Some("u2".to_owned()));
        BackupContext::new(BackupDependencies {
            store: Arc::clone(store),
            secondary: None,
            settings: BackupSettings {
                etcd_uid: Some("u2".to_owned()),
                ..settings
            },
            connector,
            status,
            kubernetes: None,
            metrics,
        })
    }

    #[tokio::test]
    async fn collects_clusters_without_an_etcd_that_ended_before_this_one() {
        let folder = tempfile::tempdir().unwrap();
        let store = testing::local_store(&folder);
        for (cluster, etcd_uid, revision) in [
            ("ended", None, 1),
            ("goes-on", None, 2),
            ("updated", None, 3),
            ("updated", Some("u1"), 4),
            ("u2", Some("u2"), 5),
            ("goes-on", None, 6),
        ] {
            put(&store, cluster, etcd_uid, revision).await;
        }
        let context = context(&store);
        PrefixClusters::read(&context, &store.list().await.unwrap())
            .await
            .unwrap();
        let listing = collectable(&context, &store, &context.origins).await.unwrap();
        let revisions = listing.snapshots.iter().map(|stored| stored.name.last_revision);
        assert_eq!(revisions.collect::<Vec<_>>(), [1, 5]);
    }

    /// Two Etcds may have different first stores, and the same second one.
    #[tokio::test]
    async fn leaves_the_snapshots_of_other_etcds_alone_in_both_stores() {
        let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [first, second] = folders.each_ref().map(testing::local_store);
        let context = context(&first);
        for store in [&first, &second] {
            put(store, "u2", Some("u2"), 100).await;
        }
        for revision in 1..=8 {
            put(&second, "u1", Some("u1"), revision).await;
        }
        for (store, origins) in [(&first, &context.origins), (&second, &Origins::default())] {
            let listing = collectable(&context, store, origins).await.unwrap();
            let revisions = listing.snapshots.iter().map(|stored| stored.name.last_revision);
            assert_eq!(revisions.collect::<Vec<_>>(), [100], "{}", store.location());
        }
    }
}

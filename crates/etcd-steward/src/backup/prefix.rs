//! Finds the clusters that store their backups below the store's prefix, and fails if this cluster has to stop.
//! [`super::findings::precedence`] has the rules. This module applies them to a listing, and extends them to
//! *unattributed* snapshots, whose cluster no manifest names.

pub(super) mod watch;

use jiff::Timestamp;
use snapstore::{Listing, SnapshotKind, StoredSnapshot, lineage::Origin};

use super::{
    chain::continuity::{last_event_happened, usable},
    context::BackupContext,
    final_request,
    findings::precedence::{ClusterBackups, is_recent, must_yield_to},
};
use crate::backup_handle::BackupError;

/// The words that messages use for the cluster of unattributed snapshots.
pub(super) const UNATTRIBUTED_CLUSTER: &str = "an etcd cluster that its snapshots don't name";

/// The clusters that have snapshots in one listing.
#[derive(Debug)]
pub(super) struct PrefixClusters {
    /// The origin of this cluster's snapshots.
    pub(super) origin: Origin,
    /// This cluster's snapshots, if there are any.
    pub(super) own: Option<ClusterBackups>,
    pub(super) others: Vec<ClusterBackups>,
}

impl PrefixClusters {
    /// Reads the manifests that are needed to tell the clusters apart, and sets this cluster's start time.
    pub(super) async fn read(context: &BackupContext, listing: &Listing) -> Result<Self, BackupError> {
        let cluster = context.cluster_id().ok_or(BackupError::ClusterIdUnknown)?;
        let read = context
            .manifests
            .look_up_listing(&context.store, listing, &cluster);
        read.await.map_err(|source| context.store_error(source))?;
        let all = context.manifests.clusters(listing).into_iter();
        let (own, mut others): (Vec<_>, Vec<_>) = all.partition(|backups| backups.origin.cluster == cluster);
        let own = own.into_iter().next();
        // The end of another cluster matters only before this cluster's first snapshot.
        if own.is_none() {
            for other in &mut others {
                let snapshots = context
                    .manifests
                    .without_others(listing.clone(), &other.origin.cluster);
                other.ending = final_request::ending(context, &snapshots).await?;
            }
        }
        let etcd_uid = context.settings.etcd_uid.as_deref();
        context.claims.claim(&cluster, own.as_ref(), &others, etcd_uid);
        let origin = context.origin().ok_or(BackupError::ClusterIdUnknown)?;
        Ok(Self { origin, own, others })
    }

    /// Fails with `PrefixInUse` if another cluster has precedence.
    pub(super) fn check_precedence(&self, context: &BackupContext) -> Result<(), BackupError> {
        let (own, now) = (self.own.as_ref(), Timestamp::now());
        let period = context.settings.assumed_delta_period();
        let Some(other) = must_yield_to(&self.origin, own, &self.others, period, now) else {
            return Ok(());
        };
        if own.is_none() {
            context.claims.withdraw(&self.origin.cluster);
        }
        Err(BackupError::PrefixInUse {
            cluster: describe(&other.origin),
            location: context.store.location().to_owned(),
            newest: other.newest_name.clone(),
            at: other.newest_stored,
        })
    }

    /// Finds out by its last event whether an unattributed delta is of another cluster.
    ///
    /// - Returns false if this cluster has that event, or if there is no way to tell.
    /// - Returns true if the delta is of another cluster that came later than this one.
    /// - Fails with `PrefixInUse` if it is of another cluster that came first: this cluster has no snapshots yet, or an
    ///   unattributed snapshot is older than its first.
    pub(super) async fn check_unattributed(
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
            context.manifests.is_unattributed(&stored.name)
                && first.is_none_or(|first| stored.stored_at() < first)
        };
        if !listing.snapshots.iter().any(is_earlier) {
            return Ok(true);
        }
        Err(BackupError::PrefixInUse {
            cluster: UNATTRIBUTED_CLUSTER.to_owned(),
            location: context.store.location().to_owned(),
            newest: delta.name.to_string(),
            at: delta.stored_at(),
        })
    }

    /// Runs [`Self::check_unattributed`] on the newest delta whose cluster no manifest names, if the delta is so recent that
    /// its cluster must be assumed to exist.
    pub(super) async fn check_recent_unattributed(
        &self,
        context: &BackupContext,
        listing: &Listing,
    ) -> Result<(), BackupError> {
        let (period, now) = (context.settings.assumed_delta_period(), Timestamp::now());
        let is_recent_delta = |stored: &&StoredSnapshot| {
            stored.name.kind == SnapshotKind::Delta
                && context.manifests.is_unattributed(&stored.name)
                && is_recent(stored.name.created_on, period, now)
        };
        match listing.snapshots.iter().rfind(is_recent_delta) {
            Some(delta) => self.check_unattributed(context, listing, delta).await.map(drop),
            None => Ok(()),
        }
    }

    /// Removes the snapshots of other clusters from the listing. If this cluster has no snapshots yet, the listing is
    /// returned whole, because Druid may have restored the cluster from it. Of a cluster that Druid doesn't run, only the snapshots
    /// of its [timeline](super::chain::timeline) count.
    pub(super) fn own_snapshots(&self, context: &BackupContext, listing: Listing) -> Listing {
        if context.etcd.member().is_none() {
            return context.manifests.only_of(listing, &self.origin);
        }
        if self.own.is_none() {
            return listing;
        }
        let own = &self.origin.cluster;
        context.manifests.without_others(listing, own)
    }
}

/// Describes a cluster for messages to users.
pub(super) fn describe(origin: &Origin) -> String {
    let Origin {
        cluster,
        etcd_uid,
        since,
        ..
    } = origin;
    let uid = etcd_uid.as_deref().unwrap_or("unknown");
    format!("etcd cluster {cluster} (UID of its Etcd: {uid}; there since {since})")
}

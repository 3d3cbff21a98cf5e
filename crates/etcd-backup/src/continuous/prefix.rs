//! Finds the clusters that store their backups below the store's prefix, and fails if this cluster has to stop.
//! [`super::findings::precedence`] has the rules. This module applies them to a listing, and extends them to
//! *unattributed* snapshots, whose cluster no manifest names.

pub(super) mod watch;

use jiff::Timestamp;
use snapstore::{
    Listing, SnapshotKind, StoredSnapshot,
    timeline::{Fork, Owner, Record, Timeline},
};

use super::{
    chain::continuity::{last_event_happened, usable},
    context::BackupContext,
    facts::ClusterFacts,
    final_request,
    findings::precedence::{ClusterBackups, is_recent, must_yield_to},
};
use crate::continuous::handle::BackupError;

/// The words that messages use for the cluster of unattributed snapshots.
pub(super) const UNATTRIBUTED_CLUSTER: &str = "an unidentified etcd cluster";

/// The clusters that have snapshots in one listing.
#[derive(Debug)]
pub(super) struct PrefixClusters {
    /// The timeline of this cluster's next snapshot.
    pub(super) timeline: Timeline,
    /// This cluster's snapshots, if there are any.
    pub(super) own: Option<ClusterBackups>,
    pub(super) others: Vec<ClusterBackups>,
}

impl PrefixClusters {
    /// Reads the manifests that are needed to tell the clusters apart, and prepares the record of this cluster's timeline.
    pub(super) async fn read(context: &BackupContext, listing: &Listing) -> Result<Self, BackupError> {
        let cluster = context.cluster_id().ok_or(BackupError::ClusterIdUnknown)?;
        let read = context
            .manifests
            .look_up_listing(&context.store, listing, &cluster);
        read.await.map_err(|source| context.store_error(source))?;
        let mut all = context.manifests.clusters(listing);
        context.claims.note_silence(&mut all);
        let (own, mut others): (Vec<_>, Vec<_>) = all
            .into_iter()
            .partition(|backups| backups.timeline.id == cluster);
        let own = own.into_iter().next();
        // The end of another cluster matters only before this cluster's first snapshot.
        if own.is_none() {
            for other in &mut others {
                let snapshots = context
                    .manifests
                    .without_others(listing.clone(), &other.timeline.id);
                other.ending = final_request::ending(context, &snapshots).await?;
            }
        }
        let stored = context.manifests.trusted_timelines(listing);
        context
            .claims
            .claim(draft_record(context, &cluster), &stored, listing);
        let timeline = context.timeline().ok_or(BackupError::ClusterIdUnknown)?;
        Ok(Self {
            timeline,
            own,
            others,
        })
    }

    /// Fails with `PrefixInUse` if another cluster has precedence.
    pub(super) fn check_precedence(&self, context: &BackupContext) -> Result<(), BackupError> {
        let (own, now) = (self.own.as_ref(), Timestamp::now());
        let period = context.settings.assumed_delta_period();
        let Some(other) = must_yield_to(&self.timeline, own, &self.others, period, now) else {
            return Ok(());
        };
        if own.is_none() {
            context.claims.withdraw(&self.timeline.id);
        }
        Err(BackupError::PrefixInUse {
            cluster: describe(&other.timeline),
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
    /// of its [timeline](super::chain::generations) count.
    pub(super) fn own_snapshots(&self, context: &BackupContext, mut listing: Listing) -> Listing {
        if context.member().is_none() {
            return context.manifests.only_of(listing, &self.timeline);
        }
        if self.own.is_none() {
            listing
                .records
                .retain(|record| record.timeline != self.timeline.id);
            return listing;
        }
        let own = &self.timeline.id;
        context.manifests.without_others(listing, own)
    }
}

/// What this steward knows about its timeline, apart from the other timelines in the store.
fn draft_record(context: &BackupContext, id: &str) -> Record {
    let ClusterFacts {
        lineage, restoration, ..
    } = context.facts();
    if context.member().is_none() {
        return Record {
            id: id.to_owned(),
            lineage,
            ..context.state().origin
        };
    }

    let restored = restoration
        .as_ref()
        .and_then(|last| last.snapshot.as_ref()?.parse().ok());
    let parent = restored
        .and_then(|name| context.manifests.timeline_of(&name))
        .map(|parent| parent.id);
    let parent = parent.or_else(|| lineage.replaced().first().cloned());
    Record {
        id: id.to_owned(),
        owner: Owner {
            etcd: context.settings.etcd.clone(),
            etcd_uid: context.settings.etcd_uid.clone(),
            ..Owner::default()
        },
        lineage,
        parent: parent.map(|timeline| Fork {
            timeline,
            revision: restoration.as_ref().and_then(|last| last.revision),
            watched_until: None,
        }),
        chosen: restoration.as_ref().is_some_and(|last| last.is_chosen),
        // An Etcd never starts empty in place of its backups, and an automatic restore refuses a state that has lost keys.
        keys_compared: true,
        serving_since: restoration.and_then(|last| last.ended_at),
        ..Record::default()
    }
}

/// Describes a cluster for messages to users.
pub(super) fn describe(timeline: &Timeline) -> String {
    let Timeline {
        id, etcd_uid, since, ..
    } = timeline;
    let uid = etcd_uid.as_deref().unwrap_or("unknown");
    format!("etcd cluster {id} (UID of its Etcd: {uid}; in the store since {since})")
}

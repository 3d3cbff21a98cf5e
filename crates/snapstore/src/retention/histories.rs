//! Sorts the snapshots below a prefix into the histories of one Etcd, and those that it must leave alone.

use etcd_storage::chain::SnapshotKind;
use jiff::{SignedDuration, Timestamp};

use super::{decision::Disposition, manifests::Manifests, policy::Rules, rule::Rule};
use crate::{
    lineage::Origin,
    listing::{Listing, StoredSnapshot},
};

/// For this time, an abandoned history stays whole. It may have writes that a rewind or a recovery has given up.
const ABANDONED_RETENTION: SignedDuration = SignedDuration::from_hours(7 * 24);
/// Within this time, a backup owner notices a cluster without manifests that still uses the prefix.
const UNNAMED_RETENTION: SignedDuration = SignedDuration::from_hours(24);

/// The snapshots of one cluster. The revisions of two histories may overlap.
#[derive(Default)]
pub(super) struct History<'a> {
    pub(super) snapshots: Vec<&'a StoredSnapshot>,
    /// Set while all of them are kept, whatever the policy.
    pub(super) hold: Option<Disposition>,
}

#[derive(Default)]
pub(super) struct Histories<'a> {
    /// The oldest first. The last one is that of the present cluster.
    pub(super) own: Vec<History<'a>>,
    pub(super) foreign: Vec<(&'a StoredSnapshot, Disposition)>,
}

impl<'a> Histories<'a> {
    pub(super) fn new(listing: &'a Listing, manifests: &Manifests, rules: &Rules, now: Timestamp) -> Self {
        let all = listing.snapshots.iter();
        let Some(cluster) = &rules.cluster else {
            return Self {
                own: vec![History {
                    snapshots: all.collect(),
                    hold: None,
                }],
                ..Self::default()
            };
        };
        let of_other_etcd = Disposition::keep(Rule::OtherEtcd, None);
        let Some(present) = manifests.origins().find(|origin| origin.cluster == *cluster) else {
            let kept = Disposition::keep(Rule::NoVerifiedChain, None);
            return Self {
                foreign: all.map(|stored| (stored, kept)).collect(),
                ..Self::default()
            };
        };
        let clusters = own_clusters(present, manifests, rules);
        // Only a snapshot ends a hold. While the cluster hibernates or its backups fail, nobody would notice a mistake.
        let hold = |rule, from: Timestamp, time: SignedDuration| {
            let until = from.checked_add(time).unwrap_or(Timestamp::MAX);
            (present.until.min(now) < until).then(|| Disposition::keep(rule, (until > now).then_some(until)))
        };
        let mut histories = Self::default();
        for (at, origin) in clusters.iter().enumerate() {
            let abandoned_at = clusters.get(at + 1).map(|next| next.since.max(origin.until));
            histories.own.push(History {
                snapshots: Vec::new(),
                hold: abandoned_at.and_then(|time| hold(Rule::EarlierHistory, time, ABANDONED_RETENTION)),
            });
        }
        let unnamed = if rules.is_second_store {
            Some(Disposition::keep(Rule::UnknownCluster, None))
        } else {
            hold(Rule::UnknownCluster, present.since, UNNAMED_RETENTION)
        };
        let only_cluster = manifests.only_cluster(listing);
        for stored in all {
            let named = match manifests.get(stored) {
                Some(summary) => summary.cluster.as_deref(),
                None => only_cluster
                    .filter(|_| stored.name.kind == SnapshotKind::Delta && stored.manifest.is_some()),
            };
            let place = match (named, unnamed) {
                (Some(id), _) => clusters
                    .iter()
                    .position(|own| own.cluster == id)
                    .ok_or(of_other_etcd),
                (None, Some(kept)) => Err(kept),
                // The cluster of that time may have continued it, as after a takeover from etcd-druid.
                (None, None) => Ok(clusters
                    .iter()
                    .rposition(|own| own.since <= stored.taken_at())
                    .unwrap_or(0)),
            };
            match place {
                Ok(at) => histories.own[at].snapshots.push(stored),
                Err(kept) => histories.foreign.push((stored, kept)),
            }
        }
        histories
    }
}

/// The clusters that `present` has replaced, the oldest first, and then itself. Those of another Etcd aren't among them, even
/// if `present` was restored from one: that Etcd may only hibernate.
fn own_clusters<'m>(present: &'m Origin, manifests: &'m Manifests, rules: &Rules) -> Vec<&'m Origin> {
    let is_own = |other: &Origin| match &other.etcd_uid {
        Some(uid) => present.was_run_by(uid),
        // Manifests of release 304eeaf name no Etcd.
        None => !rules.is_second_store,
    };
    let mut clusters: Vec<_> = manifests
        .origins()
        .filter(|other| present.replaces(other) && is_own(other))
        .collect();
    clusters.sort_by_key(|origin| origin.since);
    clusters.push(present);
    clusters
}

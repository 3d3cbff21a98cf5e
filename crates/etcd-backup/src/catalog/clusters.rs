//! Chooses the cluster whose snapshots a restore uses.
//!
//! # Invariants
//!
//! - A manifest that is rejected as damaged or forged may stop a restore, but must not send it back to an earlier
//!   cluster. That would silently bring back data that a restore or a rewind has abandoned.
//! - If the Etcd has snapshots in the store, those of unrelated Etcds are used only if one is requested by name.
//!
//! # Example
//!
//! An Etcd ran cluster `a` until a rewind at 12:00 made cluster `b`. The newest state comes from `b`, and the state at
//! 11:00 from `a`. If the manifest of the only full snapshot of `b` is lost, the manifests of its deltas still name
//! `b`. So `b` is still chosen, the full snapshot is marked as unusable, and the restore stops instead of using `a`.

use snapstore::{SnapshotKind, SnapshotName, lineage::Origin, manifest::SnapshotMetadata};

use super::RestorePoint;

/// A snapshot and what its manifest claims, whether or not that manifest is accepted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SnapshotClaim<'a> {
    pub(crate) name: &'a SnapshotName,
    /// `None` if there is no manifest that can be decoded.
    pub(crate) metadata: Option<&'a SnapshotMetadata>,
    /// Whether there is a manifest, and it fails its check.
    pub(crate) is_rejected: bool,
}

impl<'a> SnapshotClaim<'a> {
    fn cluster(&self) -> Option<&'a str> {
        self.metadata?.cluster_id.as_deref()
    }

    fn is_full_of(&self, cluster: &str) -> bool {
        self.name.kind == SnapshotKind::Full && self.cluster() == Some(cluster)
    }
}

/// Whether a chain may use a snapshot, given the chosen cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Eligibility {
    Candidate,
    OfOtherCluster,
    /// The snapshot can't be used, for this reason. But it may be of the chosen cluster, so it counts as damage instead
    /// of being ignored.
    Unusable(String),
}

/// The Etcd and the point for which a cluster is to be chosen.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClusterQuery<'a> {
    pub(crate) etcd_uid: &'a str,
    /// Snapshots of this cluster count as the Etcd's, whichever UID they have.
    pub(crate) running: Option<&'a str>,
    pub(crate) point: &'a RestorePoint,
}

/// The clusters that the manifests name.
///
/// Rejected manifests count only for a cluster that has no accepted ones. Its signing key may just be missing, and then
/// the restore has to fail instead of choosing an earlier cluster.
pub(crate) fn origins(snapshots: &[SnapshotClaim<'_>]) -> Vec<Origin> {
    Origin::most_trusted(snapshots.iter().filter_map(|snapshot| {
        let is_accepted = !snapshot.is_rejected;
        Some((snapshot.metadata?.origin(snapshot.name)?, is_accepted))
    }))
}

impl ClusterQuery<'_> {
    /// Returns a filter for the deltas whose manifests the choice needs, in addition to those of all `fulls`.
    ///
    /// There may be thousands of deltas, so none is needed if all full snapshots are of one cluster. For the newest
    /// state, only those after the chosen cluster's newest full snapshot are. A foreign delta among the others is still
    /// detected when a chain includes it.
    pub(crate) fn needed_deltas(
        &self,
        fulls: &[SnapshotClaim<'_>],
    ) -> impl Fn(&SnapshotName) -> bool + use<> {
        let origins = origins(fulls);
        let cluster = self
            .choose(fulls, &origins)
            .or_else(|| Some(Origin::latest(&origins)?.cluster.clone()));
        let is_own = |full: &SnapshotClaim<'_>| full.cluster() == cluster.as_deref();
        let is_mixed = !fulls.iter().all(is_own);
        let own = fulls.iter().filter(|full| is_own(full));
        let newest = own
            .map(|full| (full.name.last_revision, full.name.created_on))
            .max();
        let newest = newest.filter(|_| *self.point == RestorePoint::Latest);
        move |delta| {
            is_mixed
                && newest
                    .is_none_or(|(revision, time)| delta.last_revision > revision || delta.created_on > time)
        }
    }

    /// The eligibility of each of `snapshots`, in their order.
    pub(crate) fn eligibilities(&self, snapshots: &[SnapshotClaim<'_>]) -> Vec<Eligibility> {
        let origins = origins(snapshots);
        if let Some(cluster) = self.choose(snapshots, &origins) {
            return restrict_to_cluster(&cluster, snapshots);
        }
        self.without_other_times(snapshots, &origins)
    }

    /// The eligibilities if no cluster was chosen, as for a new Etcd, or a cluster that Druid doesn't run. Any snapshot may be
    /// used, except those of timelines that were abandoned before the point, or began after it. Their revisions may overlap.
    fn without_other_times(&self, snapshots: &[SnapshotClaim<'_>], origins: &[Origin]) -> Vec<Eligibility> {
        let revisions = |origin: &Origin| {
            let own = snapshots
                .iter()
                .filter(|snapshot| snapshot.cluster() == Some(&origin.cluster));
            own.map(|snapshot| snapshot.name.last_revision)
                .collect::<Vec<_>>()
        };
        let mut begun = self.begun_by_point(snapshots, origins.to_vec());
        if let RestorePoint::Revision(revision) = self.point {
            let has_reached = |origin: &Origin| revisions(origin).iter().any(|last| last >= revision);
            if begun.iter().any(has_reached) {
                begun.retain(has_reached);
            }
        }
        let is_current = |origin: &&Origin| origin.is_current_among(&begun);
        let current: Vec<_> = begun.iter().filter(is_current).collect();
        let is_later = |origin: &&Origin| {
            !begun.contains(origin) && begun.iter().any(|earlier| origin.replaces(earlier))
        };
        let later: Vec<_> = origins.iter().filter(is_later).collect();
        let beginnings: Vec<_> = current
            .iter()
            .filter_map(|origin| Some((origin.since, revisions(origin).into_iter().min()?)))
            .collect();
        let abandoned = begun.iter().filter(|origin| !is_current(origin));
        let others: Vec<_> = abandoned.chain(later.iter().copied()).collect();
        // A snapshot from before a timeline began, but with later revisions, has what a restore has abandoned.
        let is_out_of_place = |name: &SnapshotName| {
            beginnings
                .iter()
                .any(|(since, first)| name.created_on < *since && name.last_revision > *first)
                || later.iter().any(|origin| name.created_on > origin.since)
        };
        let eligibility = |snapshot: &SnapshotClaim<'_>| match snapshot.cluster() {
            Some(cluster) if others.iter().any(|origin| origin.cluster == cluster) => {
                Eligibility::OfOtherCluster
            }
            None if is_out_of_place(snapshot.name) => Eligibility::OfOtherCluster,
            Some(_) | None => Eligibility::Candidate,
        };
        snapshots.iter().map(eligibility).collect()
    }

    /// The ID of the cluster that the Etcd had at the point, or `None` if the Etcd has stored nothing here.
    ///
    /// If the point is a snapshot, this is the cluster that its manifest names, whichever Etcd has stored it.
    pub(crate) fn choose(&self, snapshots: &[SnapshotClaim<'_>], origins: &[Origin]) -> Option<String> {
        if let RestorePoint::Snapshot(name) = self.point {
            let named = snapshots
                .iter()
                .find(|snapshot| snapshot.name.to_string() == *name);
            return named?.cluster().map(str::to_owned);
        }
        let is_own = |origin: &&Origin| {
            origin.was_run_by(self.etcd_uid) || Some(origin.cluster.as_str()) == self.running
        };
        let own: Vec<_> = origins.iter().filter(is_own).collect();
        // An Etcd that was deleted and created again can go back to earlier points, in the timelines that its clusters
        // have replaced.
        let is_ancestor = |origin: &Origin| {
            *self.point != RestorePoint::Latest && own.iter().any(|own| own.replaces(origin))
        };
        let reachable = origins
            .iter()
            .filter(|origin| is_own(origin) || is_ancestor(origin));
        // For a point before all clusters, the first one is chosen, and the search for a chain decides about the point.
        let first = reachable.clone().min_by_key(|origin| origin.since);
        let begun = self.begun_by_point(snapshots, reachable.cloned().collect());
        Origin::latest(&begun)
            .or(first)
            .map(|origin| origin.cluster.clone())
    }

    /// Filters `origins` to the clusters that had begun by the point. For a revision, these are the clusters with a
    /// snapshot that ends at or before it.
    fn begun_by_point(&self, snapshots: &[SnapshotClaim<'_>], mut origins: Vec<Origin>) -> Vec<Origin> {
        origins.retain(|origin| match self.point {
            RestorePoint::Time(time) => origin.since <= *time,
            RestorePoint::Revision(revision) => snapshots.iter().any(|snapshot| {
                snapshot.cluster() == Some(origin.cluster.as_str())
                    && snapshot.name.last_revision <= *revision
            }),
            RestorePoint::Latest => true,
            RestorePoint::Snapshot(_) => false,
        });
        origins
    }
}

/// The eligibility of each of `snapshots`, once `cluster` is chosen.
fn restrict_to_cluster(cluster: &str, snapshots: &[SnapshotClaim<'_>]) -> Vec<Eligibility> {
    let own_fulls = snapshots.iter().filter(|snapshot| snapshot.is_full_of(cluster));
    let newest_full = own_fulls.map(|full| full.name.created_on).max();
    let eligibility = |snapshot: &SnapshotClaim<'_>| match snapshot.cluster() {
        Some(named) if named == cluster => Eligibility::Candidate,
        // A delta that names no cluster may be this one's. If a chain needs it, its manifest is checked then.
        None if snapshot.name.kind == SnapshotKind::Delta => Eligibility::Candidate,
        // This may be the cluster's newest full snapshot, with a damaged manifest. As a candidate, it is reported when
        // a chain would begin with it.
        None if snapshot.is_rejected && Some(snapshot.name.created_on) >= newest_full => {
            Eligibility::Candidate
        }
        // Only deltas name the cluster, so this may be their full snapshot, which has lost its manifest.
        None if newest_full.is_none() => Eligibility::Unusable(format!(
            "no manifest says that it is of cluster {cluster}, like the newest deltas"
        )),
        // Any other full snapshot that names no cluster, such as one taken by hand, counts as foreign.
        Some(_) | None => Eligibility::OfOtherCluster,
    };
    snapshots.iter().map(eligibility).collect()
}

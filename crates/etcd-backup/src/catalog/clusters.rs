//! Chooses the cluster whose snapshots a restore uses. A manifest that is damaged or forged may stop a restore, but must not
//! make it go back to an earlier cluster.

use std::collections::BTreeSet;

use snapstore::{SnapshotKind, SnapshotName, lineage::Origin, manifest::SnapshotMetadata};

use super::RestorePoint;

/// A snapshot whose manifest was looked up.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Described<'a> {
    pub(crate) name: &'a SnapshotName,
    /// `None` if there is no manifest that can be decoded.
    pub(crate) metadata: Option<&'a SnapshotMetadata>,
    /// Whether there is a manifest, and it fails its check.
    pub(crate) is_rejected: bool,
}

impl<'a> Described<'a> {
    fn cluster(&self) -> Option<&'a str> {
        self.metadata?.cluster_id.as_deref()
    }

    fn is_full_of(&self, cluster: &str) -> bool {
        self.name.kind == SnapshotKind::Full && self.cluster() == Some(cluster)
    }
}

/// What the choice of a cluster means for a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Standing {
    Candidate,
    OfOtherCluster,
    /// It may be of the chosen cluster, so a restore must not pass it over. Has the reason.
    Unusable(String),
}

/// Whose snapshots are wanted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wanted<'a> {
    pub(crate) etcd_uid: &'a str,
    /// Snapshots of this cluster count as the Etcd's, whichever UID they have.
    pub(crate) running: Option<&'a str>,
    pub(crate) point: &'a RestorePoint,
}

/// The clusters that the snapshots are of. Rejected manifests count only for a cluster that has no others: its signing key may
/// be missing, and then nothing is restored.
pub(crate) fn origins(snapshots: &[Described<'_>]) -> Vec<Origin> {
    let accepted = snapshots.iter().filter(|snapshot| !snapshot.is_rejected);
    let accepted: BTreeSet<_> = accepted.map(Described::cluster).collect();
    let counted = snapshots
        .iter()
        .filter(|snapshot| !snapshot.is_rejected || !accepted.contains(&snapshot.cluster()));
    Origin::by_cluster(counted.filter_map(|snapshot| snapshot.metadata?.origin(snapshot.name)))
}

impl Wanted<'_> {
    /// Selects the deltas whose manifests the choice needs besides those of all `fulls`. There may be thousands, and a foreign
    /// one among the others is found when a plan has it.
    pub(crate) fn needed_deltas(&self, fulls: &[Described<'_>]) -> impl Fn(&SnapshotName) -> bool + use<> {
        let origins = origins(fulls);
        let cluster = self
            .choose(fulls, &origins)
            .or_else(|| Some(Origin::latest(&origins)?.cluster.clone()));
        let is_own = |full: &Described<'_>| full.cluster() == cluster.as_deref();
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

    /// The standing of each of `snapshots`, in their order.
    pub(crate) fn standings(&self, snapshots: &[Described<'_>]) -> Vec<Standing> {
        let origins = origins(snapshots);
        if let Some(cluster) = self.choose(snapshots, &origins) {
            return only_of(&cluster, snapshots);
        }
        // A new Etcd takes whatever it finds, except for histories that had been abandoned by then.
        let begun = self.begun(snapshots, origins);
        let is_abandoned = |origin: &&Origin| !origin.is_current_among(&begun);
        let abandoned: Vec<_> = begun
            .iter()
            .filter(is_abandoned)
            .map(|origin| origin.cluster.as_str())
            .collect();
        let standing = |snapshot: &Described<'_>| match snapshot.cluster() {
            Some(cluster) if abandoned.contains(&cluster) => Standing::OfOtherCluster,
            _ => Standing::Candidate,
        };
        snapshots.iter().map(standing).collect()
    }

    /// The cluster that the Etcd had at the point. `None` if it has stored nothing here.
    pub(crate) fn choose(&self, snapshots: &[Described<'_>], origins: &[Origin]) -> Option<String> {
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
        // The history of an Etcd that was created again reaches back into that of the deleted one.
        let is_ancestor = |origin: &Origin| {
            *self.point != RestorePoint::Latest && own.iter().any(|own| own.replaces(origin))
        };
        let history = origins
            .iter()
            .filter(|origin| is_own(origin) || is_ancestor(origin));
        let first = history.clone().min_by_key(|origin| origin.since);
        let begun = self.begun(snapshots, history.cloned().collect());
        Origin::latest(&begun)
            .or(first)
            .map(|origin| origin.cluster.clone())
    }

    /// Those of `origins` that existed at the point, or before.
    fn begun(&self, snapshots: &[Described<'_>], mut origins: Vec<Origin>) -> Vec<Origin> {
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

/// Full snapshots that name no cluster aren't used either.
fn only_of(cluster: &str, snapshots: &[Described<'_>]) -> Vec<Standing> {
    let own_fulls = snapshots.iter().filter(|snapshot| snapshot.is_full_of(cluster));
    let newest_full = own_fulls.map(|full| full.name.created_on).max();
    let standing = |snapshot: &Described<'_>| match snapshot.cluster() {
        Some(named) if named == cluster => Standing::Candidate,
        // These may be this cluster's. A plan that needs one checks its manifest.
        None if snapshot.name.kind == SnapshotKind::Delta => Standing::Candidate,
        None if snapshot.is_rejected && Some(snapshot.name.created_on) >= newest_full => Standing::Candidate,
        None if newest_full.is_none() => Standing::Unusable(format!(
            "no manifest says that it is of cluster {cluster}, like the newest deltas"
        )),
        Some(_) | None => Standing::OfOtherCluster,
    };
    snapshots.iter().map(standing).collect()
}

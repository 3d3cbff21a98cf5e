//! What the members have recorded in Kubernetes.

use std::collections::{BTreeMap, BTreeSet};

use api::v1alpha1::{BootstrapDecision, EtcdMemberStatus};
use snapstore::lineage::Lineage;

use crate::decision::input::{ConfiguredMembers, RecoveryRole};

/// The records of all members, and the controller's orders for this one. The default means that they can't be read.
#[derive(Debug, Clone, Default)]
pub struct Records {
    /// The status of each member that has a record, this member included, by member name.
    pub statuses: BTreeMap<String, EtcdMemberStatus>,
    /// Whether no read has failed.
    pub is_readable: bool,
    /// Whether no read has failed, and every wanted member has an `EtcdMember`.
    pub is_complete: bool,
    /// Whether this member was bootstrapped before.
    pub bootstrapped_before: bool,
    /// Whether this member was created by a scale-out.
    pub created_as_learner: bool,
    /// Whether this member is being removed from its cluster.
    pub is_leaving: bool,
    pub configured_members: ConfiguredMembers,
    pub recovery: RecoveryRole,
}

impl Records {
    /// The IDs of the clusters that the members were last in. After a restore, only the restored cluster counts: the
    /// records of the other members are stale until they have joined it.
    pub fn clusters(&self) -> BTreeSet<String> {
        match EtcdMemberStatus::restored_cluster(self.statuses.values()) {
            Some(restored) => BTreeSet::from([restored.to_owned()]),
            None => self
                .statuses
                .values()
                .filter_map(|status| status.cluster_id.clone())
                .collect(),
        }
    }

    /// Whether the member's last recorded decision was to form a new cluster.
    pub fn is_founder(&self, member: &str) -> bool {
        let bootstrap = self
            .statuses
            .get(member)
            .and_then(|status| status.bootstrap.as_ref());
        bootstrap.is_some_and(|bootstrap| bootstrap.decision == BootstrapDecision::NewCluster)
    }

    /// Describes the revisions that no snapshot had when the backup owner last reported. `None` if none has reported.
    pub fn describe_uncovered(&self) -> Option<String> {
        let snapshots = self.statuses.values().map(|status| &status.snapshots);
        let newest =
            snapshots.max_by_key(|snapshots| snapshots.covered_until.as_ref().map(|until| until.0))?;
        let until = newest.covered_until.as_ref()?.0;
        let count = match newest.uncovered_revisions {
            Some(0) => "at the last report, no revision was missing from the backups".to_owned(),
            Some(count) => {
                format!(
                    "at the last report, the backups lacked {count} of the cluster's revisions, and more may \
                     have been written since"
                )
            }
            None => "the number of revisions missing from the backups is unknown".to_owned(),
        };
        Some(format!("{count}, and the backups were complete up to {until}"))
    }
}

/// The lineage of the cluster in a member's status.
pub fn recorded_lineage(status: &EtcdMemberStatus) -> Lineage {
    let Some(cluster) = status.cluster_id.as_deref() else {
        return Lineage::default();
    };
    let made = lineage_of_restoration(cluster, status);
    Lineage::of(cluster, [&Lineage::from(status.lineage.clone()), &made])
}

/// The lineage according to the member's own restore. Releases up to 0.2.0 wrote no `lineage`, but did record which
/// clusters a restore had replaced.
fn lineage_of_restoration(cluster: &str, status: &EtcdMemberStatus) -> Lineage {
    let restoration = status.restoration_of_cluster().into_iter();
    let replaced = restoration.flat_map(|made| &made.replaced_cluster_ids);
    std::iter::once(cluster)
        .chain(replaced.map(String::as_str))
        .collect()
}

#[cfg(test)]
mod tests {
    use api::v1alpha1::{Restoration, RestorationStatus, RestorationType};
    use jiff::Timestamp;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

    use super::*;

    fn current_clusters(statuses: &[EtcdMemberStatus]) -> BTreeSet<String> {
        let names = (0..).map(|ordinal| format!("t1-{ordinal}"));
        let statuses = names.zip(statuses.iter().cloned()).collect();
        Records {
            statuses,
            ..Records::default()
        }
        .clusters()
    }

    /// A member in `cluster`. `restored` has the start time of its last restore, and the cluster that it made.
    fn status(cluster: &str, restored: Option<(i64, &str)>) -> EtcdMemberStatus {
        EtcdMemberStatus {
            cluster_id: Some(cluster.to_owned()).filter(|id| !id.is_empty()),
            last_restoration: restored.map(|(second, cluster)| Restoration {
                status: RestorationStatus::Success,
                cluster_id: Some(cluster.to_owned()),
                ..Restoration::started(
                    RestorationType::FromSnapshot,
                    Time(Timestamp::from_second(second).unwrap()),
                )
            }),
            ..EtcdMemberStatus::default()
        }
    }

    #[test]
    fn a_restored_cluster_replaces_older_records() {
        for (statuses, expected) in [
            (vec![status("", None), status("", None)], ""),
            (vec![status("a", None), status("a", None)], "a"),
            (vec![status("a", None), status("b", None)], "a b"),
            (vec![status("b", Some((1, "b"))), status("a", None)], "b"),
            (
                vec![status("b", Some((1, "b"))), status("c", Some((2, "c")))],
                "c",
            ),
            // A volume from before the restore was mounted again on purpose.
            (vec![status("a", Some((1, "b"))), status("a", None)], "a"),
        ] {
            let found: Vec<_> = current_clusters(&statuses).into_iter().collect();
            assert_eq!(found.join(" "), expected, "{statuses:?}");
        }
    }

    #[test]
    fn the_later_restore_counts_whatever_the_clocks_say() {
        let mut later = status("c", Some((1, "c")));
        later.last_restoration.as_mut().unwrap().replaced_cluster_ids = vec!["b".to_owned()];
        let found = current_clusters(&[status("b", Some((2, "b"))), later]);
        assert_eq!(found, BTreeSet::from(["c".to_owned()]));
    }
}

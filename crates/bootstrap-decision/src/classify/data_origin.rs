//! Decides whether intact data belongs to this Etcd's cluster:
//!
//! - If the other members run a cluster with a quorum, that is this Etcd's cluster.
//! - Otherwise the records decide. Data of a cluster that isn't recorded doesn't belong to this Etcd.
//! - Without records, the cluster that a majority of the volumes belongs to counts. Data that could serve
//!   without the other members remains unconfirmed until enough of them have reported what they have.

use std::collections::BTreeSet;

use api::quorum::majority;

use crate::facts::VolumeContents;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DataOrigin {
    /// This Etcd's cluster, or at least nothing contradicts that.
    ThisEtcd,
    OtherCluster,
    /// The origin of the data can't be decided yet.
    Unconfirmed,
}

/// What the decision depends on. Clusters are given by their IDs in hexadecimal.
#[derive(Debug)]
pub(super) struct OriginInput<'a> {
    /// The cluster of the data.
    pub(super) data_cluster: &'a str,
    /// The number of voters in the data, if it lists them.
    pub(super) voters: Option<usize>,
    /// The cluster that a quorum of the other members runs, if one answers.
    pub(super) running_cluster: Option<&'a str>,
    /// The clusters that the members have recorded.
    pub(super) recorded_clusters: &'a BTreeSet<String>,
    /// Whether the records of all members could be read, and not only the one on this volume.
    pub(super) has_all_records: bool,
    /// The contents of all other wanted members' volumes.
    pub(super) peer_volumes: Vec<&'a VolumeContents>,
}

impl OriginInput<'_> {
    pub(super) fn decide(&self) -> DataOrigin {
        if let Some(running) = self.running_cluster {
            return if running == self.data_cluster {
                DataOrigin::ThisEtcd
            } else {
                DataOrigin::OtherCluster
            };
        }
        let is_recorded = self.recorded_clusters.contains(self.data_cluster);
        match (is_recorded, self.recorded_clusters.len()) {
            (false, 0) => self.decide_by_volumes(),
            (false, _) => DataOrigin::OtherCluster,
            (true, 1) if self.has_all_records => DataOrigin::ThisEtcd,
            (true, 1) => self.decide_by_volumes(),
            (true, _) => self.decide_between_records(),
        }
    }

    /// Explains the decision to users. `peer_volumes` describes the other members' volumes.
    pub(super) fn describe(&self, peer_volumes: &str) -> String {
        let recorded: Vec<_> = self.recorded_clusters.iter().map(String::as_str).collect();
        let own = match (self.running_cluster, recorded.as_slice()) {
            (Some(running), _) => format!("the other members run cluster {running}"),
            (None, []) => "no cluster of this Etcd is recorded".to_owned(),
            (None, recorded) => format!("this Etcd has recorded cluster {}", recorded.join(" and ")),
        };
        let separator = if peer_volumes.is_empty() { "" } else { ", " };
        format!(
            "the data is of cluster {}, {own}{separator}{peer_volumes}",
            self.data_cluster
        )
    }

    /// Members have recorded different clusters: the data is only used if no other member can have data of
    /// another one.
    fn decide_between_records(&self) -> DataOrigin {
        let may_have_other_data = |contents: &&VolumeContents| match contents {
            VolumeContents::Unknown | VolumeContents::Starting => true,
            _ => contents
                .cluster_id()
                .is_some_and(|cluster| cluster != self.data_cluster),
        };
        if self.peer_volumes.iter().any(may_have_other_data) {
            DataOrigin::Unconfirmed
        } else {
            DataOrigin::ThisEtcd
        }
    }

    /// Decides by the other members' volumes, if no cluster is recorded, or only on this volume.
    fn decide_by_volumes(&self) -> DataOrigin {
        let majority_of_wanted = majority(self.peer_volumes.len() + 1);
        let clusters = || {
            self.peer_volumes
                .iter()
                .filter_map(|contents| contents.cluster_id())
        };
        let volumes_of = |cluster: &str| clusters().filter(|other| *other == cluster).count();
        let other_clusters: BTreeSet<_> = clusters().filter(|id| *id != self.data_cluster).collect();
        let runs_other_cluster = |contents: &&VolumeContents| match contents {
            VolumeContents::Running(cluster) => cluster != self.data_cluster,
            _ => false,
        };
        if self.peer_volumes.iter().any(runs_other_cluster) {
            // It may serve clients even though it doesn't answer this member.
            return DataOrigin::Unconfirmed;
        }
        if other_clusters
            .iter()
            .any(|id| volumes_of(id) >= majority_of_wanted)
        {
            return DataOrigin::OtherCluster;
        }
        if !other_clusters.is_empty() {
            return if 1 + volumes_of(self.data_cluster) >= majority_of_wanted {
                DataOrigin::ThisEtcd
            } else {
                DataOrigin::Unconfirmed
            };
        }
        let needs_others = self
            .voters
            .is_some_and(|voters| majority(voters) >= majority_of_wanted);
        let reports = self
            .peer_volumes
            .iter()
            .filter(|contents| ***contents != VolumeContents::Unknown);
        if needs_others || reports.count() >= majority_of_others(self.peer_volumes.len()) {
            DataOrigin::ThisEtcd
        } else {
            DataOrigin::Unconfirmed
        }
    }
}

/// Like [`majority`], but 0 if there are no others.
fn majority_of_others(others: usize) -> usize {
    if others == 0 { 0 } else { majority(others) }
}

#[cfg(test)]
mod tests {
    use super::{DataOrigin::*, *};

    fn contents(letter: char) -> VolumeContents {
        match letter {
            'e' => VolumeContents::Empty,
            's' => VolumeContents::Starting,
            'd' => VolumeContents::Damaged,
            'A' | 'B' => VolumeContents::Intact(letter.to_lowercase().to_string()),
            'a' | 'b' => VolumeContents::Running(letter.to_string()),
            _ => VolumeContents::Unknown,
        }
    }

    /// The running cluster, those that are recorded, whether all records were read, voters, the other members' volumes,
    /// and the expected origin. The data is of cluster `a`. Each volume is a letter: `-` unknown, `e` empty, `s`
    /// starting without data, `d` damaged, `A` or `B` data of that cluster, `a` or `b` running in it.
    type Row = (&'static str, &'static str, bool, usize, &'static str, DataOrigin);

    fn check(rows: &[Row]) {
        for (running, recorded, has_all_records, voters, volumes, expected) in rows {
            let recorded: BTreeSet<_> = recorded.split_whitespace().map(str::to_owned).collect();
            let volumes: Vec<_> = volumes.chars().map(contents).collect();
            let input = OriginInput {
                data_cluster: "a",
                voters: Some(*voters),
                running_cluster: Some(*running).filter(|running| !running.is_empty()),
                recorded_clusters: &recorded,
                has_all_records: *has_all_records,
                peer_volumes: volumes.iter().collect(),
            };
            assert_eq!(input.decide(), *expected, "{input:?}");
        }
    }

    #[test]
    fn decides_the_origin_by_running_and_recorded_clusters() {
        check(&[
            // The other members run a cluster.
            ("a", "", true, 3, "--", ThisEtcd),
            ("b", "", true, 3, "AA", OtherCluster),
            ("a", "b", true, 3, "--", ThisEtcd),
            ("b", "a", true, 3, "A-", OtherCluster),
            // All records were read: the other members aren't needed.
            ("", "a", true, 3, "--", ThisEtcd),
            ("", "a", true, 1, "--", ThisEtcd),
            ("", "a", true, 1, "", ThisEtcd),
            // Another cluster is recorded.
            ("", "b", true, 3, "AA", OtherCluster),
            ("", "b", true, 3, "--", OtherCluster),
            ("", "b", false, 1, "", OtherCluster),
            // Two clusters are recorded.
            ("", "a b", true, 3, "A-", Unconfirmed),
            ("", "a b", true, 3, "AB", Unconfirmed),
            ("", "a b", true, 3, "Ae", ThisEtcd),
            ("", "a b", true, 1, "ee", ThisEtcd),
            ("", "a b", true, 1, "se", Unconfirmed),
            ("", "b c", true, 1, "ee", OtherCluster),
        ]);
    }

    #[test]
    fn decides_the_origin_by_volumes() {
        check(&[
            // No cluster is recorded, for example because the Etcd was deleted and created again.
            ("", "", true, 3, "--", ThisEtcd),
            ("", "", true, 3, "A-", ThisEtcd),
            ("", "", true, 3, "AB", ThisEtcd),
            ("", "", true, 3, "BB", OtherCluster),
            ("", "", true, 3, "B-", Unconfirmed),
            ("", "", true, 3, "Bd", Unconfirmed),
            ("", "", true, 1, "", ThisEtcd),
            // With fewer voters than wanted members, the data could serve without the others.
            ("", "", true, 1, "--", Unconfirmed),
            ("", "", true, 1, "e-", Unconfirmed),
            ("", "", true, 1, "ee", ThisEtcd),
            ("", "", true, 1, "es", ThisEtcd),
            ("", "", true, 1, "AA", ThisEtcd),
            ("", "", true, 1, "BB", OtherCluster),
            ("", "", true, 3, "AA--", Unconfirmed),
            ("", "", true, 3, "AAe-", ThisEtcd),
            ("", "", true, 4, "----", ThisEtcd),
            // Only this volume has a record.
            ("", "a", false, 3, "--", ThisEtcd),
            ("", "a", false, 1, "--", Unconfirmed),
            ("", "a", false, 1, "ee", ThisEtcd),
            ("", "a", false, 3, "BB", OtherCluster),
            // A member runs in another cluster, which may serve clients.
            ("", "a", false, 3, "Ab", Unconfirmed),
            ("", "", true, 3, "Ab", Unconfirmed),
            ("", "a", false, 3, "a-", ThisEtcd),
        ]);
    }

    #[test]
    fn data_without_voters_needs_confirmation() {
        let recorded = BTreeSet::new();
        let unknown = VolumeContents::Unknown;
        let input = OriginInput {
            data_cluster: "a",
            voters: None,
            running_cluster: None,
            recorded_clusters: &recorded,
            has_all_records: true,
            peer_volumes: vec![&unknown, &unknown],
        };
        assert_eq!(input.decide(), Unconfirmed);
    }
}

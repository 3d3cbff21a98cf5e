//! Decides whether intact data belongs to this Etcd's cluster. The strongest evidence that is available counts:
//!
//! 1. If the other members run a cluster with a quorum, that is this Etcd's cluster.
//! 2. Otherwise the records decide. If they name any cluster, data of another one doesn't belong to this Etcd.
//! 3. If the records are missing or incomplete, the cluster on a majority of the volumes is this Etcd's.
//!
//! # Invariants
//!
//! - Data whose quorum is a majority of the wanted members starts unless something contradicts it. Two such clusters
//!   can't both have a quorum, so it needn't wait for reports.
//! - Data with fewer voters could serve beside another cluster. Unless the complete records confirm it, it waits for
//!   the reports of other members.
//!
//! # Example
//!
//! An Etcd of three members is created again, so nothing is recorded. `main-0` has data of cluster `a` with itself as
//! the only voter, and would serve at once. While the others don't answer, the data is `Unconfirmed`. If both report
//! cluster `b`, it is `OtherCluster`. If both report empty volumes, it is `ThisEtcd`.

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
    /// Whether the `EtcdMember` of every member was read, and at least one of them names a cluster.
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
            // A record that couldn't be read may name a newer cluster.
            (true, 1) => self.decide_by_volumes(),
            (true, _) => self.decide_between_records(),
        }
    }

    /// Explains the decision to users. `peer_volumes` describes the other members' volumes.
    pub(super) fn describe(&self, peer_volumes: &str) -> String {
        let recorded: Vec<_> = self.recorded_clusters.iter().map(String::as_str).collect();
        let own = match (self.running_cluster, recorded.as_slice()) {
            (Some(running), _) => format!("the other members run cluster {running}"),
            (None, []) => "no cluster ID is recorded for this Etcd".to_owned(),
            (None, recorded) => format!("this Etcd has recorded cluster {}", recorded.join(" and ")),
        };
        let separator = if peer_volumes.is_empty() { "" } else { ", " };
        format!(
            "the data belongs to cluster {}, {own}{separator}{peer_volumes}",
            self.data_cluster
        )
    }

    /// The members have recorded different clusters, among them that of the data. The data is used only if no other
    /// member can have data of another cluster.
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

    /// Decides by the other members' volumes. Used when no cluster is recorded, or the records are incomplete.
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
            // That cluster may serve clients, even though its etcds haven't answered this member.
            return DataOrigin::Unconfirmed;
        }
        if other_clusters
            .iter()
            .any(|id| volumes_of(id) >= majority_of_wanted)
        {
            return DataOrigin::OtherCluster;
        }
        // The volumes disagree, so this data needs a majority of them, its own included.
        if !other_clusters.is_empty() {
            return if 1 + volumes_of(self.data_cluster) >= majority_of_wanted {
                DataOrigin::ThisEtcd
            } else {
                DataOrigin::Unconfirmed
            };
        }
        // No report contradicts the data, but members that haven't reported may have another cluster.
        let quorum_needs_majority = self
            .voters
            .is_some_and(|voters| majority(voters) >= majority_of_wanted);
        let reports = self
            .peer_volumes
            .iter()
            .filter(|contents| ***contents != VolumeContents::Unknown);
        if quorum_needs_majority || reports.count() >= majority_of_others(self.peer_volumes.len()) {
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

    /// A member with data of cluster `a`. Unless a method says otherwise, no cluster runs, and none is recorded.
    #[derive(Default)]
    struct Case {
        voters: usize,
        peers: &'static str,
        running: Option<&'static str>,
        recorded: &'static str,
        lacks_records: bool,
    }

    /// Begins a case whose data lists this number of voters.
    fn voters(voters: usize) -> Case {
        Case {
            voters,
            ..Case::default()
        }
    }

    impl Case {
        /// Each letter is the volume of another member: `-` unknown, `e` empty, `s` starting without data, `d` damaged,
        /// `A` or `B` intact data of that cluster, `a` or `b` running in it.
        fn peers(self, peers: &'static str) -> Self {
            Self { peers, ..self }
        }

        fn running(mut self, cluster: &'static str) -> Self {
            self.running = Some(cluster);
            self
        }

        /// The records of all members name these clusters, separated by spaces.
        fn recorded(self, recorded: &'static str) -> Self {
            Self { recorded, ..self }
        }

        /// Only the record on this member's volume could be read.
        fn own_record(mut self, cluster: &'static str) -> Self {
            self.lacks_records = true;
            self.recorded(cluster)
        }

        #[track_caller]
        fn gives(self, expected: DataOrigin) {
            let recorded: BTreeSet<_> = self.recorded.split_whitespace().map(str::to_owned).collect();
            let volumes: Vec<_> = self.peers.chars().map(contents).collect();
            let input = OriginInput {
                data_cluster: "a",
                voters: Some(self.voters),
                running_cluster: self.running,
                recorded_clusters: &recorded,
                has_all_records: !self.lacks_records,
                peer_volumes: volumes.iter().collect(),
            };
            assert_eq!(input.decide(), expected, "{input:?}");
        }
    }

    #[test]
    fn decides_the_origin_by_running_and_recorded_clusters() {
        // The other members run a cluster.
        voters(3).peers("--").running("a").gives(ThisEtcd);
        voters(3).peers("AA").running("b").gives(OtherCluster);
        voters(3).peers("--").running("a").recorded("b").gives(ThisEtcd);
        voters(3)
            .peers("A-")
            .running("b")
            .recorded("a")
            .gives(OtherCluster);
        // All records were read: the other members aren't needed.
        voters(3).peers("--").recorded("a").gives(ThisEtcd);
        voters(1).peers("--").recorded("a").gives(ThisEtcd);
        voters(1).peers("").recorded("a").gives(ThisEtcd);
        // Another cluster is recorded.
        voters(3).peers("AA").recorded("b").gives(OtherCluster);
        voters(3).peers("--").recorded("b").gives(OtherCluster);
        voters(1).peers("").own_record("b").gives(OtherCluster);
        // Two clusters are recorded.
        voters(3).peers("A-").recorded("a b").gives(Unconfirmed);
        voters(3).peers("AB").recorded("a b").gives(Unconfirmed);
        voters(3).peers("Ae").recorded("a b").gives(ThisEtcd);
        voters(1).peers("ee").recorded("a b").gives(ThisEtcd);
        voters(1).peers("se").recorded("a b").gives(Unconfirmed);
        voters(1).peers("ee").recorded("b c").gives(OtherCluster);
    }

    #[test]
    fn decides_the_origin_by_volumes() {
        // No cluster is recorded, for example because the Etcd was deleted and created again.
        voters(3).peers("--").gives(ThisEtcd);
        voters(3).peers("A-").gives(ThisEtcd);
        voters(3).peers("AB").gives(ThisEtcd);
        voters(3).peers("BB").gives(OtherCluster);
        voters(3).peers("B-").gives(Unconfirmed);
        voters(3).peers("Bd").gives(Unconfirmed);
        voters(1).peers("").gives(ThisEtcd);
        // With fewer voters than wanted members, the data could serve without the others.
        voters(1).peers("--").gives(Unconfirmed);
        voters(1).peers("e-").gives(Unconfirmed);
        voters(1).peers("ee").gives(ThisEtcd);
        voters(1).peers("es").gives(ThisEtcd);
        voters(1).peers("AA").gives(ThisEtcd);
        voters(1).peers("BB").gives(OtherCluster);
        voters(3).peers("AA--").gives(Unconfirmed);
        voters(3).peers("AAe-").gives(ThisEtcd);
        voters(4).peers("----").gives(ThisEtcd);
        // Only this volume has a record.
        voters(3).peers("--").own_record("a").gives(ThisEtcd);
        voters(1).peers("--").own_record("a").gives(Unconfirmed);
        voters(1).peers("ee").own_record("a").gives(ThisEtcd);
        voters(3).peers("BB").own_record("a").gives(OtherCluster);
        // A member runs in another cluster, which may serve clients.
        voters(3).peers("Ab").own_record("a").gives(Unconfirmed);
        voters(3).peers("Ab").gives(Unconfirmed);
        voters(3).peers("a-").own_record("a").gives(ThisEtcd);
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

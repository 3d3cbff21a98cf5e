//! What the volume, the records, the other members and the store have answered before one start of etcd. Answers are only
//! ever added: all conclusions are drawn by [`super::classify`].

mod records;
mod stored_index;
mod volume_contents;

use std::collections::{BTreeMap, BTreeSet};

use api::v1alpha1::ForeignVoter;
use etcd_storage::{cluster::Id, validate::DataDir};
use snapstore::lineage::{Lineage, Origin};

pub use self::{
    records::{Records, recorded_lineage},
    stored_index::StoredIndex,
    volume_contents::VolumeContents,
};
use super::decision::input::{Intent, ListedAs};

/// An answer is `None` until its [`Question`] was asked. The texts of errors are for users.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    pub member: OwnMember,
    pub volume: OwnVolume,
    pub has_backups: Option<Result<bool, String>>,
    pub history: Option<Result<StoredHistory, String>>,
    pub members: Option<Members>,
    pub running: Option<Vec<ClusterView>>,
    pub foreign: Option<Vec<Result<ClusterView, String>>>,
    /// By the names of the members.
    pub leases: Option<BTreeMap<String, StoredIndex>>,
    pub voters: Option<OtherVoters>,
}

/// Asks for the field of [`Facts`] with the same name. Where the member can start without an answer, `is_needed` is false,
/// and it is awaited only briefly.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Question {
    HasBackups,
    History,
    Members,
    /// To the etcds of the other wanted members.
    Running {
        is_needed: bool,
    },
    /// To the endpoints of `bootstrapWithExistingCluster`, and to the recorded foreign voters.
    Foreign {
        is_needed: bool,
    },
    Leases {
        of_others: bool,
    },
    /// To the voters of the cluster that has answered at this URL.
    Voters {
        url: String,
    },
}

/// What the steward knows without asking.
#[derive(Debug, Clone, Default)]
pub struct OwnMember {
    pub name: String,
    /// Names of all wanted members, by ordinal.
    pub wanted: Vec<String>,
    /// `<namespace>/<name>` of the Etcd.
    pub etcd: String,
    /// The ID that a new, empty cluster of the wanted members would have.
    pub founding_id: Option<Id>,
    pub etcd_version: String,
    pub intent: Intent,
    pub has_store: bool,
    pub bootstrapped_before: bool,
    /// Whether its EtcdMember is known to name no cluster.
    pub lacks_record: bool,
    /// Those that its etcd has listed last, which its record may lack.
    pub foreign_voters: Vec<ForeignVoter>,
    /// How often in a row etcd has just panicked.
    pub panics: u32,
    /// Whether it has left the first election to others for long enough.
    pub has_yielded: bool,
}

#[derive(Debug, Clone, Default)]
pub struct OwnVolume {
    pub data: Data,
    /// The cluster that this Etcd has recorded there.
    pub recorded_cluster: Option<String>,
    /// That of the cluster which the volume was last used for, by whichever Etcd.
    pub lineage: Lineage,
    /// UID of the deleted Etcd that has left the volume.
    pub earlier_etcd: Option<String>,
    /// Whether an earlier attempt has found the backups to be newer.
    pub was_outdated: bool,
}

/// The result of checking the data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Data {
    Missing,
    Intact(Box<DataDir>),
    /// `revision` is the last one of the database, or 0 if that is damaged too.
    Damaged {
        revision: i64,
    },
    Locked,
    OfOtherMember,
    #[default]
    Unreadable,
}

impl Data {
    pub fn intact(&self) -> Option<&DataDir> {
        match self {
            Self::Intact(data_dir) => Some(data_dir),
            _ => None,
        }
    }

    /// ID of the cluster of intact data.
    pub fn cluster(&self) -> Option<String> {
        Some(self.intact()?.cluster_id?.to_string())
    }

    /// The highest revision that intact data can have once its log is applied: an entry makes at most one.
    pub fn reachable_revision(&self) -> Option<i64> {
        let data_dir = self.intact()?;
        let unapplied = data_dir.last_log_index.saturating_sub(data_dir.consistent_index);
        Some(data_dir.revision.saturating_add_unsigned(unapplied))
    }
}

/// What the manifests in the store say.
#[derive(Debug, Clone, Default)]
pub struct StoredHistory {
    pub clusters: Vec<Origin>,
    /// The highest revision among the snapshots that a restore chooses from.
    pub last_revision: i64,
    /// The cluster that a restore would choose, and its last revision. May be left out unless that is beyond
    /// [`Data::reachable_revision`].
    pub newest: Option<(String, i64)>,
}

#[derive(Debug, Clone, Default)]
pub struct Members {
    pub records: Records,
    /// One for each other wanted member.
    pub volumes: Vec<PeerVolume>,
}

/// What the steward of another member reports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerVolume {
    pub member: String,
    pub contents: VolumeContents,
    /// A Raft index that the member has applied in the cluster of `contents`.
    pub applied_index: u64,
    /// The last revision of its database; 0 unless that is intact and not in use.
    pub revision: i64,
    /// Its [`Data::reachable_revision`]; 0 while it is in use.
    pub reachable_revision: i64,
    pub lineage: Lineage,
}

impl PeerVolume {
    pub fn is_unheard(&self) -> bool {
        self.contents == VolumeContents::Unknown
    }
}

impl Members {
    pub fn have_data_of(&self, cluster: &str) -> bool {
        self.volumes
            .iter()
            .any(|volume| volume.contents.cluster_id() == Some(cluster))
    }

    /// Lists the reports for a message to users.
    pub fn describe_volumes(&self) -> String {
        let texts = self
            .volumes
            .iter()
            .map(|volume| format!("{} {}", volume.member, volume.contents));
        texts.collect::<Vec<_>>().join(", ")
    }
}

/// A cluster with a quorum, as one of its members describes it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterView {
    pub id: String,
    /// Client URL of the member that has answered.
    pub url: String,
    /// Whether that member is one of this Etcd's, by its peer URLs.
    pub is_from_wanted_member: bool,
    /// Whether it has a member that `bootstrapWithExistingCluster` names.
    pub is_named_in_spec: bool,
    pub listed_as: ListedAs,
    /// The name and peer URLs of each member, by its ID.
    pub members: BTreeMap<u64, String>,
    pub voters: usize,
}

/// The voters of a running cluster besides this member.
#[derive(Debug, Clone, Default)]
pub struct OtherVoters {
    /// Says what is missing if they have no quorum by themselves.
    pub missing_quorum: Option<String>,
    /// Says what is missing if their database doesn't fit beside the data on this volume.
    pub missing_room: Option<String>,
    /// The highest Raft index that one of them has applied.
    pub applied_index: Option<u64>,
    /// The leader's commit index. Followers may not know it yet.
    pub commit_index: Option<u64>,
}

/// A conclusion, or the question that has to be answered first.
pub(crate) type Asking<T> = Result<T, Question>;

impl Facts {
    pub(crate) fn members(&self) -> Asking<&Members> {
        self.members.as_ref().ok_or(Question::Members)
    }

    pub(crate) fn history(&self) -> Asking<&Result<StoredHistory, String>> {
        self.history.as_ref().ok_or(Question::History)
    }

    pub(crate) fn running(&self, is_needed: bool) -> Asking<&[ClusterView]> {
        self.running.as_deref().ok_or(Question::Running { is_needed })
    }

    pub(crate) fn voters(&self, cluster: &ClusterView) -> Asking<&OtherVoters> {
        self.voters.as_ref().ok_or_else(|| Question::Voters {
            url: cluster.url.clone(),
        })
    }

    pub(crate) fn foreign(&self, is_needed: bool) -> Asking<&[Result<ClusterView, String>]> {
        if !self.member.intent.joins_existing && self.foreign_voters().is_empty() {
            return Ok(&[]);
        }
        self.foreign.as_deref().ok_or(Question::Foreign { is_needed })
    }

    /// Whether the data is of a cluster that has formed, and that the volume or the member's record lacks. The volume alone
    /// doesn't show it in a pod that came back with the configuration of an earlier Etcd.
    pub(crate) fn has_inherited_data(&self) -> bool {
        let OwnVolume {
            data,
            recorded_cluster,
            ..
        } = &self.volume;
        data.intact().is_some_and(|data_dir| !data_dir.has_only_founders)
            && (self.member.lacks_record || *recorded_cluster != data.cluster())
    }

    pub fn foreign_voters(&self) -> BTreeSet<&ForeignVoter> {
        let statuses = self
            .members
            .iter()
            .flat_map(|members| members.records.statuses.values());
        let mut voters = api::voters::recorded(statuses);
        voters.extend(&self.member.foreign_voters);
        voters
    }

    /// The lineages in the members' records and on their volumes.
    pub(crate) fn lineages_of_members(&self) -> Vec<Lineage> {
        let mut lineages = vec![self.volume.lineage.clone()];
        if let Some(Members { records, volumes }) = &self.members {
            lineages.extend(records.statuses.values().map(recorded_lineage));
            lineages.extend(volumes.iter().map(|volume| volume.lineage.clone()));
        }
        lineages
    }

    /// The lineages of all clusters that this Etcd is known to have had. A cluster that is made now succeeds them all.
    pub fn lineages(&self) -> Vec<Lineage> {
        let mut lineages = self.lineages_of_members();
        lineages.extend(
            self.volume
                .data
                .cluster()
                .map(|cluster| Lineage::of(&cluster, [])),
        );
        if let Some(Ok(history)) = &self.history {
            // An Etcd of another name isn't replaced by a restore of its backups.
            let is_own = |origin: &&Origin| origin.etcd.as_ref() == Some(&self.member.etcd);
            lineages.extend(
                history
                    .clusters
                    .iter()
                    .filter(is_own)
                    .map(|origin| origin.lineage.clone()),
            );
        }
        lineages
    }
}

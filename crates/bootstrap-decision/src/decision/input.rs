//! Everything that the decision depends on.

/// What the facts amount to. The default says that nothing is known.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DecisionInput {
    pub data: DataState,
    pub formation: ClusterFormation,
    /// Whether this member was bootstrapped before. It may have voted then, even if its data is gone.
    pub bootstrapped_before: bool,
    pub listed_as: ListedAs,
    /// Whether the other voters of the running cluster were asked, and have no quorum without this member.
    pub others_lack_quorum: bool,
    pub peer_data: PeerData,
    pub backups: StoredBackups,
    pub position: MemberPosition,
    pub configured_members: ConfiguredMembers,
    /// Whether the member was created by a scale-out: it has to join the cluster, and must not form one.
    pub created_as_learner: bool,
    pub recovery: RecoveryRole,
    pub intent: Intent,
}

/// What the spec says about where the data comes from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Intent {
    /// Set with `spec.restoreFrom`.
    pub source: Option<SourceState>,
    /// The cluster may run on members that aren't this Etcd's: the spec names them, or etcd has listed them.
    pub joins_existing: bool,
    /// `spec.backup.startEmptyIfDataLost`.
    pub may_start_empty: bool,
}

/// How far this member has got with `spec.restoreFrom`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceState {
    /// A recorded cluster means that the source was used, or wasn't needed.
    Configured,
    /// Its restore has recorded the cluster, and ended before the data was in place.
    Interrupted,
}

/// What a recovery from the loss of the quorum, to which a person has consented, wants from this member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecoveryRole {
    /// There is no recovery, or this member has done its part.
    #[default]
    None,
    /// The member has stopped for one, and the records don't say what has become of it.
    Unknown,
    /// Its etcd has to stay stopped.
    Stop,
    /// It has to make the new cluster.
    Restore,
}

/// The state of this member's data directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DataState {
    /// There is no data.
    Missing,
    /// Intact, and nothing contradicts that it belongs to this Etcd's cluster.
    Valid,
    /// Intact, but of another cluster than this Etcd's.
    OtherCluster,
    /// Intact, but another member may have data of another cluster, and each could serve without the other.
    Unconfirmed,
    /// The check has found damage.
    Damaged,
    /// Intact, but from before this Etcd was created. The backups of its cluster are newer, and no other member has
    /// data from which it could catch up; or they are of a cluster that has replaced its own.
    Outdated,
    /// Intact, but the cluster has removed the member. etcd would exit as soon as it learned of that.
    MemberRemoved,
    /// Intact, but it lacks entries that the member has acknowledged. A quorum of the other members can
    /// replace it.
    StaleReplaceable,
    /// It lacks acknowledged entries, and the other members have no quorum, or the volume has no room for new data.
    Stale,
    /// Intact, and it has committed entries that a quorum of the other members has lost, or has replaced their cluster.
    Ahead,
    /// Another process uses it.
    Locked,
    /// The volume belongs to another member.
    OtherMember,
    /// It can't be read.
    #[default]
    Unknown,
}

/// Whether this Etcd has ever formed a cluster, by what its members have recorded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClusterFormation {
    /// No member has recorded a cluster, and every volume is known to be empty.
    Never,
    /// No member has recorded a cluster, but a volume has data, or is unheard.
    Unconfirmed,
    /// At least one member has recorded a cluster.
    Formed,
    /// The records can't be read.
    #[default]
    Unknown,
}

/// How the running cluster lists this member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ListedAs {
    /// Unknown: no other member answers, or those that do have no quorum.
    #[default]
    NoQuorum,
    /// Another cluster answers at the other members' addresses, or more than one.
    OtherCluster,
    NotListed,
    /// A voter that has never started.
    UnstartedVoter,
    /// A learner that has never started.
    UnstartedLearner,
    /// A member that has run before.
    Started,
}

/// What the other wanted members report, since their stewards started, about the data on their volumes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerData {
    /// All report that they have no data.
    AllEmpty,
    /// All report that they have no usable data, and that of at least one is damaged or outdated.
    NoneUsable,
    /// At least one has usable data, or runs on it.
    Usable,
    /// None reports data, and at least one doesn't answer.
    #[default]
    Unknown,
}

/// Whether the backup store has snapshots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoredBackups {
    /// No store is configured.
    NoStore,
    Absent,
    Present,
    /// There are snapshots, but a member that doesn't restore has a newer database than a restore would give.
    Behind,
    /// The store can't be read.
    #[default]
    Unknown,
}

/// This member's position among the wanted ones, by ordinal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemberPosition {
    /// The only member.
    Only,
    /// The first of several, which is the one that restores backups.
    First,
    /// Any other of several.
    #[default]
    Later,
    /// The last of several, which scaling in removes from the cluster.
    Leaving,
}

/// Whether this member's configuration lists all members. Only those that it lists are asked for their data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConfiguredMembers {
    /// Its record names no higher number of members.
    Complete,
    /// The Etcd was scaled out, and the new configuration hasn't arrived yet.
    Incomplete,
    /// Its record can't be read.
    #[default]
    Unknown,
}

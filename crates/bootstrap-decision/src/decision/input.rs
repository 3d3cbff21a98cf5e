//! Everything that the decision depends on. [`crate::classify`] reduces the facts to these few values, so that tests
//! can enumerate their combinations.

/// The situation of one member. Wherever a state can be unknown, that is its default, so that a state that wasn't
/// determined is never mistaken for absent data.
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
    /// `Some` if `spec.restoreFrom` names backups that a new Etcd starts from: its *source*.
    pub source: Option<SourceState>,
    /// Whether the cluster may run on members that aren't this Etcd's. The steward sets it if the spec has
    /// `bootstrapWithExistingCluster`. In a [`DecisionInput`], it is also set if etcd has listed foreign voters.
    pub joins_existing: bool,
    /// `spec.backup.startEmptyIfDataLost`.
    pub may_start_empty: bool,
}

/// How far this member has got with `spec.restoreFrom`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceState {
    /// If no cluster is recorded, the source may still have to be restored, perhaps after a failed attempt. If one is,
    /// the source was used or wasn't needed.
    Configured,
    /// A restore of the source has recorded its cluster, but ended before the data was in place. It must be repeated.
    Interrupted,
}

/// This member's part in a recovery from quorum loss, which stops all members and has one make a new cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecoveryRole {
    /// There is no recovery, or this member has done its part.
    #[default]
    None,
    /// A recovery may be under way, and the records don't say whether it has made a new cluster.
    Unknown,
    /// The member's etcd has to stay stopped.
    Stop,
    /// A person has consented, and this member has to make the new cluster.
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
    /// Intact, but starting isn't known to be safe yet: another member or the store may have newer data, or data of
    /// another cluster.
    Unconfirmed,
    /// The check has found damage.
    Damaged,
    /// Intact but inherited, and superseded by the backups. Either they have revisions of its cluster that no member
    /// has, or they are of a cluster that has replaced it. Such data is treated like damaged data.
    Outdated,
    /// Intact, but the cluster has removed the member. etcd would exit as soon as it learned of that.
    MemberRemoved,
    /// Intact, but the log lacks entries that the member has acknowledged. The other members have a quorum, and the
    /// volume has room, so the member can get a new copy from them.
    StaleReplaceable,
    /// Like `StaleReplaceable`, but the other members have no quorum, or the volume has no room for a new copy.
    Stale,
    /// Intact, and newer than what the other members run: it has committed entries that their quorum has lost, or its
    /// cluster has replaced theirs.
    Ahead,
    /// Another process uses the data directory.
    Locked,
    /// The volume belongs to another member.
    OtherMember,
    /// The data directory can't be read.
    #[default]
    Unknown,
}

/// Whether this Etcd has ever formed a cluster, by what its members have recorded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClusterFormation {
    /// No member has recorded a cluster, and every other member has found its volume empty. It has either reported
    /// that, or recorded its decision to form the first cluster.
    Never,
    /// No member has recorded a cluster, but another member has data, or hasn't reported.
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
    /// The cluster has a quorum, and no entry for this member.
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
    /// None reports usable data, and at least one hasn't reported, or is just starting its etcd without data.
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
    /// There are snapshots, but a member other than the first has a newer database in its damaged data directory.
    /// A restore would lose those revisions.
    Behind,
    /// The store can't be read.
    #[default]
    Unknown,
}

/// This member's position among the wanted ones, by ordinal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemberPosition {
    /// The only member, and there are no foreign voters.
    Only,
    /// The first of several, or the only one beside foreign voters. No later member restores backups.
    First,
    /// Any other of several.
    #[default]
    Later,
    /// A member that scaling in removes, or that was removed because the members of another Etcd take its place.
    Leaving,
}

/// Whether this member's configuration lists all members. Only the listed members are asked for their data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConfiguredMembers {
    /// The configuration has at least as many members as this member's record says are wanted.
    Complete,
    /// The Etcd was scaled out, and the new configuration hasn't arrived yet.
    Incomplete,
    /// This member's record can't be read.
    #[default]
    Unknown,
}

//! Decides how a member gets its data. Every start of etcd goes through this one function, which has no side
//! effects.
//!
//! The rules behind the table:
//!
//! - *Unknown* is never *absent*: the member waits until it knows.
//! - A new cluster is formed only if this Etcd has never formed one, and every volume is known to be empty.
//! - Data is only given up for data that is better, or when nothing else is left.
//! - One member restores the backups, and the others join it.
//! - Data of another cluster is never started: two clusters behind one Service would both accept writes.
//! - When all members report that they have no data left, nothing more can be lost, and the backups are
//!   restored. A database that is newer than they are counts as data, even beside a damaged log.
//! - A restore source takes the place of backups that a new Etcd doesn't have yet.
//! - Only a recovery that a person has consented to makes a new cluster while members have data.

pub mod input;
mod message;

use self::input::{
    ClusterFormation, ConfiguredMembers, DataState, DecisionInput, ListedAs, MemberPosition, PeerData,
    RecoveryRole, SourceState, StoredBackups,
};

/// How to start the member, if it may start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Decision {
    /// Start etcd on the existing data.
    StartOnData,
    /// Start without data as one of the members that form the cluster. The others may have formed it already.
    FormCluster,
    /// Restore the backups, and start as a cluster of one.
    Restore,
    /// Start as a cluster of one from the source that a recovery names, whatever data the member has.
    Recover,
    /// Start without data as the learner that the cluster already lists.
    StartAsLearner,
    /// Have the cluster add this member as a learner, and start without data.
    Join,
    /// Have the cluster remove this member, then join.
    Rejoin,
    /// Observe again later.
    Wait(WaitReason),
    /// Don't start: a person has to act.
    Refuse(RefusalReason),
}

impl Decision {
    /// For the decision that is made again when the data is restored: whether `before` still holds. `None` if that isn't
    /// clear yet.
    pub fn confirms(self, before: Self) -> Option<bool> {
        match (before, self) {
            // The backups have just been read, so it doesn't matter if the store can't be read now.
            (Self::Restore, Self::Wait(WaitReason::StoreUnreachable)) => Some(true),
            (Self::Restore, Self::Wait(WaitReason::Recovering)) => Some(false),
            (Self::Restore, Self::Wait(_)) | (_, Self::Wait(WaitReason::RecoveryUnknown)) => None,
            _ => Some(self == before),
        }
    }
}

/// What the member waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WaitReason {
    /// Another process uses the data directory.
    DataDirLocked,
    DataDirUnreadable,
    /// The Kubernetes API doesn't say whether this Etcd has ever formed a cluster, or how many members it has.
    RecordUnreadable,
    /// Members that the configuration lacks may run the cluster.
    ConfigOutdated,
    StoreUnreachable,
    /// The other members have no quorum, and at least one may have data.
    PeersUnreachable,
    /// Not all of the other members say whether they have data.
    MembersUnknown,
    /// The data is intact, but another member may have data of another cluster.
    DataUnconfirmed,
    /// The data belongs to another cluster, and a quorum of this Etcd's cluster is needed to join it.
    DataOfOtherCluster,
    /// The first member restores the backups.
    FirstMemberRestoring,
    /// The member has to join as a learner, and no cluster runs.
    NoClusterToJoin,
    /// The members that aren't this Etcd's don't answer.
    ExistingClusterNotFound,
    /// Scaling in, or the end of a move, removes the member.
    ScaledIn,
    /// A recovery has stopped the member.
    Recovering,
    /// The member has stopped for a recovery whose outcome can't be read.
    RecoveryUnknown,
}

/// Why the member must not start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RefusalReason {
    /// The volume belongs to another member or another Etcd.
    WrongVolume,
    /// Another cluster answers at the other members' addresses.
    WrongCluster,
    /// The only member has data of another cluster than the recorded one.
    DataOfOtherCluster,
    /// The others have lost entries that this member has.
    DataAhead,
    /// This member has lost entries that it had acknowledged, and the others can't replace its data.
    DataStale,
    /// The data of all members is gone, and there is no backup.
    DataLost,
    /// No member has usable data, that of at least one is damaged, and there is no backup.
    DataCorrupt,
    /// No member has usable data, and a restore would lose revisions that an intact database has.
    NewerDatabase,
}

/// Decides. Each `match` lists its combinations, so that a new value of an input doesn't compile before it
/// has its place.
pub fn decide(input: &DecisionInput) -> Decision {
    match (input.recovery, input.data) {
        // A volume that can't be used is left alone.
        (RecoveryRole::None, _) | (_, DataState::OtherMember | DataState::Locked | DataState::Unknown) => {
            match with_intent(input) {
                Decision::Rejoin if input.others_lack_quorum => until_removable(input.data),
                decision => decision,
            }
        }
        (RecoveryRole::Unknown, _) => Decision::Wait(WaitReason::RecoveryUnknown),
        (RecoveryRole::Stop, _) => Decision::Wait(WaitReason::Recovering),
        (RecoveryRole::Restore, _) => Decision::Recover,
    }
}

/// A rejoin removes the member, which takes a quorum of the others. Meanwhile, its reason must not deny data that it has.
fn until_removable(data: DataState) -> Decision {
    match data {
        DataState::Missing | DataState::Damaged | DataState::Outdated => {
            Decision::Wait(WaitReason::PeersUnreachable)
        }
        DataState::OtherCluster => Decision::Wait(WaitReason::DataOfOtherCluster),
        _ => Decision::Refuse(RefusalReason::DataStale),
    }
}

/// Whether a restore reads the backups of `spec.restoreFrom`: only while the Etcd has nothing of its own.
pub fn restores_source(input: &DecisionInput) -> bool {
    input.intent.source.is_some_and(|source| {
        let has_own_backups = !matches!(input.backups, StoredBackups::Absent | StoredBackups::NoStore);
        let has_peer_data = input.position != MemberPosition::Only
            && matches!(input.peer_data, PeerData::Usable | PeerData::NoneUsable);
        let is_new = input.formation == ClusterFormation::Never || source == SourceState::Interrupted;
        is_new && input.data == DataState::Missing && !has_peer_data && !has_own_backups
    })
}

/// The spec matters only to a member that has no usable data, and no cluster to join.
fn with_intent(input: &DecisionInput) -> Decision {
    let decision = without_recovery(input);
    let lacks_data = matches!(
        input.data,
        DataState::Missing | DataState::Damaged | DataState::Outdated
    );
    if !lacks_data || input.listed_as != ListedAs::NoQuorum || input.position == MemberPosition::Leaving {
        return decision;
    }
    match decision {
        // Some of the Etcd's own members may have data, and they are missing too.
        Decision::Wait(WaitReason::PeersUnreachable) => decision,
        // A cluster that can't be reached may still accept writes.
        _ if input.intent.joins_existing => Decision::Wait(WaitReason::ExistingClusterNotFound),
        _ if restores_source(input) => without_recovery(&DecisionInput {
            backups: StoredBackups::Present,
            ..*input
        }),
        Decision::Refuse(RefusalReason::DataLost)
            if input.intent.may_start_empty && input.position == MemberPosition::Only =>
        {
            Decision::FormCluster
        }
        _ => decision,
    }
}

fn without_recovery(input: &DecisionInput) -> Decision {
    use MemberPosition::{First, Later, Leaving, Only};
    match (input.data, input.position) {
        (DataState::OtherMember, _) => Decision::Refuse(RefusalReason::WrongVolume),
        (DataState::Locked, _) => Decision::Wait(WaitReason::DataDirLocked),
        (DataState::Unknown, _) => Decision::Wait(WaitReason::DataDirUnreadable),
        (DataState::Valid, _) => Decision::StartOnData,
        (DataState::Unconfirmed, _) => Decision::Wait(WaitReason::DataUnconfirmed),
        (DataState::Stale, _) => Decision::Refuse(RefusalReason::DataStale),
        // It may be the only copy left.
        (DataState::Ahead, _) => Decision::Refuse(RefusalReason::DataAhead),
        // It would have to join the cluster that it leaves.
        (
            DataState::OtherCluster
            | DataState::MemberRemoved
            | DataState::StaleReplaceable
            | DataState::Damaged
            | DataState::Outdated
            | DataState::Missing,
            Leaving,
        ) => Decision::Wait(WaitReason::ScaledIn),
        (DataState::OtherCluster, Only) => Decision::Refuse(RefusalReason::DataOfOtherCluster),
        (DataState::OtherCluster, First | Later) => with_data_of_other_cluster(input.listed_as),
        (DataState::MemberRemoved, Only | First | Later) => with_data_of_removed_member(input.listed_as),
        (DataState::StaleReplaceable, Only | First | Later) => Decision::Rejoin,
        (DataState::Damaged | DataState::Outdated | DataState::Missing, Only | First | Later) => {
            without_usable_data(input)
        }
    }
}

fn without_usable_data(input: &DecisionInput) -> Decision {
    match (input.listed_as, input.configured_members) {
        // The members that weren't asked may have a quorum.
        (ListedAs::NoQuorum, ConfiguredMembers::Incomplete) => Decision::Wait(WaitReason::ConfigOutdated),
        (ListedAs::NoQuorum, ConfiguredMembers::Unknown) => Decision::Wait(WaitReason::RecordUnreadable),
        _ if input.data == DataState::Missing => without_data(input),
        _ if input.position == MemberPosition::Only => without_usable_data_anywhere(input),
        _ => with_damaged_data(input),
    }
}

/// No member has usable data: one member restores the backups.
fn without_usable_data_anywhere(input: &DecisionInput) -> Decision {
    let refusal = match (input.data, input.position, input.peer_data) {
        (DataState::Missing, MemberPosition::Only, _) | (DataState::Missing, _, PeerData::AllEmpty) => {
            RefusalReason::DataLost
        }
        _ => RefusalReason::DataCorrupt,
    };
    match (input.position, input.backups) {
        (MemberPosition::Only | MemberPosition::First, StoredBackups::Present) => Decision::Restore,
        (_, StoredBackups::Present) => Decision::Wait(WaitReason::FirstMemberRestoring),
        (_, StoredBackups::Absent | StoredBackups::NoStore) => Decision::Refuse(refusal),
        (_, StoredBackups::Behind) => Decision::Refuse(RefusalReason::NewerDatabase),
        (_, StoredBackups::Unknown) => Decision::Wait(WaitReason::StoreUnreachable),
    }
}

/// The data's own cluster says that it has removed the member. It may have added the member again since: then
/// the volume is older than that, and the votes of the newer member are lost.
fn with_data_of_removed_member(listed_as: ListedAs) -> Decision {
    match listed_as {
        ListedAs::Started | ListedAs::UnstartedVoter => Decision::Rejoin,
        ListedAs::UnstartedLearner => Decision::StartAsLearner,
        ListedAs::NotListed | ListedAs::NoQuorum | ListedAs::OtherCluster => Decision::Join,
    }
}

/// The member joins the cluster that this Etcd's other members run.
fn with_data_of_other_cluster(listed_as: ListedAs) -> Decision {
    match listed_as {
        ListedAs::Started | ListedAs::UnstartedVoter => Decision::Rejoin,
        ListedAs::NotListed => Decision::Join,
        ListedAs::UnstartedLearner => Decision::StartAsLearner,
        ListedAs::OtherCluster => Decision::Refuse(RefusalReason::WrongCluster),
        ListedAs::NoQuorum => Decision::Wait(WaitReason::DataOfOtherCluster),
    }
}

/// One of several members has damaged or outdated data.
fn with_damaged_data(input: &DecisionInput) -> Decision {
    match (input.listed_as, input.peer_data) {
        // A member that isn't listed as started may still have voted; only the damaged data could say so.
        (ListedAs::Started | ListedAs::UnstartedVoter, _) => Decision::Rejoin,
        (ListedAs::NotListed, _) => Decision::Join,
        (ListedAs::UnstartedLearner, _) => Decision::StartAsLearner,
        (ListedAs::OtherCluster, _) => Decision::Refuse(RefusalReason::WrongCluster),
        (ListedAs::NoQuorum, PeerData::AllEmpty | PeerData::NoneUsable) => {
            without_usable_data_anywhere(input)
        }
        (ListedAs::NoQuorum, PeerData::Usable | PeerData::Unknown) => {
            Decision::Wait(WaitReason::PeersUnreachable)
        }
    }
}

fn without_data(input: &DecisionInput) -> Decision {
    // One that was created as a learner is no founder: if it is listed as a voter, it was promoted.
    match (
        input.listed_as,
        input.bootstrapped_before || input.created_as_learner,
    ) {
        (ListedAs::OtherCluster, true | false) => Decision::Refuse(RefusalReason::WrongCluster),
        (ListedAs::NotListed, true | false) => Decision::Join,
        (ListedAs::UnstartedLearner, true | false) => Decision::StartAsLearner,
        // A member that was bootstrapped before may have voted, even if it isn't listed as started. It must
        // not vote again without remembering that.
        (ListedAs::Started, true | false) | (ListedAs::UnstartedVoter, true) => Decision::Rejoin,
        // A founding member starts for the first time.
        (ListedAs::UnstartedVoter, false) => Decision::FormCluster,
        (ListedAs::NoQuorum, true | false) => match input.position {
            MemberPosition::Only => without_data_and_peers(input),
            _ => without_data_and_quorum(input),
        },
    }
}

fn without_data_and_peers(input: &DecisionInput) -> Decision {
    use ClusterFormation::{Formed, Never, Unconfirmed, Unknown};
    match (input.created_as_learner, input.formation) {
        (true, Never | Unconfirmed | Formed | Unknown) => Decision::Wait(WaitReason::NoClusterToJoin),
        (false, Unconfirmed) => Decision::Wait(WaitReason::MembersUnknown),
        (false, Unknown) => Decision::Wait(WaitReason::RecordUnreadable),
        (false, Formed) => without_usable_data_anywhere(input),
        (false, Never) => without_any_cluster(input),
    }
}

/// The other members have no quorum, so it depends on what they report about their volumes.
fn without_data_and_quorum(input: &DecisionInput) -> Decision {
    use ClusterFormation::{Formed, Never, Unconfirmed, Unknown};
    use MemberPosition::First;
    match (input.formation, input.peer_data, input.position, input.created_as_learner) {
        // No cluster is left to join, so the first member restores even if it was created as a learner.
        (Formed, PeerData::AllEmpty | PeerData::NoneUsable, First, true | false)
        | (Formed, PeerData::AllEmpty | PeerData::NoneUsable, _, false)
        // No record is left of the cluster whose data is damaged.
        | (Never | Unconfirmed, PeerData::NoneUsable, _, false) => without_usable_data_anywhere(input),
        (_, _, _, true) => Decision::Wait(WaitReason::NoClusterToJoin),
        (Unknown, _, _, false) => Decision::Wait(WaitReason::RecordUnreadable),
        (Formed, PeerData::Usable | PeerData::Unknown, _, false)
        | (Never | Unconfirmed, PeerData::Usable, _, false) => Decision::Wait(WaitReason::PeersUnreachable),
        (Unconfirmed, PeerData::AllEmpty | PeerData::Unknown, _, false) => {
            Decision::Wait(WaitReason::MembersUnknown)
        }
        (Never, PeerData::AllEmpty | PeerData::Unknown, _, false) => without_any_cluster(input),
    }
}

/// This Etcd has never formed a cluster. If there are backups, they are from before it was created.
fn without_any_cluster(input: &DecisionInput) -> Decision {
    match (input.position, input.backups) {
        (_, StoredBackups::Absent | StoredBackups::NoStore) => Decision::FormCluster,
        (_, StoredBackups::Behind) => Decision::Refuse(RefusalReason::NewerDatabase),
        (_, StoredBackups::Unknown) => Decision::Wait(WaitReason::StoreUnreachable),
        (MemberPosition::Only | MemberPosition::First, StoredBackups::Present) => Decision::Restore,
        (_, StoredBackups::Present) => Decision::Wait(WaitReason::FirstMemberRestoring),
    }
}

#[cfg(test)]
mod tests;

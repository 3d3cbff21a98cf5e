//! Maps a [`DecisionInput`] to a [`Decision`]. Every start of etcd goes through [`decide`], which has no side effects.
//!
//! The rules apply in this order of precedence:
//!
//! 1. A volume that is locked, unreadable or another member's is left alone.
//! 2. A recovery overrides all else: the member stays stopped, or makes the new cluster.
//! 3. The state of the data decides. Valid data is started. Without it, a member joins the running cluster. If none
//!    runs, the decision depends on the reports of the other members, the records and the backups.
//! 4. The spec (`restoreFrom`, `bootstrapWithExistingCluster`, `startEmptyIfDataLost`) adjusts only that last case.
//!
//! # Invariants
//!
//! These add to the [invariants of the crate](crate#invariants), and hold outside of a recovery.
//!
//! - A running cluster is always preferred to a new one. Restoring or forming beside it would be split brain.
//! - An empty cluster is formed only if this Etcd has never formed one, and no volume and no backup has data. The
//!   exception is `startEmptyIfDataLost`, for a single member.
//! - Backups are restored only if all members report that they have no usable data, so that nothing more can be lost.
//!   An intact database that is newer than the backups counts as data, even beside a damaged WAL.
//! - The reason for a wait says that the member has no usable data only if that is true. The custodian and `druidctl`
//!   conclude from the reason what is on the volume.
//!
//! # Example
//!
//! `main-1` of three members has damaged data, and the store has backups. If the other two serve, they list it as
//! `Started`, and it rejoins. If they have no quorum and `main-2` has intact data, it waits with `PeersUnreachable`.
//! If both report empty volumes, it waits with `FirstMemberRestoring` while `main-0` restores. The restored cluster
//! then has `main-1` as `NotListed`, and it joins.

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
    /// Have the cluster remove this member, then join under a new member ID.
    Rejoin,
    /// Don't start yet, and decide again later. The cause may pass by itself.
    Wait(WaitReason),
    /// Don't start: a person has to act.
    Refuse(RefusalReason),
}

impl Decision {
    /// Whether this decision, made after a restore has finished, confirms the decision `before` that began it, or
    /// `None` if that isn't clear yet. A restore can take hours, in which other members may get their data back.
    pub fn confirms(self, before: Self) -> Option<bool> {
        match (before, self) {
            // The backups have just been read, so it doesn't matter if the store can't be read now.
            (Self::Restore, Self::Wait(WaitReason::StoreUnreachable)) => Some(true),
            (Self::Restore, Self::Wait(WaitReason::Recovering)) => Some(false),
            // A member or the API server that doesn't answer for a moment is no reason to discard the restored data.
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
    /// The data is intact, but another member or the store may have newer data, or data of another cluster.
    DataUnconfirmed,
    /// The data belongs to another cluster, and a quorum of this Etcd's cluster is needed to join it.
    DataOfOtherCluster,
    /// The first member restores the backups.
    FirstMemberRestoring,
    /// The member has to join as a learner, and no cluster runs.
    NoClusterToJoin,
    /// The members that aren't this Etcd's don't answer.
    ExistingClusterNotFound,
    /// The member leaves the cluster: the Etcd is scaled in, or the members of another Etcd take its place.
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

/// Decides how the member gets its data.
///
/// The matches in this module list their combinations rather than use wildcards where they can, so that a new value of
/// an input doesn't compile until it has a decision.
pub fn decide(input: &DecisionInput) -> Decision {
    match (input.recovery, input.data) {
        // Even a recovery doesn't write to a volume that is locked, unreadable or another member's.
        (RecoveryRole::None, _) | (_, DataState::OtherMember | DataState::Locked | DataState::Unknown) => {
            match with_spec(input) {
                Decision::Rejoin if input.others_lack_quorum => while_rejoin_lacks_quorum(input.data),
                decision => decision,
            }
        }
        (RecoveryRole::Unknown, _) => Decision::Wait(WaitReason::RecoveryUnknown),
        (RecoveryRole::Stop, _) => Decision::Wait(WaitReason::Recovering),
        (RecoveryRole::Restore, _) => Decision::Recover,
    }
}

/// Replaces a rejoin while the other voters have no quorum to remove this member. The reason depends on the data,
/// because `PeersUnreachable` tells the custodian that the member has none.
fn while_rejoin_lacks_quorum(data: DataState) -> Decision {
    match data {
        DataState::Missing | DataState::Damaged | DataState::Outdated => {
            Decision::Wait(WaitReason::PeersUnreachable)
        }
        DataState::OtherCluster => Decision::Wait(WaitReason::DataOfOtherCluster),
        _ => Decision::Refuse(RefusalReason::DataStale),
    }
}

/// Whether a restore reads the backups of `spec.restoreFrom`. That is so only for a new Etcd that has no data and no
/// backups of its own: later, the source would roll the cluster back to its initial state.
pub fn restores_source(input: &DecisionInput) -> bool {
    input.intent.source.is_some_and(|source| {
        let has_own_backups = !matches!(input.backups, StoredBackups::Absent | StoredBackups::NoStore);
        let has_peer_data = input.position != MemberPosition::Only
            && matches!(input.peer_data, PeerData::Usable | PeerData::NoneUsable);
        let is_new = input.formation == ClusterFormation::Never || source == SourceState::Interrupted;
        is_new && input.data == DataState::Missing && !has_peer_data && !has_own_backups
    })
}

/// Decides by the state of the data, and then applies the [`input::Intent`] of the spec. The spec matters only to a
/// member that has no usable data, and no running cluster to join.
fn with_spec(input: &DecisionInput) -> Decision {
    let decision = by_data_state(input);
    let lacks_data = matches!(
        input.data,
        DataState::Missing | DataState::Damaged | DataState::Outdated
    );
    if !lacks_data || input.listed_as != ListedAs::NoQuorum || input.position == MemberPosition::Leaving {
        return decision;
    }
    match decision {
        // Members of this Etcd may still have data, so the member keeps waiting for them.
        Decision::Wait(WaitReason::PeersUnreachable) => decision,
        // Foreign voters that can't be reached may still accept writes, so a new cluster could be split brain.
        _ if input.intent.joins_existing => Decision::Wait(WaitReason::ExistingClusterNotFound),
        // The source takes the place of the backups that a new Etcd doesn't have yet.
        _ if restores_source(input) => by_data_state(&DecisionInput {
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

/// The decision without regard to a recovery or the spec.
fn by_data_state(input: &DecisionInput) -> Decision {
    use MemberPosition::{First, Later, Leaving, Only};
    match (input.data, input.position) {
        (DataState::OtherMember, _) => Decision::Refuse(RefusalReason::WrongVolume),
        (DataState::Locked, _) => Decision::Wait(WaitReason::DataDirLocked),
        (DataState::Unknown, _) => Decision::Wait(WaitReason::DataDirUnreadable),
        (DataState::Valid, _) => Decision::StartOnData,
        (DataState::Unconfirmed, _) => Decision::Wait(WaitReason::DataUnconfirmed),
        // Starting could lose an entry that only this member and a lost one had acknowledged.
        (DataState::Stale, _) => Decision::Refuse(RefusalReason::DataStale),
        // This data may be the only copy of the newest writes.
        (DataState::Ahead, _) => Decision::Refuse(RefusalReason::DataAhead),
        // To get other data, the member would have to join the cluster that it is leaving.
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

/// This member's data is missing, damaged or outdated.
fn without_usable_data(input: &DecisionInput) -> Decision {
    match (input.listed_as, input.configured_members) {
        // Members that the configuration lacks weren't asked, and may have a quorum.
        (ListedAs::NoQuorum, ConfiguredMembers::Incomplete) => Decision::Wait(WaitReason::ConfigOutdated),
        (ListedAs::NoQuorum, ConfiguredMembers::Unknown) => Decision::Wait(WaitReason::RecordUnreadable),
        _ if input.data == DataState::Missing => without_data(input),
        _ if input.position == MemberPosition::Only => without_usable_data_anywhere(input),
        _ => with_damaged_data(input),
    }
}

/// No member has usable data, but there was data once. The first member restores the backups. Without backups, all
/// members refuse to start, because an empty cluster would hide the loss.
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

/// The data's own cluster no longer has the member ID in the data. If it lists the member's name all the same, the
/// member was added again later, and the volume is from before that. The newer member may have voted, which this volume
/// doesn't remember, so it has to be removed too, unless it is a learner that has never started.
fn with_data_of_removed_member(listed_as: ListedAs) -> Decision {
    match listed_as {
        ListedAs::Started | ListedAs::UnstartedVoter => Decision::Rejoin,
        ListedAs::UnstartedLearner => Decision::StartAsLearner,
        ListedAs::NotListed | ListedAs::NoQuorum | ListedAs::OtherCluster => Decision::Join,
    }
}

/// One of several members has data of another cluster. It gives that data up only to join the cluster that this Etcd's
/// other members run.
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
        // A voter that isn't listed as started may still have voted. Only the damaged data could rule that out.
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

/// The data directory is missing.
fn without_data(input: &DecisionInput) -> Decision {
    // A member that was created as a learner is no founder: if it is listed as a voter, it has run and was promoted.
    let may_have_voted = input.bootstrapped_before || input.created_as_learner;
    match (input.listed_as, may_have_voted) {
        (ListedAs::OtherCluster, true | false) => Decision::Refuse(RefusalReason::WrongCluster),
        (ListedAs::NotListed, true | false) => Decision::Join,
        (ListedAs::UnstartedLearner, true | false) => Decision::StartAsLearner,
        // The member may have voted, even if it isn't listed as started. Without its data, it could vote twice in one
        // term, so it needs a new member ID.
        (ListedAs::Started, true | false) | (ListedAs::UnstartedVoter, true) => Decision::Rejoin,
        // The other founders have formed the cluster already, and this one starts for the first time.
        (ListedAs::UnstartedVoter, false) => Decision::FormCluster,
        (ListedAs::NoQuorum, true | false) => match input.position {
            MemberPosition::Only => only_member_without_data(input),
            _ => without_data_and_quorum(input),
        },
    }
}

/// The only member has no data, so the records and the backups decide.
fn only_member_without_data(input: &DecisionInput) -> Decision {
    use ClusterFormation::{Formed, Never, Unconfirmed, Unknown};
    match (input.created_as_learner, input.formation) {
        (true, Never | Unconfirmed | Formed | Unknown) => Decision::Wait(WaitReason::NoClusterToJoin),
        (false, Unconfirmed) => Decision::Wait(WaitReason::MembersUnknown),
        (false, Unknown) => Decision::Wait(WaitReason::RecordUnreadable),
        (false, Formed) => without_usable_data_anywhere(input),
        (false, Never) => without_any_cluster(input),
    }
}

/// One of several members has no data, and no cluster with a quorum answers. The decision depends on what the other
/// members report about their volumes.
fn without_data_and_quorum(input: &DecisionInput) -> Decision {
    use ClusterFormation::{Formed, Never, Unconfirmed, Unknown};
    use MemberPosition::First;
    match (input.formation, input.peer_data, input.position, input.created_as_learner) {
        // No cluster is left to join, so the first member restores even if it was created as a learner.
        (Formed, PeerData::AllEmpty | PeerData::NoneUsable, First, true | false)
        | (Formed, PeerData::AllEmpty | PeerData::NoneUsable, _, false)
        // Damaged or outdated data on another volume proves that there was a cluster, even if no record is left.
        | (Never | Unconfirmed, PeerData::NoneUsable, _, false) => without_usable_data_anywhere(input),
        // Any other member that a scale-out has added only ever joins.
        (_, _, _, true) => Decision::Wait(WaitReason::NoClusterToJoin),
        (Unknown, _, _, false) => Decision::Wait(WaitReason::RecordUnreadable),
        (Formed, PeerData::Usable | PeerData::Unknown, _, false)
        | (Never | Unconfirmed, PeerData::Usable, _, false) => Decision::Wait(WaitReason::PeersUnreachable),
        (Unconfirmed, PeerData::AllEmpty | PeerData::Unknown, _, false) => {
            Decision::Wait(WaitReason::MembersUnknown)
        }
        // `Never` implies that each member whose data is unknown had an empty volume when it began to start.
        (Never, PeerData::AllEmpty | PeerData::Unknown, _, false) => without_any_cluster(input),
    }
}

/// This Etcd has never formed a cluster, and no member has data. Any backups are of an earlier Etcd, and are restored.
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

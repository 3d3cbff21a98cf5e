//! The decision for every combination of the inputs. Each row lists the values that it applies to, without
//! wildcards. The test fails for a combination that no row or more than one row lists, so the table can't
//! have gaps, and a new value of an input has to be put in its place here.

use ClusterFormation as Formation;
use StoredBackups as Backups;

use super::super::{
    Decision::{self, *},
    RefusalReason, WaitReason,
    input::{
        ClusterFormation::{self, Formed, Never},
        DataState::{
            self, Ahead, Damaged, Locked, MemberRemoved, Missing, OtherMember, Outdated, Stale,
            StaleReplaceable, Valid,
        },
        DecisionInput,
        ListedAs::{self, NoQuorum, NotListed, Started, UnstartedLearner, UnstartedVoter},
        MemberPosition::{self, *},
        PeerData::{self, AllEmpty, NoneUsable, Usable},
        RecoveryRole,
        StoredBackups::{self, Absent, NoStore, Present},
    },
};

/// Values of each input, and the decision for all their combinations.
pub(super) struct Row {
    data: &'static [DataState],
    listed_as: &'static [ListedAs],
    formation: &'static [ClusterFormation],
    position: &'static [MemberPosition],
    peer_data: &'static [PeerData],
    backups: &'static [StoredBackups],
    bootstrapped_before: &'static [bool],
    created_as_learner: &'static [bool],
    pub(super) decision: Decision,
}

impl Row {
    pub(super) fn lists(&self, input: &DecisionInput) -> bool {
        self.data.contains(&input.data)
            && self.listed_as.contains(&input.listed_as)
            && self.formation.contains(&input.formation)
            && self.position.contains(&input.position)
            && self.peer_data.contains(&input.peer_data)
            && self.backups.contains(&input.backups)
            && self.bootstrapped_before.contains(&input.bootstrapped_before)
            && self.created_as_learner.contains(&input.created_as_learner)
    }

    /// The number of combinations that the row lists.
    pub(super) fn len(&self) -> usize {
        self.data.len()
            * self.listed_as.len()
            * self.formation.len()
            * self.position.len()
            * self.peer_data.len()
            * self.backups.len()
            * self.bootstrapped_before.len()
            * self.created_as_learner.len()
    }
}

/// Builds the rows. Each has the inputs in the order of the fields of [`Row`]:
///
/// ```text
/// [data] [listed_as]
///     [formation] [position]
///     [peer_data] [backups]
///     [bootstrapped_before] [created_as_learner] => decision;
/// ```
macro_rules! table {
    ($(
        [$($data:path),*] [$($listed_as:path),*]
        [$($formation:path),*] [$($position:path),*]
        [$($peer_data:path),*] [$($backups:path),*]
        [$($before:literal),*] [$($learner:literal),*] => $decision:expr;
    )*) => {
        &[$(Row {
            data: &[$($data),*],
            listed_as: &[$($listed_as),*],
            formation: &[$($formation),*],
            position: &[$($position),*],
            peer_data: &[$($peer_data),*],
            backups: &[$($backups),*],
            bootstrapped_before: &[$($before),*],
            created_as_learner: &[$($learner),*],
            decision: $decision,
        }),*]
    };
}

const ANY_RECOVERY: &[RecoveryRole] = &[RecoveryRole::Unknown, RecoveryRole::Stop, RecoveryRole::Restore];
#[rustfmt::skip]
const OWN_VOLUME: &[DataState] = &[
    Missing, Valid, DataState::OtherCluster, DataState::Unconfirmed, Damaged, Outdated, MemberRemoved,
    StaleReplaceable, Stale, Ahead,
];

/// The decisions during a recovery. Only the role and the state of the data matter.
#[rustfmt::skip]
pub(super) const RECOVERY_TABLE: &[(&[RecoveryRole], &[DataState], Decision)] = &[
    (ANY_RECOVERY, &[OtherMember], Refuse(RefusalReason::WrongVolume)),
    (ANY_RECOVERY, &[Locked], Wait(WaitReason::DataDirLocked)),
    (ANY_RECOVERY, &[DataState::Unknown], Wait(WaitReason::DataDirUnreadable)),
    (&[RecoveryRole::Unknown], OWN_VOLUME, Wait(WaitReason::RecoveryUnknown)),
    (&[RecoveryRole::Stop], OWN_VOLUME, Wait(WaitReason::Recovering)),
    (&[RecoveryRole::Restore], OWN_VOLUME, Recover),
];

/// The decisions without a recovery. See `table!` for the columns.
#[rustfmt::skip]
pub(super) const TABLE: &[Row] = table! {
    // The state of the data directory decides alone.
    [OtherMember] [NoQuorum, ListedAs::OtherCluster, NotListed, UnstartedVoter, UnstartedLearner, Started]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Only, First, Later, Leaving]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => Refuse(RefusalReason::WrongVolume);
    [Locked] [NoQuorum, ListedAs::OtherCluster, NotListed, UnstartedVoter, UnstartedLearner, Started]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Only, First, Later, Leaving]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => Wait(WaitReason::DataDirLocked);
    [DataState::Unknown] [NoQuorum, ListedAs::OtherCluster, NotListed, UnstartedVoter, UnstartedLearner, Started]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Only, First, Later, Leaving]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => Wait(WaitReason::DataDirUnreadable);
    [Valid] [NoQuorum, ListedAs::OtherCluster, NotListed, UnstartedVoter, UnstartedLearner, Started]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Only, First, Later, Leaving]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => StartOnData;
    [DataState::Unconfirmed] [NoQuorum, ListedAs::OtherCluster, NotListed, UnstartedVoter, UnstartedLearner, Started]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Only, First, Later, Leaving]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => Wait(WaitReason::DataUnconfirmed);
    [StaleReplaceable] [NoQuorum, ListedAs::OtherCluster, NotListed, UnstartedVoter, UnstartedLearner, Started]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Only, First, Later]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => Rejoin;
    [Stale] [NoQuorum, ListedAs::OtherCluster, NotListed, UnstartedVoter, UnstartedLearner, Started]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Only, First, Later, Leaving]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => Refuse(RefusalReason::DataStale);
    [Ahead] [NoQuorum, ListedAs::OtherCluster, NotListed, UnstartedVoter, UnstartedLearner, Started]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Only, First, Later, Leaving]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => Refuse(RefusalReason::DataAhead);
    // A leaving member doesn't replace its data.
    [StaleReplaceable, DataState::OtherCluster, MemberRemoved, Damaged, Outdated, Missing]
        [NoQuorum, ListedAs::OtherCluster, NotListed, UnstartedVoter, UnstartedLearner, Started]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Leaving]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => Wait(WaitReason::ScaledIn);
    [MemberRemoved] [NoQuorum, ListedAs::OtherCluster, NotListed]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Only, First, Later]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => Join;
    [MemberRemoved] [UnstartedVoter, Started]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Only, First, Later]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => Rejoin;
    [MemberRemoved] [UnstartedLearner]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Only, First, Later]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => StartAsLearner;
    // Data of another cluster than this Etcd's: the member joins the cluster that the other members run.
    [DataState::OtherCluster] [NoQuorum, ListedAs::OtherCluster, NotListed, UnstartedVoter, UnstartedLearner, Started]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Only]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => Refuse(RefusalReason::DataOfOtherCluster);
    [DataState::OtherCluster] [NoQuorum]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [First, Later]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => Wait(WaitReason::DataOfOtherCluster);
    [DataState::OtherCluster] [ListedAs::OtherCluster]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [First, Later]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => Refuse(RefusalReason::WrongCluster);
    [DataState::OtherCluster] [NotListed]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [First, Later]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => Join;
    [DataState::OtherCluster] [UnstartedVoter, Started]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [First, Later]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => Rejoin;
    [DataState::OtherCluster] [UnstartedLearner]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [First, Later]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => StartAsLearner;
    // The only member has damaged data: the backups decide.
    [Damaged, Outdated] [NoQuorum, ListedAs::OtherCluster, NotListed, UnstartedVoter, UnstartedLearner, Started]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Only]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [Present]
        [false, true] [false, true] => Restore;
    [Damaged, Outdated] [NoQuorum, ListedAs::OtherCluster, NotListed, UnstartedVoter, UnstartedLearner, Started]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Only]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent]
        [false, true] [false, true] => Refuse(RefusalReason::DataCorrupt);
    [Damaged, Outdated] [NoQuorum, ListedAs::OtherCluster, NotListed, UnstartedVoter, UnstartedLearner, Started]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Only]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [Backups::Unknown]
        [false, true] [false, true] => Wait(WaitReason::StoreUnreachable);
    // One of several members has damaged data: the running cluster decides or, if no member has usable data, the
    // backups.
    [Damaged, Outdated] [NoQuorum]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [First, Later]
        [Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => Wait(WaitReason::PeersUnreachable);
    [Damaged, Outdated] [NoQuorum]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [First]
        [AllEmpty, NoneUsable] [Present]
        [false, true] [false, true] => Restore;
    [Damaged, Outdated] [NoQuorum]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Later]
        [AllEmpty, NoneUsable] [Present]
        [false, true] [false, true] => Wait(WaitReason::FirstMemberRestoring);
    [Damaged, Outdated] [NoQuorum]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [First, Later]
        [AllEmpty, NoneUsable] [NoStore, Absent]
        [false, true] [false, true] => Refuse(RefusalReason::DataCorrupt);
    [Damaged, Outdated] [NoQuorum]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [First, Later]
        [AllEmpty, NoneUsable] [Backups::Unknown]
        [false, true] [false, true] => Wait(WaitReason::StoreUnreachable);
    [Damaged, Outdated] [ListedAs::OtherCluster]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [First, Later]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => Refuse(RefusalReason::WrongCluster);
    [Damaged, Outdated] [NotListed]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [First, Later]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => Join;
    [Damaged, Outdated] [UnstartedVoter, Started]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [First, Later]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => Rejoin;
    [Damaged, Outdated] [UnstartedLearner]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [First, Later]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => StartAsLearner;
    // No data, and a cluster runs.
    [Missing] [ListedAs::OtherCluster]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Only, First, Later]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => Refuse(RefusalReason::WrongCluster);
    [Missing] [NotListed]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Only, First, Later]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => Join;
    [Missing] [UnstartedLearner]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Only, First, Later]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => StartAsLearner;
    [Missing] [Started]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Only, First, Later]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false, true] => Rejoin;
    [Missing] [UnstartedVoter]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Only, First, Later]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [true] [false, true] => Rejoin;
    [Missing] [UnstartedVoter]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Only, First, Later]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false] [true] => Rejoin;
    [Missing] [UnstartedVoter]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Only, First, Later]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false] [false] => FormCluster;
    // No data, and no other member is wanted.
    [Missing] [NoQuorum]
        [Never, Formation::Unconfirmed, Formed, Formation::Unknown] [Only]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [true] => Wait(WaitReason::NoClusterToJoin);
    [Missing] [NoQuorum]
        [Formation::Unknown] [Only]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false] => Wait(WaitReason::RecordUnreadable);
    [Missing] [NoQuorum]
        [Formation::Unconfirmed] [Only]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false] => Wait(WaitReason::MembersUnknown);
    [Missing] [NoQuorum]
        [Formed] [Only]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [Present]
        [false, true] [false] => Restore;
    [Missing] [NoQuorum]
        [Formed] [Only]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent]
        [false, true] [false] => Refuse(RefusalReason::DataLost);
    [Missing] [NoQuorum]
        [Never] [Only]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [Present]
        [false, true] [false] => Restore;
    [Missing] [NoQuorum]
        [Never] [Only]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent]
        [false, true] [false] => FormCluster;
    [Missing] [NoQuorum]
        [Never, Formed] [Only]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [Backups::Unknown]
        [false, true] [false] => Wait(WaitReason::StoreUnreachable);
    // No data, and no quorum of the others. No member has usable data: one restores.
    [Missing] [NoQuorum]
        [Formed] [First]
        [AllEmpty, NoneUsable] [Present]
        [false, true] [false, true] => Restore;
    [Missing] [NoQuorum]
        [Formed] [First]
        [AllEmpty] [NoStore, Absent]
        [false, true] [false, true] => Refuse(RefusalReason::DataLost);
    [Missing] [NoQuorum]
        [Formed] [First]
        [NoneUsable] [NoStore, Absent]
        [false, true] [false, true] => Refuse(RefusalReason::DataCorrupt);
    [Missing] [NoQuorum]
        [Formed] [First]
        [AllEmpty, NoneUsable] [Backups::Unknown]
        [false, true] [false, true] => Wait(WaitReason::StoreUnreachable);
    [Missing] [NoQuorum]
        [Formed] [Later]
        [AllEmpty, NoneUsable] [Present]
        [false, true] [false] => Wait(WaitReason::FirstMemberRestoring);
    [Missing] [NoQuorum]
        [Formed] [Later]
        [AllEmpty] [NoStore, Absent]
        [false, true] [false] => Refuse(RefusalReason::DataLost);
    [Missing] [NoQuorum]
        [Formed] [Later]
        [NoneUsable] [NoStore, Absent]
        [false, true] [false] => Refuse(RefusalReason::DataCorrupt);
    [Missing] [NoQuorum]
        [Formed] [Later]
        [AllEmpty, NoneUsable] [Backups::Unknown]
        [false, true] [false] => Wait(WaitReason::StoreUnreachable);
    [Missing] [NoQuorum]
        [Formed] [Later]
        [AllEmpty, NoneUsable] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [true] => Wait(WaitReason::NoClusterToJoin);
    // Another member has usable data, or may have it.
    [Missing] [NoQuorum]
        [Formed] [First, Later]
        [Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [true] => Wait(WaitReason::NoClusterToJoin);
    [Missing] [NoQuorum]
        [Formed] [First, Later]
        [Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false] => Wait(WaitReason::PeersUnreachable);
    [Missing] [NoQuorum]
        [Never, Formation::Unconfirmed, Formation::Unknown] [First, Later]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [true] => Wait(WaitReason::NoClusterToJoin);
    [Missing] [NoQuorum]
        [Formation::Unknown] [First, Later]
        [AllEmpty, NoneUsable, Usable, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false] => Wait(WaitReason::RecordUnreadable);
    [Missing] [NoQuorum]
        [Never, Formation::Unconfirmed] [First, Later]
        [Usable] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false] => Wait(WaitReason::PeersUnreachable);
    [Missing] [NoQuorum]
        [Formation::Unconfirmed] [First, Later]
        [AllEmpty, PeerData::Unknown] [NoStore, Absent, Present, Backups::Unknown]
        [false, true] [false] => Wait(WaitReason::MembersUnknown);
    // No cluster is recorded, and all that is left is damaged.
    [Missing] [NoQuorum]
        [Never, Formation::Unconfirmed] [First, Later]
        [NoneUsable] [NoStore, Absent]
        [false, true] [false] => Refuse(RefusalReason::DataCorrupt);
    [Missing] [NoQuorum]
        [Never, Formation::Unconfirmed] [First, Later]
        [NoneUsable] [Backups::Unknown]
        [false, true] [false] => Wait(WaitReason::StoreUnreachable);
    [Missing] [NoQuorum]
        [Never, Formation::Unconfirmed] [First]
        [NoneUsable] [Present]
        [false, true] [false] => Restore;
    [Missing] [NoQuorum]
        [Never, Formation::Unconfirmed] [Later]
        [NoneUsable] [Present]
        [false, true] [false] => Wait(WaitReason::FirstMemberRestoring);
    // The Etcd has never formed a cluster.
    [Missing] [NoQuorum]
        [Never] [First, Later]
        [AllEmpty, PeerData::Unknown] [NoStore, Absent]
        [false, true] [false] => FormCluster;
    [Missing] [NoQuorum]
        [Never] [First, Later]
        [AllEmpty, PeerData::Unknown] [Backups::Unknown]
        [false, true] [false] => Wait(WaitReason::StoreUnreachable);
    [Missing] [NoQuorum]
        [Never] [First]
        [AllEmpty, PeerData::Unknown] [Present]
        [false, true] [false] => Restore;
    [Missing] [NoQuorum]
        [Never] [Later]
        [AllEmpty, PeerData::Unknown] [Present]
        [false, true] [false] => Wait(WaitReason::FirstMemberRestoring);
};

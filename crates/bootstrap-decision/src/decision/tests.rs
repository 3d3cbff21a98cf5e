//! Compares [`decide`] with a table of all combinations of its inputs, and checks its invariants for each of them.

mod intent;
mod table;

use std::iter::successors;

use api::startup::MemberData;

use self::table::{RECOVERY_TABLE, TABLE};
use super::{
    Decision::*,
    input::{
        ClusterFormation::*, DataState::*, Intent, ListedAs::*, MemberPosition::*, PeerData::*,
        StoredBackups::*,
    },
    *,
};

/// Every value of an input. `next` has to be a `match` without a default, so that a new value has to be added
/// to it.
fn values<T: Copy>(first: T, next: fn(T) -> Option<T>) -> Vec<T> {
    successors(Some(first), |value| next(*value)).collect()
}

fn all_data() -> Vec<DataState> {
    values(Missing, |data| match data {
        Missing => Some(Valid),
        Valid => Some(DataState::OtherCluster),
        DataState::OtherCluster => Some(DataState::Unconfirmed),
        DataState::Unconfirmed => Some(Damaged),
        Damaged => Some(Outdated),
        Outdated => Some(MemberRemoved),
        MemberRemoved => Some(StaleReplaceable),
        StaleReplaceable => Some(Stale),
        Stale => Some(Ahead),
        Ahead => Some(Locked),
        Locked => Some(OtherMember),
        OtherMember => Some(DataState::Unknown),
        DataState::Unknown => None,
    })
}

/// All combinations without a recovery or an intent, with a complete configuration. Tests vary those fields themselves.
fn all_inputs() -> Vec<DecisionInput> {
    let formations = values(Never, |formation| match formation {
        Never => Some(ClusterFormation::Unconfirmed),
        ClusterFormation::Unconfirmed => Some(Formed),
        Formed => Some(ClusterFormation::Unknown),
        ClusterFormation::Unknown => None,
    });
    let listed_as = values(NoQuorum, |listed_as| match listed_as {
        NoQuorum => Some(ListedAs::OtherCluster),
        ListedAs::OtherCluster => Some(NotListed),
        NotListed => Some(UnstartedVoter),
        UnstartedVoter => Some(UnstartedLearner),
        UnstartedLearner => Some(Started),
        Started => None,
    });
    let backups = values(NoStore, |backups| match backups {
        NoStore => Some(Absent),
        Absent => Some(Present),
        Present => Some(StoredBackups::Unknown),
        // `Behind` has a test of its own.
        StoredBackups::Unknown | Behind => None,
    });
    let positions = values(Only, |position| match position {
        Only => Some(First),
        First => Some(Later),
        Later => Some(Leaving),
        Leaving => None,
    });
    let peer_data = values(AllEmpty, |peer_data| match peer_data {
        AllEmpty => Some(NoneUsable),
        NoneUsable => Some(Usable),
        Usable => Some(PeerData::Unknown),
        PeerData::Unknown => None,
    });
    // The values of `bootstrapped_before` and `created_as_learner`.
    let flags = [(false, false), (false, true), (true, false), (true, true)];
    let mut inputs = Vec::new();
    for (&data, &formation) in pairs(&all_data(), &formations) {
        for (&listed_as, &backups) in pairs(&listed_as, &backups) {
            for (&position, &peer_data) in pairs(&positions, &peer_data) {
                inputs.extend(
                    flags.map(|(bootstrapped_before, created_as_learner)| DecisionInput {
                        data,
                        formation,
                        bootstrapped_before,
                        listed_as,
                        others_lack_quorum: false,
                        peer_data,
                        backups,
                        position,
                        configured_members: ConfiguredMembers::Complete,
                        created_as_learner,
                        recovery: RecoveryRole::None,
                        intent: Intent::default(),
                    }),
                );
            }
        }
    }
    inputs
}

fn pairs<'a, A, B>(first: &'a [A], second: &'a [B]) -> impl Iterator<Item = (&'a A, &'a B)> {
    first.iter().flat_map(move |a| second.iter().map(move |b| (a, b)))
}

#[test]
fn every_combination_is_in_the_table_once() {
    let inputs = all_inputs();
    assert_eq!(inputs.len(), 13 * 4 * 6 * 4 * 4 * 4 * 4);
    for input in &inputs {
        let rows: Vec<_> = TABLE.iter().filter(|row| row.lists(input)).collect();
        assert_eq!(rows.len(), 1, "{input:?} is listed by {} rows", rows.len());
        assert_eq!(decide(input), rows[0].decision, "{input:?}");
    }
    let listed: usize = TABLE.iter().map(table::Row::len).sum();
    assert_eq!(listed, inputs.len(), "the table lists nothing else");
}

#[test]
fn every_combination_with_a_recovery_is_in_its_table_once() {
    let roles = values(RecoveryRole::Unknown, |role| match role {
        RecoveryRole::Unknown => Some(RecoveryRole::Stop),
        RecoveryRole::Stop => Some(RecoveryRole::Restore),
        RecoveryRole::Restore | RecoveryRole::None => None,
    });
    for (&recovery, &input) in pairs(&roles, &all_inputs()) {
        let input = DecisionInput { recovery, ..input };
        let rows = RECOVERY_TABLE
            .iter()
            .filter(|(roles, data, _)| roles.contains(&recovery) && data.contains(&input.data));
        let decisions: Vec<_> = rows.map(|(.., decision)| *decision).collect();
        assert_eq!(decisions, [decide(&input)], "{input:?}");
    }
}

#[test]
fn members_that_were_not_asked_may_run_the_cluster() {
    let doubts = [
        (ConfiguredMembers::Incomplete, WaitReason::ConfigOutdated),
        (ConfiguredMembers::Unknown, WaitReason::RecordUnreadable),
    ];
    for (&(configured_members, reason), &complete) in pairs(&doubts, &all_inputs()) {
        let input = DecisionInput {
            configured_members,
            ..complete
        };
        let expected = match (input.data, input.listed_as, input.position) {
            (Missing | Damaged | Outdated, NoQuorum, Only | First | Later) => Wait(reason),
            _ => decide(&complete),
        };
        assert_eq!(decide(&input), expected, "{input:?}");
    }
}

#[test]
fn restored_data_is_only_used_if_the_decision_still_holds() {
    for (before, now, expected) in [
        (Restore, Restore, Some(true)),
        (Restore, Wait(WaitReason::StoreUnreachable), Some(true)),
        (Restore, Wait(WaitReason::PeersUnreachable), None),
        (Restore, Wait(WaitReason::Recovering), Some(false)),
        (Restore, Recover, Some(false)),
        (Recover, Recover, Some(true)),
        (Recover, Wait(WaitReason::RecoveryUnknown), None),
        (Recover, Wait(WaitReason::StoreUnreachable), Some(false)),
        (Recover, StartOnData, Some(false)),
    ] {
        assert_eq!(now.confirms(before), expected, "{before:?}, then {now:?}");
    }
}

/// Whether a founding member, which its cluster lists, starts for the first time.
fn is_first_start_of_founder(input: &DecisionInput) -> bool {
    input.listed_as == UnstartedVoter && !input.bootstrapped_before && !input.created_as_learner
}

#[test]
fn forms_a_cluster_only_when_nothing_can_be_lost() {
    for input in all_inputs() {
        if decide(&input) != FormCluster {
            continue;
        }
        assert!(input.data == Missing, "there is data: {input:?}");
        if is_first_start_of_founder(&input) {
            continue;
        }
        assert!(input.formation == Never, "a cluster was formed before: {input:?}");
        assert!(
            matches!(input.backups, Absent | NoStore),
            "there may be backups: {input:?}"
        );
        assert!(
            input.position == Only || matches!(input.peer_data, AllEmpty | PeerData::Unknown),
            "another member has data: {input:?}"
        );
    }
}

#[test]
fn restores_only_without_data_and_without_a_running_cluster() {
    for input in all_inputs() {
        if decide(&input) != Restore {
            continue;
        }
        assert!(input.backups == Present && input.data != Valid, "{input:?}");
        assert!(input.position != Later, "only one member restores: {input:?}");
        assert!(
            input.position == Only || input.listed_as == NoQuorum,
            "a cluster runs: {input:?}"
        );
        assert!(
            input.position == Only || input.peer_data != Usable,
            "another member has data: {input:?}"
        );
    }
}

#[test]
fn makes_a_new_cluster_only_if_no_unreachable_member_can_have_data() {
    for input in all_inputs() {
        if matches!(decide(&input), FormCluster | Restore)
            && input.position != Only
            && input.listed_as == NoQuorum
        {
            assert!(
                input.formation == Never || matches!(input.peer_data, AllEmpty | NoneUsable),
                "{input:?}"
            );
        }
    }
}

/// The custodian and `druidctl` conclude from the reason for a wait whether the member has data.
#[test]
fn reasons_without_data_occur_only_without_data() {
    for (&others_lack_quorum, &input) in pairs(&[false, true], &all_inputs()) {
        let input = DecisionInput {
            others_lack_quorum,
            ..input
        };
        assert!(!others_lack_quorum || decide(&input) != Rejoin, "{input:?}");
        if let Wait(reason) = decide(&input)
            // `ScaledIn` says nothing about the data.
            && reason != WaitReason::ScaledIn
        {
            assert_eq!(
                matches!(reason.reason().data(), MemberData::Awaited | MemberData::Lost),
                matches!(input.data, Missing | Damaged | Outdated),
                "{input:?}"
            );
        }
    }
}

#[test]
fn respects_existing_data() {
    for input in all_inputs() {
        let decision = decide(&input);
        let respects = match input.data {
            Valid => decision == StartOnData,
            // The data may be the only copy, or another member's.
            Ahead | Stale | OtherMember => matches!(decision, Refuse(_)),
            MemberRemoved => matches!(
                decision,
                Join | Rejoin | StartAsLearner | Wait(WaitReason::ScaledIn)
            ),
            DataState::OtherCluster | DataState::Unconfirmed => {
                !matches!(decision, StartOnData | FormCluster | Restore)
            }
            Missing | Damaged | Outdated | StaleReplaceable | Locked | DataState::Unknown => true,
        };
        assert!(respects, "{decision:?}: {input:?}");
    }
}

/// If a leaving member could join, it would be back in the cluster between its removal and the deletion of its pod.
#[test]
fn a_leaving_member_joins_no_cluster() {
    for input in all_inputs() {
        if input.position == Leaving {
            let decision = decide(&input);
            let stays_away = matches!(decision, StartOnData | Wait(_) | Refuse(_));
            assert!(stays_away, "{decision:?}: {input:?}");
        }
    }
}

#[test]
fn never_joins_another_cluster() {
    for input in all_inputs() {
        // A damaged only member doesn't ask others.
        let asks_others = input.data == Missing || input.data == Damaged && input.position != Only;
        if input.position != Leaving && input.listed_as == ListedAs::OtherCluster && asks_others {
            assert_eq!(decide(&input), Refuse(RefusalReason::WrongCluster), "{input:?}");
        }
    }
}

#[test]
fn nobody_restores_beside_a_newer_database() {
    for present in all_inputs().into_iter().filter(|input| input.backups == Present) {
        let expected = match decide(&present) {
            Restore | Wait(WaitReason::FirstMemberRestoring) => Refuse(RefusalReason::NewerDatabase),
            other => other,
        };
        let input = DecisionInput {
            backups: Behind,
            ..present
        };
        assert_eq!(decide(&input), expected, "{input:?}");
    }
}

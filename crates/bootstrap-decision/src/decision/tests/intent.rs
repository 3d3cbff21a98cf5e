//! What each field of the spec changes, for all combinations of the other inputs.

use super::*;

/// Each input with `intent` set, paired with the decision that it gets without the intent.
fn inputs_with(intent: Intent) -> impl Iterator<Item = (DecisionInput, Decision)> {
    all_inputs()
        .into_iter()
        .map(move |input| (DecisionInput { intent, ..input }, decide(&input)))
}

#[test]
fn a_source_takes_the_place_of_an_empty_cluster_and_of_nothing_else() {
    for (input, before) in inputs_with(Intent {
        source: Some(SourceState::Configured),
        ..Intent::default()
    }) {
        let expected = match (before, input.listed_as, input.position) {
            (FormCluster, NoQuorum, Only | First) => Restore,
            (FormCluster, NoQuorum, _) => Wait(WaitReason::FirstMemberRestoring),
            _ => before,
        };
        assert_eq!(decide(&input), expected, "{input:?}");
        if expected == Restore {
            assert_eq!(restores_source(&input), before == FormCluster, "{input:?}");
        }
    }
}

#[test]
fn an_interrupted_restore_of_the_source_is_repeated() {
    let source = Some(SourceState::Interrupted);
    for (input, before) in inputs_with(Intent {
        source,
        may_start_empty: true,
        joins_existing: false,
    }) {
        if before == Refuse(RefusalReason::DataLost) && input.position != Later {
            assert!(decide(&input) == Restore && restores_source(&input), "{input:?}");
        }
    }
}

#[test]
fn only_a_single_member_without_data_and_backups_starts_empty() {
    for (input, before) in inputs_with(Intent {
        may_start_empty: true,
        ..Intent::default()
    }) {
        let has_lost_all = (input.position, input.data, input.formation, input.listed_as)
            == (Only, Missing, Formed, NoQuorum)
            && matches!(input.backups, Absent | NoStore)
            && !input.created_as_learner;
        assert_eq!(
            decide(&input),
            if has_lost_all { FormCluster } else { before },
            "{input:?}"
        );
    }
}

#[test]
fn no_second_cluster_is_made_beside_an_existing_one() {
    for (input, before) in inputs_with(Intent {
        joins_existing: true,
        may_start_empty: true,
        source: None,
    }) {
        if input.listed_as == NoQuorum && input.data != Valid {
            assert!(!matches!(decide(&input), FormCluster | Restore), "{input:?}");
        } else {
            assert_eq!(decide(&input), before, "{input:?}");
        }
    }
}

use serde_json::{Value, from_value, json};

use super::{PlannedChange::*, *};

const NOON: &str = "2026-01-01T12:00:00Z";

/// Three members that have served for an hour. Those in `down` have stopped at noon, each with its reason.
fn etcd(down: &[(usize, &str)], status: &Value) -> Value {
    let member = |ordinal| {
        let reason = down
            .iter()
            .find(|(down, _)| *down == ordinal)
            .map(|(_, reason)| reason);
        let status = if reason.is_some() { "NotReady" } else { "Ready" };
        json!({"name": format!("main-{ordinal}"), "status": status, "reason": reason.unwrap_or(&"Serving"), "lastTransitionTime": NOON})
    };
    let ready = json!({"type": "Ready", "status": "True", "reason": "Quorate", "lastTransitionTime": "2026-01-01T11:00:00Z"});
    let mut etcd = json!({
        "metadata": {"name": "main", "generation": 1}, "spec": {"replicas": 3},
        "status": {"observedGeneration": 1, "replicas": 3, "members": [member(0), member(1), member(2)], "conditions": [ready]},
    });
    for (field, value) in status.as_object().into_iter().flatten() {
        etcd["status"][field] = value.clone();
    }
    etcd
}

/// The change, and the excuses for `main-0`, `main-1`, a missing pod, a lost quorum, a second cluster ID, and a refusing store.
/// `main-0` has the annotation `order`.
fn verdicts(etcd: &Value, order: Option<(&str, &str)>, minutes: u64) -> (Option<PlannedChange>, [bool; 6]) {
    let annotations: Value = order.into_iter().collect();
    let record: EtcdMember =
        from_value(json!({"metadata": {"name": "main-0", "annotations": annotations}})).unwrap();
    let situation = Situation {
        etcd: &from_value(etcd.clone()).unwrap(),
        records: &[&record],
        claims: &[],
        tasks: Some(&[]),
        now: NOON.parse::<Timestamp>().unwrap() + Duration::from_mins(minutes),
    };
    let symptoms = [
        Symptom::MemberDown("main-0"),
        Symptom::MemberDown("main-1"),
        Symptom::Reason("PodMissing"),
        Symptom::Reason("QuorumLost"),
        Symptom::Reason("MultipleClusterIDsDetected"),
        Symptom::Reason("AccessDenied"),
    ];
    (
        situation.change(),
        symptoms.map(|symptom| situation.excuse(symptom).is_some()),
    )
}

#[test]
fn each_change_excuses_its_own_symptoms_for_a_while() {
    let (restart, join) = (
        Some((annotation::POD_REPLACED_AT, NOON)),
        Some((annotation::CREATE_AS_LEARNER, "true")),
    );
    let (none, gone) = (Value::Null, (0, "PodMissing"));
    let fault = json!({"lastErrors": [{"code": "ImageNotPulled", "description": ""}]});
    let [x, o] = [true, false];
    for (about, etcd, order, minutes, expected) in [
        (
            "a lost pod",
            etcd(&[gone], &none),
            None,
            0,
            (None, [o, o, o, o, o, o]),
        ),
        (
            "a restart",
            etcd(&[gone], &none),
            restart,
            1,
            (Some(Updating), [x, o, x, o, o, o]),
        ),
        (
            "a restart that lasts",
            etcd(&[gone], &none),
            restart,
            5,
            (None, [o, o, o, o, o, o]),
        ),
        (
            "a join, which may last",
            etcd(&[(0, "LearnerCatchingUp")], &none),
            join,
            20,
            (Some(Scaling), [x, o, x, o, o, o]),
        ),
        (
            "the voters lose their leader during a join",
            etcd(&[(0, "WaitingToJoin"), (1, "NoLeader"), (2, "NoLeader")], &none),
            join,
            1,
            (None, [x, o, x, o, o, o]),
        ),
        (
            "the leader's restart",
            etcd(&[gone, (1, "NoLeader")], &none),
            restart,
            0,
            (Some(Updating), [x, x, x, x, o, o]),
        ),
        (
            "a second member fails",
            etcd(&[gone, (1, "NodeNotReady")], &none),
            restart,
            0,
            (None, [x, o, x, o, o, o]),
        ),
        (
            "a fault is found",
            etcd(&[gone], &fault),
            restart,
            3,
            (None, [o, o, o, o, o, o]),
        ),
    ] {
        assert_eq!(verdicts(&etcd, order, minutes), expected, "{about}");
    }
}

#[test]
fn a_change_of_the_whole_cluster_excuses_each_member_and_no_other_fault() {
    let down = [(0, "PodMissing"), (1, "NotServing")];
    let starting = json!({"conditions": [{"type": "Ready", "status": "False", "reason": "Starting"}]});
    let mut asleep = etcd(&down, &Value::Null);
    asleep["spec"]["replicas"] = json!(0);
    for (etcd, change) in [(etcd(&down, &starting), Starting), (asleep, Hibernating)] {
        let excused = [true, true, true, true, false, false];
        assert_eq!(verdicts(&etcd, None, 0), (Some(change), excused));
    }
}

#[test]
fn a_steward_expects_only_waits_that_no_lost_volume_causes() {
    for (reason, minutes, expected) in [
        ("WaitingToJoin", 29, true),
        ("WaitingToJoin", 30, false),
        ("Recovering", 0, true),
        ("PeersUnreachable", 0, false),
    ] {
        assert_eq!(
            is_expected_wait(reason, Duration::from_mins(minutes)),
            expected,
            "{reason}"
        );
    }
}

#[test]
fn a_failed_call_is_only_excused_while_members_start() {
    let with = |type_: &str, status: &str| json!({"conditions": [{"type": type_, "status": status, "reason": "", "lastTransitionTime": NOON}]});
    for (about, status, misses_members, minutes, expected) in [
        ("a cluster that serves", Value::Null, false, 0, false),
        ("a wake-up", json!({"hadQuorum": false}), false, 0, true),
        ("a new quorum", with("Ready", "True"), false, 0, true),
        ("an old quorum", with("Ready", "True"), false, 30, false),
        (
            "a member restarts",
            with("AllMembersReady", "False"),
            true,
            1,
            true,
        ),
        (
            "a member stays away",
            with("AllMembersReady", "False"),
            true,
            30,
            false,
        ),
    ] {
        let situation = Situation {
            etcd: &from_value(etcd(&[], &status)).unwrap(),
            records: &[],
            claims: &[],
            tasks: None,
            now: NOON.parse::<Timestamp>().unwrap() + Duration::from_mins(minutes),
        };
        let excuse = situation.excuse(Symptom::FailedCall { misses_members });
        assert_eq!(excuse.is_some(), expected, "{about}");
    }
}

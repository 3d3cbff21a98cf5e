//! What `Ready` says while clients aren't served, and whether a node can take the quorum with it.

use super::*;

#[test]
fn only_a_cluster_that_had_a_quorum_and_lacks_voters_has_lost_it() {
    for (before, fault, of_member, expected) in [
        ("Quorate", None, "NoLeader", "QuorumLost"),
        ("Quorate", Some("NodeNotReady"), "NoLeader", "QuorumLost"),
        (
            "QuorumLost",
            Some("ImageNotPulled"),
            "NotServing",
            "ImageNotPulled",
        ),
        ("NotChecked", None, "NotServing", "Starting"),
        ("Starting", Some("Unschedulable"), "NotServing", "Unschedulable"),
        (
            "Unschedulable",
            Some("Unschedulable"),
            "NotServing",
            "Unschedulable",
        ),
        ("Starting", Some("MemberNotServing"), "DataLost", "QuorumLost"),
    ] {
        let not_ready = |reason| json!([{"type": "Ready", "status": "False", "reason": reason}]);
        let mut cluster = TestCluster::new(1).set(0, "/etcdMember/status/conditions", not_ready(of_member));
        cluster.etcd_status["lastErrors"] = fault
            .iter()
            .map(|code| json!({"code": code, "description": "remedy"}))
            .collect();
        let status = cluster
            .report(&parse(json!({"conditions": not_ready(before)})), now())
            .status;
        assert_condition(&status, READY, ("False", expected));
        assert_condition(&status, ALL_MEMBERS_UPDATED, ("True", "AllMembersUpdated"));
        let message = &find_condition(&status.conditions, READY).unwrap().message;
        assert_eq!(message.contains("remedy"), fault.is_some());
    }
}

/// Members that don't serve for these reasons, and the fault that the etcd-controller has found.
fn without_quorum(reasons: [&str; 3], fault: Option<&str>) -> TestCluster {
    let mut cluster = TestCluster::new(3);
    for (ordinal, reason) in reasons.into_iter().enumerate() {
        let not_ready = json!([{"type": "Ready", "status": "False", "reason": reason}]);
        cluster = cluster.set(ordinal, "/etcdMember/status/conditions", not_ready);
    }
    cluster.etcd_status["lastErrors"] = fault
        .iter()
        .map(|code| json!({"code": code, "description": ""}))
        .collect();
    cluster
}

#[test]
fn empty_volumes_cost_the_quorum_only_if_no_majority_is_left() {
    for (second, expected) in [
        ("NotServing", "ImageNotPulled"),
        ("PeersUnreachable", "QuorumLost"),
    ] {
        let cluster = without_quorum(["PeersUnreachable", second, "NotServing"], Some("ImageNotPulled"));
        assert_condition(&cluster.status(), READY, ("False", expected));
    }
}

#[test]
fn a_lost_quorum_is_named_again_after_a_passing_fault() {
    let mut status = TestCluster::new(3).status();
    for (fault, expected) in [
        (Some("NodeNotReady"), "QuorumLost"),
        (Some("ContainerFailing"), "ContainerFailing"),
        (None, "Starting"),
        (Some("NodeNotReady"), "QuorumLost"),
    ] {
        status = without_quorum(["NoLeader"; 3], fault)
            .report(&status, now())
            .status;
        assert_condition(&status, READY, ("False", expected));
    }
}

#[test]
fn ready_agrees_with_what_clients_see() {
    let with_pod = |containers: &str, pod: &str, etcd: bool| {
        let status = json!({
            "conditions": [{"type": "ContainersReady", "status": containers}, {"type": "Ready", "status": pod}],
            "containerStatuses": [{"name": "etcd", "ready": etcd}],
        });
        TestCluster::new(1).set(0, "/pod/status", status)
    };
    let silent = |cluster: TestCluster| cluster.set(0, RENEW_TIME, json!(ago(600)));
    let down = || with_pod("False", "False", false);
    let hibernating = TestCluster {
        replicas: 0,
        stateful_set_replicas: Some(1),
        etcd_status: json!({"lastOperation": {"type": "Reconcile", "state": "Processing"}}),
        ..down()
    };
    for (cluster, expected) in [
        // The node is lost.
        (with_pod("True", "False", true), ("False", "NoEndpoints")),
        (silent(with_pod("True", "False", true)), ("False", "QuorumLost")),
        // Only the steward is down.
        (with_pod("False", "False", true), ("True", "Quorate")),
        (
            silent(with_pod("True", "True", true)),
            ("Unknown", "MemberStatusStale"),
        ),
        (
            down().set(0, "/etcdMember/status/alarms", json!(["CORRUPT"])),
            ("False", "Corrupt"),
        ),
        (
            down()
                .set(0, "/etcdMember/status", Value::Null)
                .set(0, "/lease", Value::Null),
            ("False", "Starting"),
        ),
        (hibernating, ("False", "Stopping")),
    ] {
        assert_condition(&cluster.status(), READY, expected);
    }
}

/// The etcd-controller may have been on that node too, so nothing here depends on it.
#[test]
fn the_node_of_a_silent_leader_is_named() {
    for (pod_ready, silence, all_ready, text) in [
        ("False", 5, "True", "3 of 3 members serve"),
        ("True", 70, "Unknown", "main-0 on node a (LeaseExpired)"),
        ("False", 70, "False", "main-0 on node a (NodeNotReady)"),
    ] {
        let pod =
            json!([{"type": "ContainersReady", "status": "True"}, {"type": "Ready", "status": pod_ready}]);
        let status = TestCluster::new(3)
            .set(0, "/pod/spec", json!({"nodeName": "a", "containers": []}))
            .set(0, "/pod/status/conditions", pod)
            .set(0, RENEW_TIME, json!(ago(silence)))
            .set(1, "/etcdMember/status/role", json!("Leader"))
            .set(1, "/etcdMember/status/raftTerm", json!(3))
            .status();
        let all = find_condition(&status.conditions, ALL_MEMBERS_READY).unwrap();
        assert!(
            all.status.to_string() == all_ready && all.message.ends_with(text),
            "{all:?}"
        );
        assert_eq!(
            (&status.members[0].role, leader(&status)),
            (&None, Some("main-1"))
        );
        assert_condition(&status, READY, ("True", "Quorate"));
    }
}

#[test]
fn a_majority_on_one_node_is_reported() {
    for (nodes, expected) in [
        ("abc", ("True", "SpreadOverNodes")),
        ("aba", ("False", "MajorityOnOneNode")),
        ("abcd", ("True", "SpreadOverNodes")),
        ("abca", ("False", "MajorityOnOneNode")),
        ("aabbc", ("True", "SpreadOverNodes")),
        ("aabba", ("False", "MajorityOnOneNode")),
    ] {
        let mut cluster = TestCluster::new(nodes.len().try_into().unwrap());
        for (ordinal, node) in nodes.chars().enumerate() {
            cluster = cluster.set(ordinal, "/pod/spec", json!({"nodeName": node, "containers": []}));
        }
        let status = cluster.status();
        assert_condition(&status, MEMBERS_SPREAD, expected);
        let in_rollout = cluster.set(0, POD, Value::Null).report(&status, now()).status;
        assert_condition(&in_rollout, MEMBERS_SPREAD, expected);
    }
}

//! From the objects of a cluster to its status and Events.

mod announced;
mod backup_access;
mod backups;
mod causes;
mod client_tls;
mod data_volumes;
mod etcd_druid;
mod member_conditions;
mod origin;
mod reconciling;
mod test_cluster;

use std::sync::Arc;

use api::{
    conditions::{DELTA_BACKUP_READY, FULL_BACKUP_READY},
    v1alpha1::MemberStatus,
};
use reason_codes::Reason;
use serde_json::{Value, json};
use test_cluster::*;

use super::*;
use crate::transitions;

/// Unknown members never count as serving, but the quorum is only lost without them.
#[test]
fn a_quorum_needs_a_majority_of_voters() {
    for (replicas, without_pod, without_heartbeat, expected) in [
        (1, 0, 0, ("True", "Quorate")),
        (1, 1, 0, ("False", "QuorumLost")),
        (1, 0, 1, ("Unknown", "MemberStatusStale")),
        (2, 0, 0, ("True", "Quorate")),
        (2, 1, 0, ("False", "QuorumLost")),
        (3, 0, 0, ("True", "Quorate")),
        (3, 1, 0, ("True", "Quorate")),
        (3, 0, 1, ("True", "Quorate")),
        (3, 1, 1, ("Unknown", "MemberStatusStale")),
        (3, 2, 0, ("False", "QuorumLost")),
        (3, 2, 1, ("False", "QuorumLost")),
        (3, 0, 3, ("Unknown", "MemberStatusStale")),
        (4, 1, 0, ("True", "Quorate")),
        (4, 2, 0, ("False", "QuorumLost")),
        (5, 2, 0, ("True", "Quorate")),
        (5, 2, 1, ("Unknown", "MemberStatusStale")),
        (5, 3, 0, ("False", "QuorumLost")),
        (5, 3, 2, ("False", "QuorumLost")),
    ] {
        let mut cluster = TestCluster::new(replicas);
        for ordinal in 0..without_pod {
            cluster = cluster.set(ordinal, POD, Value::Null);
        }
        for ordinal in without_pod..without_pod + without_heartbeat {
            cluster = cluster.set(ordinal, RENEW_TIME, json!(ago(100)));
        }
        let status = cluster.status();
        assert_condition(&status, READY, expected);
        let serving = usize::try_from(replicas).unwrap() - without_pod - without_heartbeat;
        assert_eq!(status.members_ready, Some(format!("{serving}/{replicas}")));
    }
}

#[test]
fn an_address_is_as_old_as_it_was_first_seen() {
    let mut status = EtcdStatus::default();
    for (ip, time, since) in [("10.0.0.1", 0, 0), ("10.0.0.1", 5, 0), ("10.0.0.2", 9, 9)] {
        let cluster = TestCluster::new(1).set(0, &format!("{POD}/status/podIP"), json!(ip));
        status.members = cluster.report(&status, in_secs(time)).status.members;
        let address = status.members[0].address.clone().unwrap();
        assert_eq!((address.ip.as_str(), address.since.0), (ip, in_secs(since)));
    }
}

/// Members that join as learners have no vote yet.
#[test]
fn learners_do_not_change_the_quorum() {
    let mut cluster = TestCluster::new(3);
    for ordinal in [1, 2] {
        cluster = cluster
            .set(ordinal, "/etcdMember/status", json!({}))
            .set(ordinal, "/lease", Value::Null)
            .set(
                ordinal,
                "/etcdMember/metadata/annotations",
                json!({"druid.gardener.cloud/create-as-learner": ""}),
            );
    }
    let status = cluster.status();
    assert_condition(&status, READY, ("True", "Quorate"));
    assert_condition(&status, ALL_MEMBERS_READY, ("False", "NotAllMembersReady"));
    assert_eq!(status.reason.as_deref(), Some("NotAllMembersReady"));
}

#[test]
fn a_second_voter_whose_pod_is_not_ready_yet_costs_no_quorum() {
    let unready = |cluster: TestCluster, ordinal| {
        let conditions = json!([{"type": "ContainersReady", "status": "False"}]);
        cluster.set(ordinal, "/pod/status/conditions", conditions)
    };
    let promoted = unready(TestCluster::new(2), 1);
    assert_condition(&promoted.status(), READY, ("True", "Quorate"));
    for cluster in [promoted.clone().set(1, POD, Value::Null), unready(promoted, 0)] {
        assert_condition(&cluster.status(), READY, ("False", "QuorumLost"));
    }
}

#[test]
fn the_status_of_a_member_depends_on_all_its_objects() {
    use MemberStatus::{NotReady, Ready, Unknown};
    for (path, value, expected, reason) in [
        (UNCHANGED, json!(null), Ready, "Serving"),
        (POD, json!(null), NotReady, "PodMissing"),
        (
            "/pod/metadata/deletionTimestamp",
            json!(ago(1)),
            NotReady,
            "PodTerminating",
        ),
        ("/pod/status", json!({}), NotReady, "ContainersNotReady"),
        (
            "/etcdMember/status/conditions",
            json!([{"type": "Ready", "status": "False", "reason": "NoLeader"}]),
            NotReady,
            "NoLeader",
        ),
        ("/etcdMember/status", json!({}), NotReady, "NotReported"),
        (
            "/etcdMember/status/conditions",
            json!([{"type": "Initialized", "status": "False", "reason": "StoreUnreachable"}]),
            NotReady,
            "StoreUnreachable",
        ),
        ("/etcdMember/status/id", json!(7), Unknown, "EtcdMemberUnreadable"),
        ("/lease/spec", json!({}), Unknown, "NoHeartbeat"),
        ("/lease", json!(null), Unknown, "NoHeartbeat"),
        (RENEW_TIME, json!(ago(60)), Unknown, "LeaseExpired"),
        (
            RENEW_TIME,
            json!(ago(360)),
            NotReady,
            "UnknownGracePeriodExceeded",
        ),
        ("/etcdMember", json!(null), Ready, "LeaseSucceeded"),
    ] {
        let mut cluster = TestCluster::new(1);
        if !path.is_empty() {
            cluster = cluster.set(0, path, value);
        }
        let status = cluster.status();
        assert_eq!(
            (&status.members[0].status, status.members[0].reason.as_str()),
            (&expected, reason),
            "{path}"
        );
    }
}

/// While the API server was down, no member could report, and the custodian has restarted.
#[test]
fn silence_counts_only_while_heartbeats_are_watched() {
    let mut cluster = TestCluster::new(3);
    for ordinal in 0..3 {
        cluster = cluster.set(ordinal, RENEW_TIME, json!(ago(600)));
    }
    let report = |previous: &EtcdStatus, now| {
        let thresholds = Thresholds {
            watched_since: in_secs(-1),
            ..THRESHOLDS
        };
        Report::new(&cluster.observed(), previous, thresholds, now).status
    };
    let before = EtcdStatus::default();
    assert_condition(&report(&before, now()), READY, ("Unknown", "MemberStatusStale"));
    let silent = report(&before, in_secs(299));
    assert_condition(&silent, READY, ("False", "QuorumLost"));
    // What was found before a restart remains.
    let silent = cluster.status();
    assert_condition(&silent, READY, ("False", "QuorumLost"));
    assert_condition(&report(&silent, in_secs(1)), READY, ("False", "QuorumLost"));
}

/// Heartbeats trigger no reconcile, so the next one is scheduled for the first that expires.
#[test]
fn a_status_is_valid_until_the_first_heartbeat_expires() {
    let cluster = TestCluster::new(3).set(1, RENEW_TIME, json!(ago(20)));
    assert_eq!(
        cluster.report(&EtcdStatus::default(), now()).valid_until,
        Some(in_secs(40))
    );
    let cluster = cluster.set(1, RENEW_TIME, json!(ago(100)));
    let report = cluster.report(&EtcdStatus::default(), now());
    assert_eq!(
        report.valid_until,
        Some(in_secs(55)),
        "the heartbeats of the others"
    );
}

/// A member may send heartbeats less often than the threshold.
#[test]
fn a_heartbeat_is_valid_for_the_duration_of_its_lease() {
    let slow = |age| {
        TestCluster::new(1)
            .set(0, "/lease/spec/leaseDurationSeconds", json!(480))
            .set(0, RENEW_TIME, json!(ago(age)))
            .report(&EtcdStatus::default(), now())
    };
    let report = slow(110);
    assert_eq!(report.status.members[0].status, MemberStatus::Ready);
    assert_eq!(report.valid_until, Some(in_secs(370)));
    assert_eq!(slow(480).status.members[0].reason, "LeaseExpired");
}

/// The versions are compared by number, not by text.
#[test]
fn the_reported_version_is_the_lowest_that_runs() {
    let cluster = TestCluster::new(3).set(2, "/etcdMember/status/etcdVersion", json!("3.5.9"));
    assert_eq!(cluster.status().version.as_deref(), Some("3.5.9"));
}

#[test]
fn reports_all_fields_of_a_healthy_cluster() {
    let status = TestCluster::new(3).status();
    assert_condition(&status, READY, ("True", "Quorate"));
    assert_condition(&status, ALL_MEMBERS_READY, ("True", "AllMembersReady"));
    assert_condition(&status, ALL_MEMBERS_UPDATED, ("True", "AllMembersUpdated"));
    assert_condition(
        &status,
        CLUSTER_ID_MISMATCH,
        ("False", "NoClusterIDMismatchDetected"),
    );
    assert!(
        find_condition(&status.conditions, BACKUP_READY).is_none(),
        "no store"
    );
    assert!(status.conditions.iter().all(|c| c.observed_generation == Some(4)));
    assert_eq!(
        (
            status.ready,
            status.replicas,
            status.current_replicas,
            status.ready_replicas
        ),
        (Some(true), Some(3), Some(3), Some(3))
    );
    assert_eq!(status.cluster_id.as_deref(), Some("c1"));
    assert_eq!(status.version.as_deref(), Some("3.5.21"));
    assert_eq!(status.reason.as_deref(), Some("Quorate"));
    assert_eq!(leader(&status), Some("main-0"));
}

/// Otherwise each reconcile would write the status.
#[test]
fn the_same_cluster_yields_the_same_status() {
    let cluster = with_backup(TestCluster::new(3));
    for cluster in [
        cluster.clone(),
        cluster.clone().set(0, POD, Value::Null),
        TestCluster {
            replicas: 0,
            ..cluster
        },
    ] {
        let first = cluster.status();
        let again = cluster.report(&first, in_secs(20)).status;
        assert_eq!(
            serde_json::to_value(&first).unwrap(),
            serde_json::to_value(&again).unwrap()
        );
        let fields = serde_json::to_value(&first).unwrap();
        for field in fields.as_object().unwrap().keys() {
            assert!(
                STATUS_FIELDS.contains(&field.as_str()),
                "{field} isn't the custodian's"
            );
        }
    }
}

#[test]
fn transition_times_change_only_with_the_status() {
    let healthy = TestCluster::new(3);
    let first = healthy.status();
    let changed = healthy.set(1, POD, Value::Null);
    let second = changed.report(&first, in_secs(30)).status;
    let time = |status: &EtcdStatus, type_| {
        find_condition(&status.conditions, type_)
            .and_then(|c| c.last_transition_time.clone())
            .unwrap()
            .0
    };
    assert_eq!(time(&second, READY), now());
    assert_eq!(time(&second, ALL_MEMBERS_READY), in_secs(30));
    let of_member = |i: usize| second.members[i].last_transition_time.clone().unwrap().0;
    assert_eq!((of_member(0), of_member(1)), (now(), in_secs(30)));
}

#[test]
fn hibernation_keeps_the_statuses_of_conditions() {
    let awake = with_backup(TestCluster::new(3));
    let before = awake.status();
    let mut asleep = TestCluster { replicas: 0, ..awake };
    for ordinal in 0..3 {
        asleep = asleep.set(ordinal, POD, Value::Null);
    }
    let after = asleep.report(&before, in_secs(60)).status;
    assert_condition(&after, READY, ("Inactive", Reason::NotChecked.as_str()));
    for type_ in [ALL_MEMBERS_READY, BACKUP_READY] {
        assert_condition(&after, type_, ("True", Reason::NotChecked.as_str()));
        let old = find_condition(&before.conditions, type_).unwrap();
        let new = find_condition(&after.conditions, type_).unwrap();
        assert_eq!(old.last_transition_time, new.last_transition_time, "{type_}");
    }
    assert_eq!(transitions::between(&before, &after, Some("main-0")), []);
    assert_eq!(after.cluster_id.as_deref(), Some("c1"));
    // Waking up is no loss of a quorum either.
    let mut waking = TestCluster {
        replicas: 3,
        ..asleep
    };
    waking.has_store = true;
    let woken = waking.report(&after, in_secs(90)).status;
    assert_condition(&woken, READY, ("False", "Starting"));
    assert_eq!(transitions::between(&after, &woken, Some("main-0")), []);
}

/// While the spec isn't reconciled, members run on although it has no replicas.
#[test]
fn members_that_still_run_are_assessed() {
    let before = TestCluster::new(3).status();
    let mut runs = TestCluster {
        replicas: 0,
        stateful_set_replicas: Some(3),
        ..TestCluster::new(3)
    };
    let status = runs.report(&before, in_secs(1)).status;
    assert_condition(&status, READY, ("True", "Quorate"));
    assert_eq!(status.members_ready.as_deref(), Some("3/3"));
    runs = runs.set(1, POD, Value::Null).set(2, POD, Value::Null);
    let changed = runs.report(&status, in_secs(2)).status;
    assert_condition(&changed, READY, ("False", "QuorumLost"));
    let mut cluster = TestCluster::new(3).observed();
    let mut etcd = (*cluster.etcd).clone();
    let off = "druid.gardener.cloud/disable-etcd-runtime-component-creation";
    etcd.metadata.annotations = Some([(off.to_owned(), String::new())].into());
    cluster.etcd = Arc::new(etcd);
    let report = Report::new(&cluster, &before, THRESHOLDS, now());
    assert_condition(&report.status, READY, ("True", "Quorate"));
}

/// A leader that is gone can't report that it has lost its role.
#[test]
fn the_leader_of_the_highest_term_counts() {
    let both = TestCluster::new(3)
        .set(1, "/etcdMember/status/role", json!("Leader"))
        .set(1, "/etcdMember/status/raftTerm", json!(3));
    let status = both.status();
    assert_eq!(leader(&status), Some("main-1"));
    assert_eq!(status.members[0].role, None);
    let gone = TestCluster::new(3).set(0, POD, Value::Null).status();
    assert_eq!(leader(&gone), None);
}

#[test]
fn transitions_are_published_as_events() {
    let healthy = TestCluster::new(3);
    let one_missing = healthy.clone().set(1, POD, Value::Null);
    let two_missing = one_missing.clone().set(2, POD, Value::Null);
    let other_leader = one_missing
        .clone()
        .set(0, "/etcdMember/status/role", json!("Follower"))
        .set(2, "/etcdMember/status/role", json!("Leader"));
    let mismatch = healthy
        .clone()
        .set(2, "/etcdMember/status/clusterID", json!("c2"));
    assert_eq!(healthy.events(&healthy), [""; 0]);
    assert_eq!(healthy.events(&one_missing), [Reason::MemberNotReady]);
    assert_eq!(one_missing.events(&healthy), [Reason::MemberReady]);
    assert_eq!(one_missing.events(&other_leader), [Reason::LeaderChanged]);
    assert_eq!(
        one_missing.events(&two_missing),
        [Reason::MemberNotReady, Reason::QuorumLost]
    );
    assert_eq!(
        two_missing.events(&one_missing),
        [Reason::MemberReady, Reason::Quorate]
    );
    assert_eq!(healthy.events(&mismatch), [Reason::ClusterIdMismatch]);
    assert_eq!(mismatch.events(&healthy), [Reason::ClusterIdAgreed]);
}

#[test]
fn a_cluster_id_mismatch_keeps_the_previous_id() {
    let before = TestCluster::new(3).status();
    let mismatch = TestCluster::new(3).set(0, "/etcdMember/status/clusterID", json!("b0"));
    let status = mismatch.report(&before, now()).status;
    assert_condition(
        &status,
        CLUSTER_ID_MISMATCH,
        ("True", "MultipleClusterIDsDetected"),
    );
    assert_eq!(status.cluster_id.as_deref(), Some("c1"));
    assert_eq!(status.reason.as_deref(), Some("MultipleClusterIDsDetected"));
}

/// With update strategy `OnDelete` the StatefulSet's current revision never changes.
#[test]
fn updated_replicas_are_counted_by_their_pods() {
    let old = TestCluster::new(3).set(
        1,
        "/pod/metadata/labels/controller-revision-hash",
        json!("main-old"),
    );
    let status = old.status();
    assert_condition(&status, ALL_MEMBERS_UPDATED, ("False", "NotAllMembersUpdated"));
    assert_eq!((status.ready, status.current_replicas), (Some(false), Some(2)));
}

/// A new configuration changes no pod, so each member reports which one its etcd runs with.
#[test]
fn members_are_updated_once_they_run_with_the_newest_configuration() {
    const WANTED: &str = "/etcdMember/metadata/annotations";
    const RUNNING: &str = "/etcdMember/status/observedConfigHash";
    let wanted = || json!({"druid.gardener.cloud/wanted-config-hash": "new"});
    let both = |running: Value| {
        TestCluster::new(1)
            .set(0, WANTED, wanted())
            .set(0, RUNNING, running)
    };
    let updated = ("True", "AllMembersUpdated");
    let pending = ("False", "NotAllMembersUpdated");
    for (cluster, expected) in [
        (both(json!("new")), updated),
        (both(json!("old")), pending),
        (both(json!(null)), pending),
        (TestCluster::new(1).set(0, RUNNING, json!("old")), updated),
    ] {
        assert_condition(&cluster.status(), ALL_MEMBERS_UPDATED, expected);
    }
    // A new certificate authority needs a restart too, but isn't part of the hash.
    let restarting = json!([
        {"type": "Ready", "status": "True", "reason": "Serving"},
        {"type": "Restarting", "status": "False", "reason": "WaitingForTurn"},
    ]);
    let status = both(json!("new"))
        .set(0, "/etcdMember/status/conditions", restarting)
        .status();
    assert_condition(&status, ALL_MEMBERS_UPDATED, pending);
    let condition = find_condition(&status.conditions, ALL_MEMBERS_UPDATED).unwrap();
    assert!(condition.message.contains("main-0"), "{}", condition.message);
}

#[test]
fn a_cluster_that_has_not_formed_is_unknown() {
    let mut cluster = TestCluster::new(3);
    for ordinal in 0..3 {
        cluster = cluster
            .set(ordinal, "/etcdMember/status", Value::Null)
            .set(ordinal, "/lease", Value::Null);
    }
    let status = cluster.status();
    assert_condition(&status, READY, ("Unknown", "NoMembersInStatus"));
    assert_eq!(status.members.len(), 3);
    assert_eq!(cluster.events(&TestCluster::new(3)).last(), Some(&"Quorate"));
}

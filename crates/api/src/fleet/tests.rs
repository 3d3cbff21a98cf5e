use serde_json::{Value, from_value, json};

use super::*;

/// An updated Etcd and the report of its leader, at 12:00. The last write was at 11:00, and the last report at 11:51.
fn idle() -> Value {
    json!({
        "etcd": {
            "metadata": {"name": "main", "generation": 1},
            "spec": {"replicas": 1, "backup": {"store": {"provider": "S3"}}},
            "status": {
                "lastBackupTime": "2026-01-01T11:51:00Z",
                "conditions": [
                    {"type": "Ready", "status": "True", "reason": "Quorate"},
                    {"type": "BackupReady", "status": "True", "reason": "BackupSucceeded"},
                    {"type": "AllMembersUpdated", "status": "True", "observedGeneration": 1},
                ],
            },
        },
        "report": {
            "uncoveredRevisions": 0, "coveredUntil": "2026-01-01T11:51:00Z",
            "lastFull": {"timestamp": "2026-01-01T00:00:00Z"}, "lastDelta": {"timestamp": "2026-01-01T11:00:00Z"},
        },
    })
}

/// The cluster with another value at a path like `/etcd/spec/replicas`.
fn with(mut cluster: Value, path: &str, value: Value) -> Value {
    let (parent, field) = path.rsplit_once('/').unwrap();
    cluster.pointer_mut(parent).unwrap()[field] = value;
    cluster
}

fn with_condition(type_: &str, status: &str, reason: &str) -> Value {
    let mut cluster = idle();
    let conditions = cluster["etcd"]["status"]["conditions"].as_array_mut().unwrap();
    conditions.retain(|condition| condition["type"] != type_);
    conditions.push(json!({"type": type_, "status": status, "reason": reason}));
    cluster
}

fn etcd(cluster: &Value) -> Etcd {
    from_value(cluster["etcd"].clone()).unwrap()
}

fn assert_backups(expected: &str, cluster: &Value) {
    let report: Option<MemberSnapshots> = from_value(cluster["report"].clone()).unwrap();
    let state = BackupState::of(
        &etcd(cluster),
        report.as_ref(),
        "2026-01-01T12:00:00Z".parse().unwrap(),
    );
    assert_eq!(state.as_str(), expected, "{cluster}");
    assert_eq!(json!(state), json!(expected));
}

fn assert_update(expected: &str, cluster: &Value) {
    let state = UpdateState::of(&etcd(cluster));
    assert_eq!(state.as_str(), expected, "{cluster}");
    assert_eq!(json!(state), json!(expected));
}

#[test]
fn an_idle_etcd_is_complete_only_on_evidence() {
    assert_backups("Complete", &idle());
    for cluster in [
        with(idle(), "/report", Value::Null),
        with(idle(), "/report/uncoveredRevisions", Value::Null),
        with(idle(), "/report/uncoveredRevisions", json!(1)),
        with(idle(), "/report/coveredUntil", json!("2026-01-01T11:47:00Z")),
        with(idle(), "/etcd/spec/backup/deltaSnapshotPeriod", json!("soon")),
        with_condition("Ready", "Unknown", "MemberStatusStale"),
        with_condition("BackupReady", "False", "AccessDenied"),
    ] {
        assert_backups("Trailing", &cluster);
    }
}

#[test]
fn a_fresh_snapshot_does_not_show_that_an_etcd_is_idle() {
    for (period, kind, taken, expected) in [
        ("20s", "lastDelta", "11:59:45", "Trailing"),
        ("20s", "lastDelta", "11:59:00", "Complete"),
        ("5m", "lastDelta", "11:56:00", "Trailing"),
        ("5m", "lastDelta", "11:54:00", "Complete"),
        ("5m", "lastDelta", "13:00:00", "Trailing"),
        ("0s", "lastFull", "11:59:00", "Trailing"),
        ("0s", "lastFull", "11:58:00", "Complete"),
    ] {
        let cluster = with(idle(), "/etcd/spec/backup/deltaSnapshotPeriod", json!(period));
        let path = format!("/report/{kind}/timestamp");
        assert_backups(
            expected,
            &with(cluster, &path, json!(format!("2026-01-01T{taken}Z"))),
        );
    }
}

#[test]
fn missing_backups_differ_from_unknown_ones() {
    for (path, value, expected) in [
        ("/etcd/spec/backup/store", Value::Null, "NoStore"),
        ("/etcd/status/lastBackupTime", Value::Null, "NoBackup"),
        ("/etcd/spec/backup/store/provider", json!("Tape"), "Unknown"),
        ("/etcd/status/conditions", json!([]), "Unknown"),
        ("/etcd/status", Value::Null, "Unknown"),
    ] {
        assert_backups(expected, &with(idle(), path, value));
    }
}

#[test]
fn backups_that_may_not_restore_promise_nothing() {
    let proven = |verdict: &str| {
        let proof = json!({"verdict": verdict, "message": "", "lastAttemptTime": "2026-01-01T09:00:00Z"});
        with(idle(), "/etcd/status/backupProof", proof)
    };
    for (cluster, expected) in [
        (proven("Damaged"), "Unknown"),
        (proven("Inconclusive"), "Complete"),
        (
            with_condition("BackupVerified", "False", "ChainDamaged"),
            "Unknown",
        ),
        (
            with_condition("BackupVerified", "Unknown", "ChainUnreadable"),
            "Unknown",
        ),
        (with_condition("BackupVerified", "True", "Verified"), "Complete"),
        (
            with_condition("BackupReady", "False", "SnapshotMissing"),
            "Unknown",
        ),
        (
            with_condition("BackupReady", "False", "CompactionFailed"),
            "Unknown",
        ),
        (
            with_condition(COMPACTION_SUCCEEDED, "False", "ChainDamaged"),
            "Unknown",
        ),
        (
            with_condition(COMPACTION_SUCCEEDED, "False", "DeadlineExceeded"),
            "Complete",
        ),
    ] {
        assert_backups(expected, &cluster);
    }
}

#[test]
fn a_hibernated_etcd_is_complete_if_its_last_writes_are_stored() {
    for (replicas, status, reason, expected) in [
        (0, "True", "NotChecked", "Complete"),
        (0, "False", "NotChecked", "Trailing"),
        (0, "Unknown", "NotChecked", "Trailing"),
        // The members haven't stopped yet, or are waking up.
        (0, "True", "BackupSucceeded", "Trailing"),
        (1, "True", "NotChecked", "Trailing"),
    ] {
        let cluster = with(
            with_condition("BackupReady", status, reason),
            "/report",
            Value::Null,
        );
        assert_backups(expected, &with(cluster, "/etcd/spec/replicas", json!(replicas)));
    }
}

#[test]
fn a_leader_that_does_not_serve_is_not_asked() {
    for (status, expected) in [("Ready", Some("main-1")), ("Unknown", None)] {
        let members = json!([
            {"name": "main-0", "role": "Follower", "status": "Ready"},
            {"name": "main-1", "role": "Leader", "status": status},
        ]);
        let cluster = with(idle(), "/etcd/status/members", members);
        assert_eq!(serving_leader(&etcd(&cluster)), expected);
    }
}

#[test]
fn the_state_of_an_update_follows_its_condition() {
    for (status, reason, expected) in [
        ("True", "AllMembersUpdated", "Updated"),
        ("False", "UpdatePending", "Pending"),
        ("False", "NotAllMembersUpdated", "Updating"),
        ("False", "RolloutBlocked", "Blocked"),
        ("Unknown", "StatefulSetNotFound", "Unknown"),
    ] {
        assert_update(expected, &with_condition("AllMembersUpdated", status, reason));
    }
}

#[test]
fn a_true_condition_is_not_always_an_updated_etcd() {
    for (path, value, expected) in [
        ("/etcd/metadata/generation", json!(2), "Updating"),
        (
            "/etcd/metadata/annotations",
            json!({annotation::SUSPEND_SPEC_RECONCILE: ""}),
            "Unknown",
        ),
        ("/etcd/status/targetVersion", json!("3.7"), "Pending"),
        ("/etcd/spec/replicas", json!(0), "Hibernated"),
        ("/etcd/status", Value::Null, "Unknown"),
    ] {
        assert_update(expected, &with(idle(), path, value));
    }
}

#[test]
fn a_halt_tells_the_etcd_that_failed_from_those_that_wait() {
    let operation = json!({"type": "Reconcile", "state": "Succeeded", "cause": {"type": "UpdateHalted"}});
    let pending = with_condition("AllMembersUpdated", "False", "UpdatePending");
    let halted = with(pending, "/etcd/status/lastOperation", operation);
    assert_update("Halted", &halted);
    let rollback = json!({"state": "RolledBack", "message": "", "observedGeneration": 1});
    assert_update("Failed", &with(halted, "/etcd/status/rollback", rollback));
}

//! `BackupReady`, by the reports of members and by time.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use reason_codes::Reason;

use super::*;

#[test]
fn backups_are_ready_with_a_full_snapshot() {
    let status = with_backup(TestCluster::new(1)).status();
    assert_condition(&status, BACKUP_READY, ("True", "BackupSucceeded"));
    let condition = find_condition(&status.conditions, BACKUP_READY).unwrap();
    for part in [
        "v2/Full-1",
        "v2/Incr-2",
        "next full snapshot due at 2026-05-04T11:00:00Z",
    ] {
        assert!(condition.message.contains(part), "{}", condition.message);
    }
    assert_eq!(status.last_backup_time.map(|time| time.0), Some(in_secs(-30)));
}

#[test]
fn full_snapshots_are_expected_at_the_etcds_own_minute() {
    let mut cluster = with_backup(TestCluster::new(1));
    cluster.etcd_status["defaultSchedules"] = json!({"fullSnapshot": "47 * * * *"});
    let status = cluster.status();
    let message = &find_condition(&status.conditions, BACKUP_READY).unwrap().message;
    assert!(
        message.contains("next full snapshot due at 2026-05-04T10:47:00Z"),
        "{message}"
    );
}

#[test]
fn backups_become_overdue() {
    for (later, path, value, expected) in [
        // The hourly full of 11:00 may take 15 minutes.
        (
            44 * 60,
            "/etcdMember/status/snapshots/x",
            json!(0),
            ("True", "BackupSucceeded"),
        ),
        (
            45 * 60,
            "/etcdMember/status/snapshots/x",
            json!(0),
            ("False", "BackupOverdue"),
        ),
        (
            13 * 60,
            "/etcdMember/status/snapshots/coveredUntil",
            json!(ago(0)),
            ("False", "BackupOverdue"),
        ),
        (
            0,
            "/etcdMember/status/snapshots/coveredUntil",
            json!(null),
            ("Unknown", "BackupPending"),
        ),
        (
            0,
            "/etcdMember/status/snapshots",
            json!({}),
            ("Unknown", "BackupPending"),
        ),
    ] {
        let mut cluster = with_backup(TestCluster::new(1)).set(0, path, value);
        let at = in_secs(later);
        if path.ends_with('x') {
            // Deltas are up to date.
            let covered = json!(at.to_string());
            cluster = cluster.set(0, "/etcdMember/status/snapshots/coveredUntil", covered);
        }
        cluster = cluster.set(0, RENEW_TIME, json!(format!("{at:.6}")));
        let status = cluster.report(&EtcdStatus::default(), at).status;
        assert_condition(&status, BACKUP_READY, expected);
    }
}

#[test]
fn a_foreign_leader_is_named_as_the_cause_of_missing_backups() {
    for (role, voters, is_named) in [
        ("Follower", json!([{"id": "b0", "name": "old-0"}]), true),
        ("Leader", json!([{"id": "b0", "name": "old-0"}]), false),
        ("Follower", json!([]), false),
    ] {
        let mut cluster = with_backup(TestCluster::new(1))
            .set(0, "/etcdMember/status/snapshots", json!({}))
            .set(0, "/etcdMember/status/role", json!(role))
            .set(0, "/etcdMember/status/backupOwner", json!(role == "Leader"))
            .set(0, "/etcdMember/status/foreignVoters", voters);
        let mut status = EtcdStatus::default();
        for (at, reason) in [(now(), "BackupPending"), (in_secs(15 * 60), "BackupOverdue")] {
            cluster = cluster.set(0, RENEW_TIME, json!(format!("{at:.6}")));
            status = cluster.report(&status, at).status;
            let found = find_condition(&status.conditions, BACKUP_READY).unwrap();
            assert_eq!(found.reason, reason);
            let parts = [FULL_BACKUP_READY, DELTA_BACKUP_READY];
            let are_absent = parts.map(|type_| find_condition(&status.conditions, type_).is_none());
            assert_eq!(are_absent, [is_named; 2]);
            assert_eq!(
                found.message.contains("move-leader"),
                is_named,
                "{}",
                found.message
            );
        }
    }
}

#[test]
fn a_missing_first_full_snapshot_becomes_overdue() {
    let cluster = with_backup(TestCluster::new(1)).set(0, "/etcdMember/status/snapshots", json!({}));
    let first = cluster.status();
    assert_condition(&first, BACKUP_READY, ("Unknown", "BackupPending"));
    let second = cluster.report(&first, in_secs(14 * 60)).status;
    assert_condition(&second, BACKUP_READY, ("Unknown", "BackupPending"));
    let third = cluster.report(&second, in_secs(15 * 60)).status;
    assert_condition(&third, BACKUP_READY, ("False", "BackupOverdue"));
    let fourth = cluster.report(&third, in_secs(16 * 60)).status;
    assert_condition(&fourth, BACKUP_READY, ("False", "BackupOverdue"));
}

/// Its newest snapshot is from before the hibernation.
#[test]
fn backups_are_pending_after_hibernation() {
    const DAY: i64 = 24 * 60 * 60;
    let awake = with_backup(TestCluster::new(1));
    let before = awake.status();
    let mut asleep = TestCluster {
        replicas: 0,
        ..awake.clone()
    }
    .set(0, POD, Value::Null);
    let slept = asleep.report(&before, in_secs(60)).status;
    asleep.replicas = 1;
    let woken = asleep.report(&slept, in_secs(DAY));
    assert_condition(&woken.status, BACKUP_READY, ("Unknown", "BackupPending"));
    let since = find_condition(&woken.status.conditions, BACKUP_READY).unwrap();
    assert_eq!(since.last_transition_time.as_ref().unwrap().0, in_secs(DAY));
    assert_eq!(woken.valid_until, Some(in_secs(DAY + 15 * 60)));
    assert_eq!(transitions::between(&slept, &woken.status, None), []);
    let later = asleep.report(&woken.status, in_secs(DAY + 14 * 60)).status;
    assert_condition(&later, BACKUP_READY, ("Unknown", "BackupPending"));
    let late = asleep.report(&later, in_secs(DAY + 15 * 60)).status;
    assert_condition(&late, BACKUP_READY, ("False", "BackupOverdue"));

    // An Etcd that was created with no replicas is judged alike.
    let created_hibernated =
        TestCluster { replicas: 0, ..awake }.set(0, "/etcdMember/status/snapshots", json!({}));
    let first = created_hibernated.status();
    assert_condition(&first, BACKUP_READY, ("Unknown", Reason::NotChecked.as_str()));
    let woken = TestCluster {
        replicas: 1,
        ..created_hibernated
    }
    .report(&first, in_secs(DAY))
    .status;
    assert_condition(&woken, BACKUP_READY, ("Unknown", "BackupPending"));
}

#[test]
fn the_backup_owner_reports_why_backups_fail() {
    let works = with_owner_condition(with_backup(TestCluster::new(1)), "True", "BackupSucceeded");
    let fails = with_owner_condition(with_backup(TestCluster::new(1)), "False", "BucketNotFound");
    let status = fails.status();
    assert_condition(&status, BACKUP_READY, ("False", "BucketNotFound"));
    assert_eq!(status.reason.as_deref(), Some("BucketNotFound"));
    let condition = find_condition(&status.conditions, BACKUP_READY).unwrap();
    assert!(
        condition
            .message
            .starts_with("no such bucket; newest full snapshot v2/Full-1")
    );
    assert_eq!(works.events(&fails), [Reason::BackupFailed]);
    assert_eq!(fails.events(&works), [Reason::BackupRecovered]);
}

/// A busy cluster stores a delta every few seconds.
#[test]
fn new_deltas_update_the_status_once_a_minute() {
    let cluster = with_backup(TestCluster::new(1));
    let first = cluster.status();
    let delta = |covered: i64, name: &str| {
        let snapshots = json!({
            "lastFull": {"name": "v2/Full-1", "timestamp": "2026-05-04T10:00:00Z"},
            "lastDelta": {"name": name, "timestamp": ago(covered)},
            "coveredUntil": ago(covered),
        });
        cluster.clone().set(0, "/etcdMember/status/snapshots", snapshots)
    };
    assert_eq!(delta(10, "v2/Incr-3").report(&first, now()).status, first);
    let moved = delta(-40, "v2/Incr-4").report(&first, in_secs(41)).status;
    assert_eq!(
        moved.last_backup_time.clone().map(|time| time.0),
        Some(in_secs(40))
    );
    let back = delta(30, "v2/Incr-4").report(&moved, in_secs(42)).status;
    assert_eq!(back.last_backup_time, moved.last_backup_time);
}

/// A former backup owner had a wrong clock, and the status has the time that it reported.
#[test]
fn times_in_the_future_do_not_count() {
    let future = json!({"coveredUntil": ago(-5 * 60 * 60)});
    let cluster = with_backup(TestCluster::new(3)).set(1, "/etcdMember/status/snapshots", future);
    let mut previous = cluster.status();
    previous.last_backup_time = Some(Time(in_secs(5 * 60 * 60)));
    let status = cluster.report(&previous, now()).status;
    assert_eq!(status.last_backup_time.map(|time| time.0), Some(in_secs(-30)));
    let later = cluster.report(&previous, in_secs(60 * 60)).status;
    assert_condition(&later, DELTA_BACKUP_READY, ("False", "BackupOverdue"));
}

#[test]
fn disabled_deltas_are_not_overdue_and_an_invalid_schedule_is_reported() {
    let cluster = with_backup(TestCluster::new(1)).set(
        0,
        "/etcdMember/status/snapshots/coveredUntil",
        json!(ago(1500)),
    );
    let mut cluster = cluster.observed();
    let mut etcd = (*cluster.etcd).clone();
    etcd.spec.backup.delta_snapshot_period = Some(api::duration::GoDuration::new("0s"));
    cluster.etcd = Arc::new(etcd.clone());
    let report = Report::new(&cluster, &EtcdStatus::default(), THRESHOLDS, now());
    assert_condition(&report.status, BACKUP_READY, ("True", "BackupSucceeded"));
    etcd.spec.backup.full_snapshot_schedule = Some(api::schedule::CronSchedule::new("never"));
    cluster.etcd = Arc::new(etcd);
    let report = Report::new(&cluster, &EtcdStatus::default(), THRESHOLDS, now());
    assert_condition(&report.status, BACKUP_READY, ("Unknown", "Unknown"));
}

#[test]
fn only_the_steward_of_the_leader_stops_the_backups() {
    for (ordinal, expected) in [(0, ("False", "StewardDown")), (1, ("True", "BackupSucceeded"))] {
        let pod = json!({
            "conditions": [{"type": "ContainersReady", "status": "False"}, {"type": "Ready", "status": "False"}],
            "containerStatuses": [{"name": "etcd", "ready": true}],
        });
        let cluster = with_backup(TestCluster::new(3)).set(ordinal, "/pod/status", pod);
        assert_condition(&cluster.status(), BACKUP_READY, expected);
    }
}

#[test]
fn an_owner_without_encryption_keys_is_reported() {
    for (flag, expected) in [
        ("--other", ("False", "NotEncrypted")),
        (operator::store::ENCRYPTION_FLAG, ("True", "BackupSucceeded")),
    ] {
        let mut observed = with_backup(TestCluster::new(1)).observed();
        let pod = std::sync::Arc::make_mut(observed.members[0].pod.as_mut().unwrap());
        pod.spec = serde_json::from_value(json!({"initContainers": [{"args": [flag]}]})).unwrap();
        crate::cluster::trim_pod(pod);
        std::sync::Arc::make_mut(&mut observed.etcd)
            .spec
            .backup
            .encryption = Some(api::v1alpha1::EncryptionSpec::default());
        let status = Report::new(&observed, &EtcdStatus::default(), test_cluster::THRESHOLDS, now()).status;
        assert_condition(&status, BACKUP_READY, expected);
    }
}

#[test]
fn a_lock_out_fails_the_backups_at_once() {
    let refused = |cluster: TestCluster, ordinal, reason: &str| {
        let conditions = json!([
            {"type": "Ready", "status": "True", "reason": "Serving"},
            {"type": "LoginAccepted", "status": "False", "reason": reason},
        ]);
        cluster.set(ordinal, "/etcdMember/status/conditions", conditions)
    };
    let healthy = || with_backup(TestCluster::new(3));
    let without_leader = healthy().set(0, "/etcdMember/status/role", json!(null)).set(
        0,
        "/etcdMember/status/backupOwner",
        json!(false),
    );
    for (cluster, expected) in [
        (refused(healthy(), 0, "LockedOut"), ("False", "LockedOut")),
        (refused(without_leader, 1, "LockedOut"), ("False", "LockedOut")),
        (refused(healthy(), 1, "LockedOut"), ("True", "BackupSucceeded")),
        (refused(healthy(), 0, "LoginRefused"), ("True", "BackupSucceeded")),
    ] {
        let status = cluster.status();
        assert_condition(&status, BACKUP_READY, expected);
        assert_condition(&status, "Ready", ("True", "Quorate"));
    }
}

//! The conditions on backups after the store or the keys have changed.

use api::conditions::member::SECONDARY_BACKUP_READY;

use super::*;

const OF_FIRST_STORE: [&str; 3] = [BACKUP_READY, FULL_BACKUP_READY, DELTA_BACKUP_READY];

fn keys(name: &str) -> Value {
    json!({"encryption": [{"name": name, "fingerprint": name}]})
}

fn chain(prefix: &str) -> Value {
    json!({"store": format!("Local: default.bkp/{prefix}"), "keys": keys("a")})
}

/// The status with this prefix, this prefix of the second store, and this key. An empty prefix stands for no store.
fn status_with(cluster: &TestCluster, [prefix, second, key]: [&str; 3], previous: &EtcdStatus) -> EtcdStatus {
    let store = |prefix: &str| (!prefix.is_empty()).then(|| json!({"provider": "Local", "prefix": prefix}));
    let mut observed = cluster.observed();
    let etcd = Arc::make_mut(&mut observed.etcd);
    etcd.spec.backup = parse(json!({
        "store": store(prefix),
        "secondary": store(second).map(|store| json!({"store": store})),
        "encryption": {"secretRef": {"name": "keys"}},
    }));
    etcd.status.as_mut().unwrap().backup_secrets = parse(json!({"names": ["keys"], "keys": keys(key)}));
    Report::new(&observed, previous, THRESHOLDS, now()).status
}

fn running() -> TestCluster {
    with_backup(TestCluster::new(3)).set(0, "/etcdMember/status/snapshots/chain", chain("main"))
}

fn stopped(cluster: TestCluster) -> TestCluster {
    let asleep = TestCluster {
        replicas: 0,
        ..cluster
    };
    (0..3).fold(asleep, |asleep, ordinal| asleep.set(ordinal, POD, Value::Null))
}

/// A follower has taken the final snapshot.
fn hibernated(copy: &Value) -> TestCluster {
    let full = json!({"name": "Full-2.gz.final", "timestamp": ago(1)});
    let record =
        json!({"lastFull": full, "coveredUntil": ago(1), "chain": chain("main"), "secondaryChain": copy});
    stopped(running().set(2, "/etcdMember/status/snapshots", record))
}

#[test]
fn each_change_shows_until_it_is_taken_back() {
    let of_earlier_release = stopped(with_backup(TestCluster::new(3)));
    for (cluster, previous, good) in [
        (running(), EtcdStatus::default(), "BackupSucceeded"),
        (hibernated(&Value::Null), running().status(), "NotChecked"),
        (
            of_earlier_release,
            EtcdStatus {
                newest_backups: None,
                ..with_backup(TestCluster::new(3)).status()
            },
            "NotChecked",
        ),
    ] {
        let mut status = status_with(&cluster, ["main", "", "a"], &previous);
        for (change, reason) in [
            (["other", "", "a"], Some("OtherStore")),
            (["main", "", "b"], Some("EncryptionKeyMissing")),
            (["", "", "a"], None),
        ] {
            let changed = status_with(&cluster, change, &status);
            assert_eq!(changed.last_backup_time, None);
            if reason.is_some() {
                assert_eq!(changed.reason.as_deref(), reason);
            }
            status = status_with(&cluster, ["main", "", "a"], &changed);
            for type_ in OF_FIRST_STORE {
                match reason {
                    Some(reason) => assert_condition(&changed, type_, ("False", reason)),
                    None => assert_eq!(find_condition(&changed.conditions, type_), None),
                }
                assert_condition(&status, type_, ("True", good));
            }
        }
    }
}

#[test]
fn an_old_final_snapshot_does_not_count_after_a_time_without_a_store() {
    let asleep = hibernated(&Value::Null);
    let mut status = status_with(&asleep, ["main", "", "a"], &running().status());
    for (cluster, prefix) in [
        (&running(), ""),
        (&asleep, ""),
        (&asleep, "main"),
        (&asleep, "main"),
    ] {
        status = status_with(cluster, [prefix, "", "a"], &status);
    }
    assert_condition(&status, BACKUP_READY, ("Unknown", "NotChecked"));
}

#[test]
fn a_hibernation_that_leaves_writes_only_on_the_volumes_is_not_ready() {
    let written =
        |cluster: TestCluster| cluster.set(0, "/etcdMember/status/snapshots/uncoveredRevisions", json!(3));
    let mut status = EtcdStatus::default();
    for (cluster, expected) in [
        (running(), ("True", "BackupSucceeded")),
        (stopped(running()), ("False", "NotChecked")),
        // The report of a final snapshot arrives late.
        (hibernated(&Value::Null), ("True", "NotChecked")),
    ] {
        status = status_with(&written(cluster), ["main", "", "a"], &status);
        for type_ in OF_FIRST_STORE {
            assert_condition(&status, type_, expected);
        }
    }
}

#[test]
fn a_deleted_etcd_keeps_the_verdict_of_when_its_members_ran() {
    let before = with_backup(TestCluster::new(3)).status();
    let mut observed = with_backup(TestCluster::new(3)).observed();
    Arc::make_mut(&mut observed.etcd).metadata.deletion_timestamp = parse(json!(ago(60)));
    (observed.stateful_set, observed.members) = (None, Vec::new());
    let status = Report::new(&observed, &before, THRESHOLDS, now()).status;
    assert_condition(&status, BACKUP_READY, ("True", "BackupSucceeded"));
    assert_eq!(status.newest_backups, before.newest_backups);
}

#[test]
fn the_second_store_is_compared_in_hibernation() {
    for (copy, today, expected) in [
        (chain("copy"), ["main", "copy", "a"], ("True", "NotChecked")),
        (chain("copy"), ["main", "other", "a"], ("False", "OtherStore")),
        (
            chain("copy"),
            ["main", "copy", "b"],
            ("False", "EncryptionKeyMissing"),
        ),
        (Value::Null, ["main", "copy", "a"], ("False", "BackupOverdue")),
    ] {
        let status = status_with(&hibernated(&copy), today, &running().status());
        assert_condition(&status, SECONDARY_BACKUP_READY, expected);
    }
}

#[test]
fn a_refused_delta_shows_in_its_own_condition() {
    let fails = with_owner_condition(with_backup(TestCluster::new(1)), "False", "AccessDenied");
    let status = fails
        .set(0, "/etcdMember/status/snapshots/failingType", json!("delta"))
        .status();
    assert_condition(&status, DELTA_BACKUP_READY, ("False", "AccessDenied"));
    assert_condition(&status, FULL_BACKUP_READY, ("True", "BackupSucceeded"));
}

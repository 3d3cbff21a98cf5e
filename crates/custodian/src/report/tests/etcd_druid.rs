//! Clusters with pods of etcd-druid.

use super::*;

#[test]
fn members_and_backups_of_etcd_druid_are_judged_by_their_leases() {
    let mut cluster = TestCluster::new(1)
        .set(
            0,
            "/pod/spec",
            json!({"containers": [{"name": "etcd"}, {"name": "backup-restore"}]}),
        )
        .set(0, "/etcdMember/status", Value::Null);
    cluster.has_store = true;
    let lease = |age| parse(json!({"spec": {"holderIdentity": "7", "renewTime": ago(age)}}));
    for (holder, delta_age, has_backups) in [("a0:c1:Leader", 10, true), ("a0:Leader", 1500, false)] {
        let mut observed = cluster
            .clone()
            .set(0, "/lease/spec/holderIdentity", json!(holder))
            .observed();
        assert!(observed.members[0].is_of_etcd_druid());
        observed.members[0].report_from_leases(Some(&lease(1700)), Some(&lease(delta_age)));
        let status = Report::new(&observed, &EtcdStatus::default(), THRESHOLDS, now()).status;
        assert_condition(&status, "Ready", ("True", "Quorate"));
        assert_eq!(leader(&status), Some("main-0"));
        assert_eq!(
            find_condition(&status.conditions, "BackupReady")
                .unwrap()
                .is_true(),
            has_backups
        );
        assert_eq!(
            find_condition(&status.conditions, "NoAlarms"),
            None,
            "Leases don't show alarms"
        );
    }
}

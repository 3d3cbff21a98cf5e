//! What the status shows while a spec is reconciled, if that fails, and afterwards.

use super::*;

fn failed(code: &str, observed: i64) -> Value {
    json!({"observedGeneration": observed, "lastErrors": [{"code": code, "description": "what to do"}]})
}

/// The members serve all the same, so nothing else would show it.
#[test]
fn each_error_of_the_etcd_controller_is_the_reason_of_a_condition() {
    let mut cluster = TestCluster::new(3);
    for (code, observed, expected) in [
        ("SecretNotFound", 3, "False"),
        ("InvalidSpec", 3, "False"),
        ("VolumeNotEnlarged", 3, "False"),
        ("NotOurs", 4, "Unknown"),
        ("Rejected", 4, "Unknown"),
    ] {
        cluster.etcd_status = failed(code, observed);
        let status = cluster.status();
        assert_condition(&status, READY, ("True", "Quorate"));
        assert_condition(&status, ALL_MEMBERS_UPDATED, (expected, code));
        assert_eq!(status.reason.as_deref(), Some(code));
        let condition = find_condition(&status.conditions, ALL_MEMBERS_UPDATED).unwrap();
        assert!(condition.message.contains("what to do"), "{}", condition.message);
    }
}

#[test]
fn an_etcd_that_cannot_be_created_says_why() {
    let mut cluster = TestCluster::new(0);
    cluster.replicas = 3;
    cluster.etcd_status = json!({"lastErrors": failed("SecretNotFound", 0)["lastErrors"]});
    let mut observed = cluster.observed();
    observed.stateful_set = None;
    let status = Report::new(&observed, &EtcdStatus::default(), THRESHOLDS, now()).status;
    for (type_, expected) in [(READY, "False"), (ALL_MEMBERS_READY, "Unknown")] {
        assert_condition(&status, type_, (expected, "SecretNotFound"));
    }
    assert_eq!(status.reason.as_deref(), Some("SecretNotFound"));
}

/// A condition that stayed would hide the next change.
#[test]
fn conditions_about_a_change_end_with_it() {
    let done = TestCluster::new(3);
    let mut changing = done
        .clone()
        .set(0, "/claim/status/capacity/storage", json!("8Gi"))
        .set(
            1,
            "/pod/metadata/labels/controller-revision-hash",
            json!("main-old"),
        )
        .set(2, POD, Value::Null);
    changing.etcd_status = failed("InvalidSpec", 3);
    let during = changing.status();
    for (type_, expected) in [
        (DATA_VOLUMES_READY, ("True", "VolumesResizing")),
        (ALL_MEMBERS_UPDATED, ("False", "InvalidSpec")),
        (ALL_MEMBERS_READY, ("False", "NotAllMembersReady")),
    ] {
        assert_condition(&during, type_, expected);
    }
    let conditions = |status: EtcdStatus| {
        let conditions = status.conditions.into_iter();
        let conditions = conditions.map(|found| (found.type_, found.status, found.reason, found.message));
        conditions.collect::<Vec<_>>()
    };
    let after = done.report(&during, in_secs(1)).status;
    assert_eq!(after.reason.as_deref(), Some("Quorate"));
    assert_eq!(conditions(after), conditions(done.status()));
}

/// For example, an admission webhook sets the image of all pods.
#[test]
fn members_that_do_not_run_the_wanted_version_are_not_updated() {
    let mut cluster = TestCluster::new(3);
    cluster.etcd_status = json!({"observedGeneration": 4, "targetVersion": "3.6.16"});
    let with_image = |image: Value| {
        let mut cluster = cluster.observed();
        let mut etcd = serde_json::to_value(&*cluster.etcd).unwrap();
        etcd["spec"]["etcd"] = json!({"image": image});
        cluster.etcd = Arc::new(parse(etcd));
        Report::new(&cluster, &EtcdStatus::default(), THRESHOLDS, now()).status
    };
    let status = with_image(json!("etcd:3.6.16"));
    let expected = ("False", "NotAllMembersUpdated");
    assert_condition(&status, ALL_MEMBERS_UPDATED, expected);
    assert_eq!(status.version.as_deref(), Some("3.5.21"));
    // A new default image waits for the next change of the spec.
    let expected = ("True", "AllMembersUpdated");
    assert_condition(&with_image(Value::Null), ALL_MEMBERS_UPDATED, expected);
}

#[test]
fn the_step_of_a_change_is_the_message_of_the_condition() {
    let mut cluster = TestCluster::new(3);
    for (state, expected) in [
        ("Processing", "main-3 leaves"),
        ("Succeeded", "the newest spec isn't reconciled yet"),
    ] {
        let operation = json!({
            "type": "Reconcile", "state": state, "description": "main-3 leaves", "runID": "1", "lastUpdateTime": now(),
        });
        cluster.etcd_status = json!({"observedGeneration": 3, "lastOperation": operation});
        let status = cluster.status();
        let condition = find_condition(&status.conditions, ALL_MEMBERS_UPDATED).unwrap();
        assert_eq!(condition.message, expected);
    }
}

#[test]
fn a_failed_compaction_is_the_reason_if_nothing_is_more_urgent() {
    let mut cluster = TestCluster::new(3);
    for (status, expected) in [("True", "Quorate"), ("False", "CompactionFailed")] {
        cluster.etcd_status["conditions"] =
            json!([{"type": COMPACTION_SUCCEEDED, "status": status, "reason": "Unknown"}]);
        assert_eq!(cluster.status().reason.as_deref(), Some(expected));
    }
    let status = cluster.set(2, POD, Value::Null).status();
    assert_eq!(status.reason.as_deref(), Some("NotAllMembersReady"));
}

/// The outdated record still asks for the options that its etcd runs with.
#[test]
fn members_are_not_updated_while_the_cache_lacks_their_newest_orders() {
    for (applied, expected) in [
        ("3", ("False", "NotAllMembersUpdated")),
        ("4", ("True", "AllMembersUpdated")),
    ] {
        let annotations = json!({"druid.gardener.cloud/applied-generation": applied});
        let cluster = TestCluster::new(3).set(0, "/etcdMember/metadata/annotations", annotations);
        assert_condition(&cluster.status(), ALL_MEMBERS_UPDATED, expected);
    }
}

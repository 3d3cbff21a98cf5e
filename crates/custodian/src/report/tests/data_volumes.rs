//! The volumes of the members.

use api::labels::annotation;
use reason_codes::Reason;

use super::*;

const PHASE: &str = "/claim/status/phase";
const REQUEST: &str = "/claim/spec/resources/requests/storage";

fn resize_error() -> Value {
    json!([{"type": "ControllerResizeError", "status": "True", "message": "the pool is full"}])
}

#[test]
fn each_fault_of_a_volume_has_its_reason() {
    let healthy = TestCluster::new(3);
    let wrong = json!([{
        "type": "Initialized", "status": "False", "reason": Reason::WrongVolume,
        "message": "it has the data of member main-2",
    }]);
    let grown = healthy.clone().set(1, REQUEST, json!("20Gi"));
    for (cluster, expected, message) in [
        (healthy.clone(), ("True", "VolumesBound"), ""),
        (
            grown.clone(),
            ("True", "VolumesResizing"),
            "16Gi of the requested 20Gi",
        ),
        (
            grown.set(1, "/claim/status/conditions", resize_error()),
            ("False", "VolumeResizeFailed"),
            "the pool is full",
        ),
        (
            healthy.clone().set(1, "/claim", Value::Null),
            ("Unknown", "VolumeClaimNotFound"),
            "main-1",
        ),
        (
            healthy.clone().set(1, PHASE, json!("Pending")),
            ("False", "VolumePending"),
            "main-main-1",
        ),
        (
            healthy
                .clone()
                .set(1, "/claim/metadata/deletionTimestamp", json!(ago(1))),
            ("False", "VolumeTerminating"),
            "main-main-1",
        ),
        (
            healthy
                .clone()
                .set(1, "/claim/metadata/deletionTimestamp", json!(ago(1)))
                .set(
                    1,
                    "/claim/metadata/annotations",
                    json!({annotation::REPLACEMENT: "leaving"}),
                )
                .set(
                    1,
                    "/etcdMember/metadata/annotations",
                    json!({annotation::LEAVES_CLUSTER: ""}),
                ),
            ("True", "VolumesDifferFromSpec"),
            "volume is being replaced",
        ),
        (
            healthy.clone().set(1, "/etcdMember/status/conditions", wrong),
            ("False", "WrongVolume"),
            "member main-2",
        ),
        (
            healthy.clone().set(1, PHASE, json!("Lost")),
            ("False", "VolumeLost"),
            "main-main-1",
        ),
    ] {
        let status = cluster.status();
        assert_condition(&status, DATA_VOLUMES_READY, expected);
        let condition = find_condition(&status.conditions, DATA_VOLUMES_READY).unwrap();
        assert!(condition.message.contains(message), "{}", condition.message);
    }
}

/// The defaults are a quota of 8Gi on 16Gi.
#[test]
fn a_database_that_outgrows_its_volume_is_reported_in_time() {
    let cluster = |database: &str, volume: &str| {
        TestCluster::new(3)
            .set(1, "/etcdMember/status/dbSize", json!(database))
            .set(1, "/etcdMember/status/dbSizeInUse", json!(database))
            .set(1, "/claim/status/capacity", json!({"storage": volume}))
    };
    for (database, volume, reason) in [
        ("6Gi", "16Gi", "VolumesBound"),
        ("6400Mi", "16Gi", "VolumeOutgrown"),
        ("8Gi", "16896Mi", "VolumesBound"),
        ("9Gi", "16896Mi", "VolumeOutgrown"),
    ] {
        let status = cluster(database, volume).status();
        assert_condition(&status, DATA_VOLUMES_READY, ("True", reason));
    }
    let (small, large) = (cluster("6Gi", "16Gi"), cluster("7Gi", "16Gi"));
    assert_eq!(small.events(&large), [Reason::VolumeOutgrown]);
    let mostly_free = large
        .clone()
        .set(1, "/etcdMember/status/dbSizeInUse", json!("1Gi"));
    assert_condition(
        &mostly_free.status(),
        DATA_VOLUMES_READY,
        ("True", "VolumesBound"),
    );
    assert_eq!(large.events(&cluster("8Gi", "16Gi")), [""; 0]);
    let status = large.status();
    let message = &find_condition(&status.conditions, DATA_VOLUMES_READY)
        .unwrap()
        .message;
    assert!(
        message.starts_with("main-1") && message.contains("16896Mi"),
        "{message}"
    );
}

/// The claim is bound, but the node with its volume is gone.
#[test]
fn a_volume_out_of_reach_is_lost_until_the_member_serves() {
    let annotations = json!({annotation::VOLUME_LOST_SINCE: "2026-05-04T10:00:00Z"});
    let back = TestCluster::new(3).set(1, "/etcdMember/metadata/annotations", annotations);
    assert_condition(&back.status(), DATA_VOLUMES_READY, ("True", "VolumesBound"));
    let gone = back.set(1, POD, Value::Null);
    let status = gone.status();
    assert_condition(&status, DATA_VOLUMES_READY, ("False", "VolumeLost"));
    assert_eq!(status.reason.as_deref(), Some("VolumeLost"));
}

#[test]
fn the_most_urgent_reason_comes_with_all_details() {
    let cluster = TestCluster::new(3)
        .set(0, PHASE, json!("Pending"))
        .set(1, PHASE, json!("Lost"))
        .set(2, REQUEST, json!("20Gi"));
    let status = cluster.status();
    assert_condition(&status, DATA_VOLUMES_READY, ("False", "VolumeLost"));
    let condition = find_condition(&status.conditions, DATA_VOLUMES_READY).unwrap();
    assert_eq!(
        condition.message.matches("; ").count(),
        2,
        "{}",
        condition.message
    );
}

#[test]
fn a_resize_without_progress_is_reported() {
    for (type_, age, expected) in [
        ("Resizing", 290, ("True", "VolumesResizing")),
        ("Resizing", 300, ("False", "VolumeResizeStalled")),
        ("FileSystemResizePending", 170, ("True", "VolumesResizing")),
        (
            "FileSystemResizePending",
            180,
            ("True", "VolumeResizeNeedsRestart"),
        ),
    ] {
        let conditions = json!([{"type": type_, "status": "True", "lastTransitionTime": ago(age)}]);
        let cluster =
            TestCluster::new(1)
                .set(0, REQUEST, json!("20Gi"))
                .set(0, "/claim/status/conditions", conditions);
        let report = cluster.report(&EtcdStatus::default(), now());
        assert_condition(&report.status, DATA_VOLUMES_READY, expected);
        assert_eq!(
            report.valid_until == Some(in_secs(10)),
            expected.1 == "VolumesResizing"
        );
    }
}

#[test]
fn a_claim_of_an_earlier_spec_is_reported() {
    let status = TestCluster::new(1).set(0, REQUEST, json!("1Gi")).status();
    assert_condition(&status, DATA_VOLUMES_READY, ("True", "VolumesDifferFromSpec"));
}

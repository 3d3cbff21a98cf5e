use serde_json::json;

use super::*;

fn at(minute: i64) -> Timestamp {
    Timestamp::from_second(minute * 60).unwrap()
}

/// A task that ran in this minute, and knew the revision of the same number.
fn ended(minute: i64, source: Option<&str>) -> EtcdOpsTask {
    let result = json!({"quorumLossRecovery": {"knownRevision": minute, "clusterID": source.map(|_| "b")}});
    let task = json!({
        "metadata": {"creationTimestamp": at(minute)},
        "spec": {"config": {"quorumLossRecovery": {"source": source}}},
        "status": {"state": "Succeeded", "lastTransitionTime": at(minute), "result": result},
    });
    serde_json::from_value(task).unwrap()
}

#[test]
fn consent_covers_the_last_look_at_this_etcd() {
    let etcd = json!({"metadata": {"creationTimestamp": at(10)}, "spec": {"replicas": 3}});
    let etcd: Etcd = serde_json::from_value(etcd).unwrap();
    let mut failed = ended(12, None);
    failed.spec = ended(12, Some("Backup")).spec;
    for (about, tasks, expected) in [
        ("two looks", vec![ended(12, None), ended(11, None)], Some(12)),
        ("a failed attempt", vec![ended(11, None), failed], Some(11)),
        ("an earlier Etcd", vec![ended(9, None)], None),
        (
            "an earlier loss",
            vec![ended(11, None), ended(12, Some("Backup"))],
            None,
        ),
    ] {
        assert_eq!(revision_shown_before(&etcd, &tasks), expected, "{about}");
    }
}

//! Members that serve clients with or without TLS against the spec, and members without objects.

use reason_codes::Reason;

use super::*;

fn message(status: &EtcdStatus, type_: &str) -> String {
    find_condition(&status.conditions, type_).unwrap().message.clone()
}

/// The report if the spec has TLS for clients. `observed` and `errors` are from the Etcd's status.
fn report_with_client_tls(cluster: &TestCluster, observed: i64, errors: &Value) -> Report {
    let mut cluster = cluster.observed();
    let mut etcd = serde_json::to_value(&*cluster.etcd).unwrap();
    etcd["spec"]["etcd"] = json!({"clientUrlTls": {
        "tlsCASecretRef": {"name": "ca"}, "serverTLSSecretRef": {"name": "server"},
    }});
    etcd["status"] = json!({"observedGeneration": observed, "lastErrors": errors});
    cluster.etcd = Arc::new(parse(etcd));
    Report::new(&cluster, &EtcdStatus::default(), THRESHOLDS, now())
}

/// Clients that are configured by the spec can't connect.
#[test]
fn a_cluster_with_the_wrong_client_tls_is_not_ready() {
    const CLIENT_TLS: &str = "/etcdMember/status/clientTLSEnabled";
    let plain = (0..3).fold(TestCluster::new(3), |cluster, ordinal| {
        cluster.set(ordinal, CLIENT_TLS, json!(false))
    });
    let refused = || json!([{"code": "InvalidSpec", "description": "peer TLS can't be switched"}]);
    let refusing = plain.clone().set(
        1,
        "/etcdMember/status/conditions",
        json!([
            {"type": "Ready", "status": "True", "reason": "Serving"},
            {"type": "Restarting", "status": "False", "reason": "PeerTLSMismatch", "message": "recorded http"},
        ]),
    );
    let updated = (0..3).fold(TestCluster::new(3), |cluster, ordinal| {
        cluster.set(ordinal, CLIENT_TLS, json!(true))
    });
    for (cluster, observed, errors, expected) in [
        // The new spec is being reconciled, or will be.
        (&plain, 4, json!([]), ("True", "Quorate")),
        (&plain, 3, json!([]), ("True", "Quorate")),
        (&plain, 3, refused(), ("False", "ClientTLSMismatch")),
        (&refusing, 4, json!([]), ("False", "ClientTLSMismatch")),
        (&updated, 3, refused(), ("True", "Quorate")),
        // Members of an older version don't report it.
        (&TestCluster::new(3), 3, refused(), ("True", "Quorate")),
    ] {
        let report = report_with_client_tls(cluster, observed, &errors);
        assert_condition(&report.status, READY, expected);
    }
    let status = report_with_client_tls(&plain, 3, &refused()).status;
    let text = message(&status, READY);
    for part in [
        "without TLS by main-0, main-1, main-2",
        "peer TLS can't be switched",
    ] {
        assert!(text.contains(part), "{text}");
    }
    let before = report_with_client_tls(&plain, 4, &json!([])).status;
    let events = transitions::between(&before, &status, Some("main-0"));
    let reasons: Vec<_> = events.iter().map(|event| event.reason).collect();
    assert_eq!(reasons, [Reason::ClientTlsMismatch]);
    assert_eq!(transitions::between(&status, &status, Some("main-0")), []);
}

#[test]
fn messages_name_members_without_objects() {
    let cluster = TestCluster::new(3)
        .set(2, "/etcdMember", Value::Null)
        .set(2, "/lease", Value::Null)
        .set(1, POD, Value::Null);
    let status = cluster.status();
    for type_ in [READY, ALL_MEMBERS_READY] {
        let text = message(&status, type_);
        assert!(
            text.ends_with("not serving: main-1 (PodMissing), main-2 (NotReported)"),
            "{text}"
        );
    }
}

#[test]
fn peer_tls_is_enabled_when_all_members_report_it() {
    for (reported, expected) in [
        ([Some(true), Some(true), Some(true)], Some(true)),
        ([Some(true), Some(false), Some(true)], Some(false)),
        ([Some(true), None, Some(true)], None),
    ] {
        let mut cluster = TestCluster::new(3);
        for (ordinal, enabled) in (0..).zip(reported) {
            cluster = cluster.set(ordinal, "/etcdMember/status/peerTLSEnabled", json!(enabled));
        }
        assert_eq!(cluster.status().peer_url_tls_enabled, expected, "{reported:?}");
    }
}

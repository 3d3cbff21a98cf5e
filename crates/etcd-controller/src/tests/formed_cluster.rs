//! Clusters that have formed: fields that can't change any more, and EtcdMembers that are lost or can't be
//! decoded.

use api::steward::{certificates_hash, tls as keys};

use super::*;

/// A member that serves its peers with or without TLS.
fn serving(ordinal: u32, peer_tls: bool) -> Value {
    let mut member = member(ordinal, "u2");
    member["status"]["peerTLSEnabled"] = json!(peer_tls);
    member
}

/// An Etcd with three members that have formed a cluster.
async fn formed_cluster(peer_tls: bool) -> Arc<Server> {
    let server = Server::new();
    put_certificates(&server, "b2xk");
    let mut manifest = etcd("main", 3);
    if peer_tls {
        manifest["spec"]["etcd"]["peerUrlTls"] = tls();
    }
    server.put::<Etcd>(manifest);
    reconcile(&server, "main", Config::default()).await.unwrap();
    for ordinal in 0..3 {
        server.put::<EtcdMember>(serving(ordinal, peer_tls));
    }
    server
}

fn edit(server: &Server, generation: i64, change: impl FnOnce(&mut Value)) {
    let mut etcd = serde_json::to_value(server.get::<Etcd>("main").unwrap()).unwrap();
    etcd["metadata"]["generation"] = json!(generation);
    change(&mut etcd);
    server.put::<Etcd>(etcd);
}

fn switch_peer_tls(etcd: &mut Value, on: bool) {
    if on {
        etcd["spec"]["etcd"]["peerUrlTls"] = tls();
    } else {
        etcd["spec"]["etcd"].as_object_mut().unwrap().remove("peerUrlTls");
    }
}

/// All members report that they run with their newest configuration.
fn follow(server: &Server, members: u32) {
    let secret: Option<Secret> = server.get("main-etcd-tls");
    let ca = secret.and_then(|secret| secret.data?.remove(keys::PEER_CA));
    let loaded = certificates_hash(ca.map(|ca| ca.0));
    for ordinal in 0..members {
        let name = format!("main-{ordinal}");
        let mut member = serde_json::to_value(server.get::<EtcdMember>(&name).unwrap()).unwrap();
        member["status"]["clusterID"] = json!("c1");
        member["status"]["observedConfigHash"] =
            member["metadata"]["annotations"][annotation::WANTED_CONFIG_HASH].clone();
        member["status"]["observedTLSHash"] = json!(loaded);
        server.put::<EtcdMember>(member);
    }
}

/// How the members serve their peers, whether they have certificates for them, and the state of the operation.
fn peer_tls(server: &Server) -> (bool, bool, String) {
    let config: ConfigMap = server.get("main-config").unwrap();
    let text = &config.data.unwrap()["etcd-main-2.yaml"];
    let secret: Option<Secret> = server.get("main-etcd-tls");
    let has_keys = secret.is_some_and(|secret| secret.data.unwrap().contains_key("peer.key"));
    assert_eq!(text.contains("peer-transport-security"), has_keys);
    let status = server.get::<Etcd>("main").unwrap().status.unwrap();
    let state = status.last_operation.unwrap().state.as_str().to_owned();
    (text.contains("https://main-2.main-peer"), has_keys, state)
}

/// A peer without certificates can't reach one that asks for them, so all get theirs first, and lose them last.
#[tokio::test]
async fn peer_tls_of_a_formed_cluster_is_switched_in_steps() {
    type Change = fn(&mut Value);
    let other_changes: [(u32, Change); 3] = [
        (3, |_| ()),
        (3, |etcd| etcd["spec"]["annotations"] = json!({"new": "template"})),
        (5, |etcd| etcd["spec"]["replicas"] = json!(5)),
    ];
    for on in [true, false] {
        for (members, other_change) in other_changes {
            let server = formed_cluster(!on).await;
            follow(&server, 3);
            edit(&server, 3, |etcd| {
                switch_peer_tls(etcd, on);
                other_change(etcd);
            });
            for _ in 0..2 {
                reconcile(&server, "main", Config::default()).await.unwrap();
                assert_eq!(peer_tls(&server), (false, true, "Processing".to_owned()));
            }
            // The second time, they drop the CA of peers that don't use TLS any more.
            for _ in 0..2 {
                follow(&server, members);
                reconcile(&server, "main", Config::default()).await.unwrap();
            }
            assert_eq!(peer_tls(&server), (on, on, "Succeeded".to_owned()));
        }
    }
}

/// The change is taken back while some members have followed.
#[tokio::test]
async fn a_switch_of_peer_tls_is_taken_back() {
    let server = formed_cluster(false).await;
    follow(&server, 3);
    edit(&server, 3, |etcd| switch_peer_tls(etcd, true));
    reconcile(&server, "main", Config::default()).await.unwrap();
    follow(&server, 1);
    edit(&server, 4, |etcd| switch_peer_tls(etcd, false));
    reconcile(&server, "main", Config::default()).await.unwrap();
    assert_eq!(peer_tls(&server), (false, true, "Processing".to_owned()));
    for _ in 0..2 {
        follow(&server, 3);
        reconcile(&server, "main", Config::default()).await.unwrap();
    }
    assert_eq!(peer_tls(&server), (false, false, "Succeeded".to_owned()));
}

/// All objects are applied, but the operation hasn't succeeded.
#[tokio::test]
async fn a_refused_configuration_is_reported() {
    let server = formed_cluster(false).await;
    let mut refusing = serving(1, false);
    refusing["status"]["conditions"] = json!([{
        "type": "Initialized", "status": "False", "reason": "PeerTLSMismatch", "message": "recorded http",
    }]);
    server.put::<EtcdMember>(refusing);
    reconcile(&server, "main", Config::default()).await.unwrap();
    let status = server.get::<Etcd>("main").unwrap().status.unwrap();
    assert_eq!(status.last_operation.unwrap().state.as_str(), "Error");
    assert_eq!(status.last_errors[0].code, "MemberCannotFollow");
    assert!(
        status.last_errors[0]
            .description
            .contains("main-1: recorded http"),
        "{:?}",
        status.last_errors
    );

    server.put::<EtcdMember>(serving(1, false));
    reconcile(&server, "main", Config::default()).await.unwrap();
    let status = server.get::<Etcd>("main").unwrap().status.unwrap();
    assert_eq!(status.last_operation.unwrap().state.as_str(), "Succeeded");
    assert_eq!(status.last_errors, []);
}

/// With such settings, etcd would refuse all writes, or no steward could start.
#[tokio::test]
async fn settings_that_would_stop_the_members_are_not_applied() {
    let server = formed_cluster(false).await;
    let mut full = serving(1, false);
    full["status"]["dbSize"] = json!("5Gi");
    server.put::<EtcdMember>(full);
    for (field, value, advice) in [
        (
            "/spec/etcd",
            json!({"quota": "4Gi"}),
            "the database of member main-1 is 5Gi",
        ),
        (
            "/spec/backup",
            json!({"fullSnapshotSchedule": "0 0 31/2 2 *"}),
            "spec.backup.fullSnapshotSchedule",
        ),
    ] {
        edit(&server, 3, |etcd| *etcd.pointer_mut(field).unwrap() = value);
        let (reason, error) = refused(&server, "main").await;
        assert_eq!(reason, "InvalidSpec");
        assert!(error.contains(advice), "{error}");
        assert_eq!(written(&server), [""; 0]);
        edit(&server, 4, |etcd| *etcd.pointer_mut(field).unwrap() = json!({}));
        reconcile(&server, "main", Config::default()).await.unwrap();
    }
}

/// The cluster already has it as a voter.
#[tokio::test]
async fn a_recreated_member_is_not_a_learner() {
    let is_learner = |server: &Server, name: &str| {
        let member: EtcdMember = server.get(name).unwrap();
        member.annotations().contains_key(annotation::CREATE_AS_LEARNER)
    };
    let server = formed_cluster(false).await;
    server.remove::<EtcdMember>("main-1");
    edit(&server, 3, |etcd| etcd["spec"]["replicas"] = json!(5));
    reconcile(&server, "main", Config::default()).await.unwrap();
    let found = ["main-1", "main-3", "main-4"].map(|name| is_learner(&server, name));
    assert_eq!(found, [false, true, true]);

    // Without pods, while the Etcd hibernates, the holders of the Leases show which members have run.
    let server = formed_cluster(false).await;
    let mut lease = owned("Lease", "main-2", "u2");
    lease["spec"] = json!({"holderIdentity": "a1:c1:Member"});
    server.put::<Lease>(lease);
    edit(&server, 3, |etcd| etcd["spec"]["replicas"] = json!(0));
    reconcile(&server, "main", Config::default()).await.unwrap();
    server.remove::<EtcdMember>("main-2");
    edit(&server, 4, |etcd| etcd["spec"]["replicas"] = json!(5));
    reconcile(&server, "main", Config::default()).await.unwrap();
    let found = ["main-2", "main-3"].map(|name| is_learner(&server, name));
    assert_eq!(found, [false, true]);
}

/// The spec changes while it is reconciled.
#[tokio::test]
async fn the_operation_annotation_stays_for_a_newer_spec() {
    let manual = || Config {
        auto_reconcile: false,
        ..Config::default()
    };
    let annotations_of = |server: &Server| {
        let etcd: Etcd = server.get("main").unwrap();
        etcd.annotations().keys().cloned().collect::<Vec<_>>()
    };
    let server = formed_cluster(false).await;
    let annotations = json!({annotation::OPERATION: "reconcile", annotation::OPERATION_LEGACY: "reconcile"});
    edit(&server, 3, |etcd| {
        etcd["metadata"]["annotations"] = annotations.clone();
    });
    let read: Etcd = server.get("main").unwrap();
    edit(&server, 4, |etcd| {
        etcd["spec"]["etcd"]["snapshotCount"] = json!(7);
    });
    reconcile_as(&server, read, manual()).await.unwrap();
    assert_eq!(
        annotations_of(&server).len(),
        2,
        "the newer spec isn't reconciled yet"
    );
    reconcile(&server, "main", manual()).await.unwrap();
    assert_eq!(annotations_of(&server), [""; 0]);
    assert!(setups::file_of_new_pods(&server, "etcd-main-0.yaml").contains("snapshot-count: 7"));
}

/// It prevents all writes that depend on it, but not the deletion of the Etcd.
#[tokio::test]
async fn an_undecodable_member_is_reported_and_can_be_deleted() {
    let server = formed_cluster(false).await;
    let mut bad = serving(1, false);
    bad["status"]["id"] = json!(7);
    server.put::<EtcdMember>(bad);
    edit(&server, 3, |etcd| etcd["spec"]["replicas"] = json!(5));
    let (reason, error) = refused(&server, "main").await;
    assert_eq!(reason, "Undecodable");
    assert!(error.contains("EtcdMember main-1"), "{error}");
    assert!(
        written(&server).iter().all(|path| path.contains("/secrets/")),
        "{:?}",
        written(&server)
    );

    server.remove::<StatefulSet>("main");
    edit(&server, 4, |etcd| {
        etcd["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    });
    reconcile(&server, "main", Config::default()).await.unwrap();
    let deleted = "DELETE /apis/druid.gardener.cloud/v1alpha1/namespaces/ns/etcdmembers";
    assert_eq!(written(&server), [deleted]);
    assert!((0..3).all(|ordinal| server.get::<EtcdMember>(&format!("main-{ordinal}")).is_none()));
}

#[tokio::test]
async fn an_undecodable_child_is_reported() {
    let server = formed_cluster(false).await;
    let mut bad = owned("ConfigMap", "main-config", "u2");
    bad["data"] = json!("a text");
    server.put::<ConfigMap>(bad);
    let (reason, error) = refused(&server, "main").await;
    assert_eq!(reason, "Undecodable");
    assert!(error.contains("ConfigMap main-config"), "{error}");
}

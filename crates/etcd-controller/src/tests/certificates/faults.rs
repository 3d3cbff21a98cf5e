//! What goes on although some certificates can't be renewed.

use api::steward::auth;

use super::*;

/// Changes the Etcd as a new generation of its spec.
fn edit(server: &Server, generation: i64, change: impl Fn(&mut Value)) {
    let mut manifest = serde_json::to_value(server.get::<Etcd>("main").unwrap()).unwrap();
    manifest["metadata"]["generation"] = json!(generation);
    change(&mut manifest);
    server.put::<Etcd>(manifest);
}

fn error_codes(server: &Server) -> Vec<String> {
    let errors = server.get::<Etcd>("main").unwrap().status.unwrap().last_errors;
    errors.into_iter().map(|error| error.code).collect()
}

#[tokio::test]
async fn a_stuck_issuer_only_stops_a_new_spec() {
    let (server, ca) = (Server::new(), Authority::create().unwrap());
    let mut manifest = etcd("main", 3);
    manifest["spec"]["etcd"] = json!({"peerUrlTls": {"issuerRef": {"name": "ca"}}});
    server.put::<Etcd>(manifest);
    assert_eq!(refused(&server, "main").await.0, "CertificatePending");
    store_issued(&server, "main-issued-peer", &ca);
    reconcile(&server, "main", Config::default()).await.unwrap();
    assert_eq!(error_codes(&server), [""; 0]);

    // As if somebody had deleted cert-manager with its Certificates, and installed it again.
    server.remove::<Certificate>("main-issued-peer");
    server.remove::<ServiceAccount>("main");
    reconcile(&server, "main", Config::default()).await.unwrap();
    assert!(server.get::<ServiceAccount>("main").is_some(), "repaired");
    assert_eq!(error_codes(&server), ["CertificatePending"]);
    reconcile(&server, "main", Config::default()).await.unwrap();
    assert_eq!(written(&server), [""; 0]);

    edit(&server, 3, |manifest| {
        manifest["spec"]["etcd"]["quota"] = json!("4Gi");
    });
    assert_eq!(refused(&server, "main").await.0, "CertificatePending");
    let paths = written(&server);
    assert!(paths.iter().all(|path| path.contains("/secrets/")), "{paths:?}");
    store_issued(&server, "main-issued-peer", &ca);
    reconcile(&server, "main", Config::default()).await.unwrap();
    assert_eq!(error_codes(&server), [""; 0]);
}

#[tokio::test]
async fn the_status_keeps_the_first_expiry_while_the_secrets_are_not_read() {
    let server = running(&PORTS, &Authority::create().unwrap()).await;
    let expiry = || server.get::<Etcd>("main")?.status?.certificates_expire_at;
    let first = expiry().unwrap();
    assert!(tls_ready(&server).1.ends_with(&first.0.to_string()));
    edit(&server, 3, |manifest| {
        manifest["metadata"]["annotations"] = json!({annotation::SUSPEND_SPEC_RECONCILE: ""});
        manifest["spec"]["etcd"] = json!({});
    });
    reconcile(&server, "main", Config::default()).await.unwrap();
    assert_eq!(expiry(), Some(first));
}

/// Without their certificate, the members would lose each other.
#[tokio::test]
async fn a_missing_secret_of_one_port_does_not_stop_the_renewal_of_others() {
    let ca = Authority::create().unwrap();
    let server = running(&PORTS, &ca).await;
    let mut copy = serde_json::to_value(server.get::<Secret>("ca").unwrap()).unwrap();
    copy["metadata"]["name"] = json!("client-ca");
    server.put::<Secret>(copy);
    let password = json!({"username": "cm9vdA==", "password": "c2VjcmV0"});
    let metadata = json!({"name": "root", "namespace": "ns"});
    server.put::<Secret>(json!({"metadata": metadata, "data": password}));
    edit(&server, 3, |manifest| {
        let config = &mut manifest["spec"]["etcd"];
        config["clientUrlTls"]["tlsCASecretRef"]["name"] = json!("client-ca");
        config["authSecretRef"] = json!({"name": "root"});
    });
    reconcile(&server, "main", Config::default()).await.unwrap();
    let before = applied(&server, keys::CLIENT_SERVER_CERT);

    server.remove::<Secret>("client-ca");
    server.remove::<Secret>("root");
    let certified = issue(&ca);
    provide(&server, &ca, &certified);
    assert_eq!(refused(&server, "main").await.0, "SecretNotFound");
    assert_eq!(applied(&server, keys::PEER_CERT), Some(certified.certificate));
    assert_eq!(applied(&server, keys::CLIENT_SERVER_CERT), before);
    let (reason, message) = tls_ready(&server);
    assert_eq!(reason, "CertificateMissing");
    assert!(message.contains("client-ca"), "{message}");
    let of_stewards: Secret = server.get("main-steward-tls").unwrap();
    assert!(of_stewards.data.unwrap().contains_key(auth::PASSWORD));
}

/// The replacement waits for all stewards.
#[tokio::test]
async fn stewards_of_a_broken_etcd_follow_a_new_authority_of_the_installation() {
    for is_suspended in [false, true] {
        let server = Server::new();
        server.put::<Etcd>(etcd("main", 3));
        reconcile(&server, "main", Config::default()).await.unwrap();
        edit(&server, 3, |manifest| {
            manifest["spec"]["etcd"]["authSecretRef"] = json!({"name": "gone"});
            if is_suspended {
                manifest["metadata"]["annotations"] = json!({annotation::SUSPEND_SPEC_RECONCILE: ""});
            }
        });
        // Its key is lost, so another one is created, and both are trusted.
        server.put::<Secret>(json!({"metadata": {"name": "druid-ca", "namespace": "druid"}}));
        let controller = controller(&server, Config::default(), Arc::default()).await;
        let reconcile = async || {
            server.clear_requests();
            let etcd: Etcd = server.get("main").unwrap();
            let result = controller.reconcile(Arc::new(etcd)).await;
            assert_eq!(result.is_ok(), is_suspended, "{result:?}");
        };
        reconcile().await;
        for name in ["main-steward-client", "main-steward-tls"] {
            let data = server.get::<Secret>(name).unwrap().data.unwrap();
            let trusted = String::from_utf8(data["ca.crt"].0.clone()).unwrap();
            assert_eq!(trusted.matches("BEGIN CERTIFICATE").count(), 2, "{name}");
        }
        reconcile().await;
        let mut requests = server.requests().into_iter();
        assert!(!requests.any(|request| request.path.contains("/secrets/main-steward")));
    }
}

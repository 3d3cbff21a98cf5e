//! What the restricted profile refuses and the profile `warn` reports, and objects of others that have a child's name.

use api::{conditions::POLICY_MET, names};
use k8s_openapi::{
    ByteString,
    api::{core::v1::Pod, rbac::v1::Role},
};
use reason_codes::Reason;

use super::*;
use crate::tls::pki::cert_manager::Certificate;

/// An ordinary Etcd with these changes.
fn with_spec(spec: &Value) -> Arc<Server> {
    let (server, mut manifest) = (Server::new(), etcd("main", 1));
    manifest["spec"]["labels"] = json!({"app": "etcd", "app.kubernetes.io/instance": "main"});
    manifest["spec"]["etcd"] = json!({"clientUrlTls": {"managed": {}}, "peerUrlTls": {"managed": {}}});
    server.put::<Etcd>(manifest);
    server.patch::<Etcd>("main", &json!({"spec": spec}));
    server
}

/// Reconciles, and returns reason and message of `PolicyMet`.
async fn verdict(server: &Arc<Server>, profile: &str, mut policy: Value) -> Option<(String, String)> {
    let mut controller = controller(server, Config::default(), Arc::default()).await;
    policy["profile"] = json!(profile);
    controller.context.policy = serde_json::from_value(policy).unwrap();
    server.clear_requests();
    let result = controller.reconcile(Arc::new(server.get("main").unwrap())).await;
    let is_refused = result.is_err_and(|error| error.reason() == Reason::PolicyRefused);
    assert!(!is_refused || profile == "restricted");
    let etcd: Etcd = server.get("main").unwrap();
    let condition = etcd.condition(POLICY_MET)?;
    Some((condition.reason.clone(), condition.message.clone()))
}

#[tokio::test]
async fn each_wish_is_refused_reported_or_allowed() {
    let cases: Vec<Value> = serde_saphyr::from_str(include_str!("policy.yaml")).unwrap();
    let strict = || json!({"storageClasses": []});
    for case in cases {
        let (spec, text, allowing): (Value, String, Option<Value>) = serde_json::from_value(case).unwrap();
        let server = with_spec(&spec);
        let (reason, message) = verdict(&server, "restricted", strict()).await.unwrap();
        assert!(
            reason == Reason::PolicyRefused && message.contains(&text),
            "{spec}: {message}"
        );
        assert_eq!(written(&server), [""; 0], "{spec}");

        let (reason, message) = verdict(&server, "warn", strict()).await.unwrap();
        assert!(
            reason == Reason::PolicyWouldRefuse && message.contains(&text),
            "{spec}: {message}"
        );
        if let Some(policy) = allowing {
            let (reason, message) = verdict(&server, "restricted", policy).await.unwrap();
            assert_eq!(reason, Reason::PolicyAllows, "{spec}: {message}");
        }
    }
}

#[tokio::test]
async fn the_default_profile_reports_no_violation_and_ends_an_earlier_report() {
    let server = with_spec(&json!({"labels": {"gardener.cloud/role": "controlplane"}}));
    for (profile, expected) in [
        ("default", None),
        ("warn", Some(Reason::PolicyWouldRefuse)),
        ("default", Some(Reason::PolicyAllows)),
    ] {
        let reason = verdict(&server, profile, json!({}))
            .await
            .map(|(reason, _)| reason);
        assert_eq!(reason, expected.map(String::from));
    }
}

#[tokio::test]
async fn an_ordinary_etcd_needs_no_allowance() {
    let image = Config::default().images.etcd + "-patched";
    let server = with_spec(&json!({
        "etcd": {
            "image": image,
            "extraOptions": {"log-outputs": "stdout", "auth-token": "jwt,sign-method=RS256,priv-key=/mnt/jwt/key"},
            "env": [{"name": "GOGC", "value": "50"}],
            "volumeMounts": [{"name": "jwt", "mountPath": "/mnt/jwt"}],
        },
        "volumes": [{"name": "jwt", "secret": {"secretName": "jwt"}}],
    }));
    assert_eq!(verdict(&server, "restricted", json!({})).await, None);
    assert!(server.get::<StatefulSet>("main").is_some());
}

#[tokio::test]
async fn each_local_store_stays_in_the_folder_of_its_namespace() {
    let local = json!({"provider": "Local", "prefix": "p", "secretRef": {"name": "folder"}});
    let bucket = json!({"provider": "S3", "container": "bkp", "prefix": "p"});
    for spec in [
        json!({"backup": {"store": local}}),
        json!({"backup": {"store": bucket, "secondary": {"store": local}}}),
        json!({"restoreFrom": {"store": local}}),
    ] {
        let server = with_spec(&spec);
        for (folder, profile, expected, is_mounted) in [
            ("/backups/other", "restricted", Reason::PolicyRefused, false),
            ("/backups/ns", "restricted", Reason::PolicyAllows, true),
            ("/backups/other", "restricted", Reason::PolicyRefused, false),
            ("/backups/other", "warn", Reason::PolicyWouldRefuse, true),
        ] {
            let data = json!({"hostPath": ByteString(folder.into())});
            server.put::<Secret>(
                json!({"kind": "Secret", "metadata": {"name": "folder", "namespace": "ns"}, "data": data}),
            );
            let policy = json!({"localRoots": ["/backups"]});
            // The second reconcile has the StatefulSet of the first in its cache.
            verdict(&server, profile, policy.clone()).await;
            assert_eq!(
                verdict(&server, profile, policy).await.unwrap().0,
                expected,
                "{spec}"
            );
            let set = json!(server.get::<StatefulSet>("main")).to_string();
            assert_eq!(set.contains(folder), is_mounted, "{spec}");
        }
    }
}

#[tokio::test]
async fn a_renewal_adds_no_refused_name() {
    for annotations in [json!({}), json!({annotation::SUSPEND_SPEC_RECONCILE: ""})] {
        let server = with_spec(&json!({}));
        verdict(&server, "restricted", json!({})).await;
        let certificates = || server.get::<Secret>("main-managed-tls").unwrap().data;
        let (before, urls) = (
            certificates(),
            json!([{"memberName": "main-0", "urls": ["https://a.example:2380"]}]),
        );
        let metadata = json!({"generation": 3, "annotations": annotations});
        server.patch::<Etcd>(
            "main",
            &json!({"metadata": metadata, "spec": {"etcd": {"additionalAdvertisePeerURLs": urls}}}),
        );
        assert_eq!(
            verdict(&server, "restricted", json!({})).await.unwrap().0,
            Reason::PolicyRefused
        );
        assert_eq!(certificates(), before);
    }
}

#[tokio::test]
async fn a_move_between_the_operators_needs_an_allowance() {
    let server = takeover::cluster("etcd-wrapper:v0.8.0", 3);
    server.patch::<Etcd>("main", &takeover::with_store());
    server.patch::<Etcd>("main", &takeover::label("druid"));
    server.put::<ServiceAccount>(owned("ServiceAccount", "main", "u2"));
    verdict(&server, "restricted", json!({})).await;
    let message = takeover::condition(&server).message;
    assert!(message.contains("policy.takeovers"), "{message}");
    assert_eq!(written(&server), [""; 0]);

    verdict(&server, "restricted", json!({"takeovers": true})).await;
    assert!(server.get::<Pod>("main-takeover").is_some());
}

#[tokio::test]
async fn certificates_and_secrets_of_others_are_not_taken() {
    const NAME: &str = "main-issued-peer";
    for kind in ["Secret", "Certificate"] {
        let server =
            with_spec(&json!({"etcd": {"peerUrlTls": {"managed": null, "issuerRef": {"name": "ca"}}}}));
        let metadata = json!({"name": NAME, "namespace": "ns"});
        server.put::<Secret>(json!({"kind": "Secret", "metadata": metadata}));
        if kind == "Certificate" {
            let spec = json!({"secretName": NAME, "issuerRef": {"name": "web"}});
            server.put::<Certificate>(json!({"kind": kind, "metadata": metadata, "spec": spec}));
        }
        let (reason, error) = refused(&server, "main").await;
        assert!(reason == "NotOurs" && error.starts_with(kind), "{error}");
        assert!(
            written(&server).iter().all(|path| !path.ends_with(NAME)),
            "{kind}"
        );
    }
}

#[tokio::test]
async fn the_role_names_no_lease_of_others() {
    let mut of_etcd = owned("Lease", "main-0", "u9");
    of_etcd["metadata"]["ownerReferences"][0]["name"] = json!("other");
    let of_application = json!({"kind": "Lease", "metadata": {"name": "main-0", "namespace": "ns"}});
    for lease in [of_etcd, of_application] {
        let server = with_spec(&json!({}));
        server.put::<Lease>(lease);
        assert_eq!(refused(&server, "main").await.0, "NotOurs");
        assert!(server.get::<Role>(&names::role("main")).is_none());
    }
}

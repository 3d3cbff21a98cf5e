//! Namespaces, accounts and settings that differ between platforms.

use k8s_openapi::api::core::v1::{LimitRange, Namespace, ResourceQuota, Service};
use operator::platform::Platform;

use super::*;
use crate::tls::pki::{cert_manager::Certificate, check::Bundle};

fn with_spec(spec: &Value) -> Arc<Server> {
    let (server, mut manifest) = (Server::new(), etcd("main", 3));
    for (key, value) in spec.as_object().unwrap() {
        manifest["spec"][key] = value.clone();
    }
    server.put::<Etcd>(manifest);
    server
}

fn restrict_namespace(server: &Server) {
    let annotations = json!({"openshift.io/sa.scc.uid-range": "5000/100"});
    server.put::<Namespace>(json!({"metadata": {"name": "ns", "annotations": annotations}}));
    let hard = json!({"limits.cpu": "8", "limits.memory": "8Gi"});
    server.put::<ResourceQuota>(
        json!({"metadata": {"name": "all", "namespace": "ns"}, "spec": {"hard": hard}}),
    );
}

fn template(server: &Server) -> Value {
    json!(server.get::<StatefulSet>("main"))["spec"]["template"].take()
}

async fn reconciled_pod(server: &Arc<Server>) -> Value {
    reconcile(server, "main", Config::default()).await.unwrap();
    template(server)["spec"].take()
}

#[tokio::test]
async fn new_pods_get_what_their_namespace_requires() {
    let server = with_spec(&json!({}));
    restrict_namespace(&server);
    let limits = json!([{"type": "Container", "default": {"cpu": "2"}}]);
    server.put::<LimitRange>(
        json!({"metadata": {"name": "all", "namespace": "ns"}, "spec": {"limits": limits}}),
    );
    let pod = reconciled_pod(&server).await;
    assert_eq!(pod["securityContext"]["runAsUser"], 5000);
    for container in ["initContainers", "containers"]
        .iter()
        .flat_map(|key| pod[key].as_array().unwrap())
    {
        assert_eq!(container["resources"]["limits"], json!({"memory": "1Gi"}));
    }

    server.remove::<ResourceQuota>("all");
    server.remove::<StatefulSet>("main");
    assert_eq!(reconciled_pod(&server).await, pod);
}

#[tokio::test]
async fn pods_of_an_earlier_version_get_no_defaults_unless_all_are_refused() {
    for (pods, gets_defaults) in [(3, false), (0, true)] {
        let server = with_spec(&json!({}));
        reconciled_pod(&server).await;
        let mut set = server.get::<StatefulSet>("main").unwrap();
        set.annotations_mut().remove(annotation::POD_DEFAULTS);
        let mut set = json!(set);
        set["status"] = json!({"observedGeneration": 1, "replicas": pods});
        server.put::<StatefulSet>(set);
        restrict_namespace(&server);
        let pod = reconciled_pod(&server).await;
        let found = [
            pod["affinity"].is_object(),
            pod["securityContext"]["runAsUser"] == 5000,
            pod["containers"][0]["resources"]["limits"].is_object(),
        ];
        assert_eq!(found, [gets_defaults; 3]);
    }
}

#[tokio::test]
async fn a_formed_cluster_follows_its_namespace_only_when_all_pods_are_refused() {
    for (pods, code, user) in [
        (0, "ApiServer", 65532),
        (2, "PodNotCreated", 65532),
        (0, "PodNotCreated", 5000),
    ] {
        let server = with_spec(&json!({}));
        reconciled_pod(&server).await;
        restrict_namespace(&server);
        server.patch::<StatefulSet>(
            "main",
            &json!({"status": {"observedGeneration": 1, "replicas": pods}}),
        );
        let error = json!({"code": code, "description": "", "observedAt": "2026-01-01T00:00:00Z"});
        server.patch::<Etcd>(
            "main",
            &json!({"status": {"clusterID": "c1", "lastErrors": [error]}}),
        );
        let pod = reconciled_pod(&server).await;
        assert_eq!(pod["securityContext"]["runAsUser"], user, "{pods} {code}");
    }
}

#[tokio::test]
async fn members_are_spread_unless_the_spec_places_them() {
    let constraint = json!({"maxSkew": 1, "topologyKey": "rack", "whenUnsatisfiable": "DoNotSchedule"});
    for (own, is_spread) in [
        (
            json!({"tolerations": [{"key": "dedicated", "operator": "Exists"}]}),
            true,
        ),
        (json!({"affinity": {"nodeAffinity": {}}}), true),
        (json!({"affinity": {"podAntiAffinity": {}}}), false),
        (json!({"topologySpreadConstraints": [constraint]}), false),
    ] {
        let pod = reconciled_pod(&with_spec(&json!({"schedulingConstraints": own}))).await;
        assert_eq!(pod["affinity"].to_string().contains("zone"), is_spread, "{own}");
        assert_eq!(pod["tolerations"], own["tolerations"]);
    }
}

#[tokio::test]
async fn a_prepared_account_is_used_but_not_owned() {
    let server = with_spec(&json!({}));
    let mut account =
        json!({"metadata": {"name": "main", "namespace": "ns"}, "imagePullSecrets": [{"name": "own"}]});
    server.put::<ServiceAccount>(account.clone());
    assert!(
        refused(&server, "main")
            .await
            .1
            .contains(annotation::PREPARED_ACCOUNT)
    );

    account["metadata"]["annotations"] = json!({"eks.amazonaws.com/role-arn": "backups"});
    server.put::<ServiceAccount>(account.clone());
    let mut config = Config::default();
    config.images.pull_secrets = serde_json::from_value(json!([{"name": "registry"}])).unwrap();
    for _ in 0..2 {
        reconcile(&server, "main", config.clone()).await.unwrap();
    }
    assert_eq!(written(&server), [""; 0]);
    let found = json!(server.get::<ServiceAccount>("main"));
    account["metadata"]["resourceVersion"] = found["metadata"]["resourceVersion"].clone();
    assert_eq!(found["metadata"], account["metadata"]);
    assert_eq!(
        found["imagePullSecrets"],
        json!([{"name": "own"}, {"name": "registry"}])
    );
}

#[tokio::test]
async fn the_spec_corrects_an_annotation_of_a_prepared_account() {
    let server = with_spec(&json!({"serviceAccount": {"annotations": {"role": "right"}}}));
    let annotations = json!({annotation::PREPARED_ACCOUNT: "true", "role": "typo"});
    server.put::<ServiceAccount>(
        json!({"metadata": {"name": "main", "namespace": "ns", "annotations": annotations}}),
    );
    reconciled_pod(&server).await;
    assert_eq!(
        server.get::<ServiceAccount>("main").unwrap().annotations()["role"],
        "right"
    );
}

#[tokio::test]
async fn another_identity_needs_other_pods() {
    let mut templates = Vec::new();
    for role in ["one", "other"] {
        let server = with_spec(&json!({"serviceAccount": {"annotations": {"role": role}}}));
        reconciled_pod(&server).await;
        assert_eq!(
            server.get::<ServiceAccount>("main").unwrap().annotations()["role"],
            role
        );
        templates.push(template(&server));
    }
    assert_ne!(templates[0], templates[1]);
}

#[tokio::test]
async fn registry_proxy_and_names_reach_the_members() {
    let server = with_spec(&json!({
        "etcd": {
            "image": "registry.example/etcd:v3.6.16", "clientService": {"ipFamilyPolicy": "PreferDualStack"},
            "clientUrlTls": {"managed": {}, "additionalNames": ["etcd.example", "fd00:0::1"]},
        },
        "backup": {"store": {"provider": "S3", "container": "bkp", "prefix": "p"}},
    }));
    for _ in 0..2 {
        let mut controller = controller(&server, Config::default(), Arc::default()).await;
        controller.context.platform = Platform {
            image_registry: Some("mirror.example".to_owned()),
            store_proxy: Some("http://proxy.example".to_owned()),
            steward_otlp_endpoint: Some("http://traces.example".to_owned()),
            cluster_domain: "k8s.example".to_owned(),
            ..Platform::default()
        };
        server.clear_requests();
        controller
            .reconcile(Arc::new(server.get("main").unwrap()))
            .await
            .unwrap();
    }
    assert_eq!(written(&server), [""; 0]);
    let pod = &template(&server)["spec"];
    assert_eq!(pod["containers"][0]["image"], "mirror.example/etcd:v3.6.16");
    assert_eq!(
        pod.to_string()
            .matches("mirror.example/druid/etcd-steward")
            .count(),
        2
    );
    let collector = json!({"name": "DRUID_OTLP_ENDPOINT", "value": "http://traces.example"});
    assert!(
        pod["initContainers"][1]["env"]
            .as_array()
            .unwrap()
            .contains(&collector)
    );
    assert_eq!(pod.to_string().matches("HTTPS_PROXY").count(), 1);
    assert!(
        pod["containers"][0]["env"]
            .as_array()
            .is_none_or(|env| env.iter().all(|var| var["name"] != "HTTPS_PROXY"))
    );
    assert_eq!(
        json!(server.get::<Service>("main-client"))["spec"]["ipFamilyPolicy"],
        "PreferDualStack"
    );
    let of_etcd = ("main-etcd-tls", api::steward::tls::CLIENT_SERVER_CERT);
    for ((secret, key), host) in [
        (of_etcd, "etcd.example"),
        (of_etcd, "fd00::1"),
        (of_etcd, "main-0.main-peer.ns.svc.k8s.example"),
        (("main-steward-tls", "tls.crt"), "main-client.ns.svc.k8s.example"),
    ] {
        let certificate = Bundle::new(&server.get::<Secret>(secret).unwrap().data.unwrap()[key].0);
        assert!(certificate.leaf().unwrap().is_valid_for(host), "{host}");
    }
}

#[tokio::test]
async fn a_rotation_in_a_manifest_happens_once() {
    let server = with_spec(&json!({"etcd": {"peerUrlTls": {"managed": {}}}}));
    let mut authorities = Vec::new();
    for (declared, annotated, expected) in [
        ("", "", 1),
        ("rotate-ca", "rotate-ca", 2),
        ("rotate-ca", "drop-old-ca", 2),
        ("rotate-ca", "rotate-ca", 2),
        ("", "", 2),
        ("rotate-ca", "rotate-ca", 3),
    ] {
        let manifest = json!({"metadata": {"annotations": {annotation::OPERATION: declared}}});
        let mut etcd = json!(server.get::<Etcd>("main"));
        etcd["metadata"]["annotations"] = json!({
            annotation::OPERATION: annotated,
            "kubectl.kubernetes.io/last-applied-configuration": manifest.to_string(),
        });
        server.put::<Etcd>(etcd);
        reconciled_pod(&server).await;
        authorities
            .push(json!(server.get::<Secret>("main-managed-tls"))["data"]["peer-authority.crt"].take());
        authorities.dedup();
        assert_eq!(authorities.len(), expected, "{declared} {annotated}");
        let stays = server
            .get::<Etcd>("main")
            .unwrap()
            .annotations()
            .contains_key(annotation::OPERATION);
        assert_eq!(stays, declared == annotated);
    }
}

#[tokio::test]
async fn a_common_name_stays_unless_its_issuer_refuses_it() {
    let failed_at = "2026-01-01T00:00:00Z";
    for (status, expected) in [
        (json!({}), "client of main"),
        (
            json!({"revision": 1, "lastFailureTime": failed_at}),
            "client of main",
        ),
        (json!({"lastFailureTime": failed_at}), "main-client"),
    ] {
        let server = with_spec(&json!({"etcd": {"clientUrlTls": {"issuerRef": {"name": "vault"}}}}));
        let requested = async || {
            assert_eq!(refused(&server, "main").await.0, "CertificatePending");
            json!(server.get::<Certificate>("main-issued-client"))
        };
        let mut certificate = requested().await;
        assert_eq!(certificate["spec"]["commonName"], "main-client");
        certificate["spec"]["commonName"] = json!("client of main");
        certificate["status"] = status;
        server.put::<Certificate>(certificate);
        assert_eq!(requested().await["spec"]["commonName"], expected);
    }
}

#[tokio::test]
async fn pods_with_an_identity_in_azure_get_the_label_of_its_webhook() {
    const LABEL: &str = "azure.workload.identity/use";
    let account = json!({"annotations": {"azure.workload.identity/client-id": "c1"}});
    for (spec, expected) in [
        (json!({}), Value::Null),
        (json!({"serviceAccount": account}), json!("true")),
        (
            json!({"serviceAccount": account, "labels": {LABEL: "false"}}),
            json!("false"),
        ),
    ] {
        let server = with_spec(&spec);
        reconcile(&server, "main", Config::default()).await.unwrap();
        let set = json!(server.get::<StatefulSet>("main"));
        assert_eq!(set["spec"]["template"]["metadata"]["labels"][LABEL], expected);
    }
}

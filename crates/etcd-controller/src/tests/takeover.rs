//! What is checked and written before a cluster of etcd-druid moves. Scenarios with real pods test the moves.

use api::{
    takeover::{ALLOW_UPGRADE, CONFIG_FILE, OPERATOR_LABEL, SOLE_OPERATOR, TAKEN_OVER},
    v1alpha1::Condition,
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use reason_codes::Reason;

use super::*;

pub(super) fn cluster(wrapper: &str, replicas: u32) -> Arc<Server> {
    let server = Server::new();
    server.put::<Etcd>(etcd("main", replicas));
    let mut set = owned("StatefulSet", "main", "u2");
    let containers =
        json!([{"name": "etcd", "image": wrapper}, {"name": "backup-restore", "image": "renamed"}]);
    set["spec"] = json!({
        "replicas": replicas, "selector": {"matchLabels": labels::of_etcd("main")},
        "volumeClaimTemplates": [{"spec": {"resources": {"requests": {"storage": "16Gi"}}}}],
        "template": {"spec": {"containers": containers, "securityContext": {"runAsUser": 65532}}},
    });
    set["status"] = json!({"replicas": replicas, "readyReplicas": replicas, "updatedReplicas": replicas});
    server.put::<StatefulSet>(set);
    let mut config = owned("ConfigMap", "main-config", "u2");
    config["data"] = json!({CONFIG_FILE: "listen-client-urls: http://0.0.0.0:2379\nlisten-peer-urls: http://0.0.0.0:2380"});
    server.put::<ConfigMap>(config);
    server
}

pub(super) fn label(operator: &str) -> Value {
    json!({"metadata": {"labels": {OPERATOR_LABEL: operator}}})
}

/// Changes and reconciles the Etcd. Returns the image of etcd in the pod template.
pub(super) async fn after(server: &Arc<Server>, patch: &Value) -> String {
    server.patch::<Etcd>("main", patch);
    reconcile(server, "main", Config::default()).await.unwrap();
    let pod = server
        .get::<StatefulSet>("main")
        .unwrap()
        .spec
        .unwrap()
        .template
        .spec
        .unwrap();
    pod.containers[0].image.clone().unwrap()
}

pub(super) fn condition(server: &Server) -> Condition {
    server
        .get::<Etcd>("main")
        .unwrap()
        .condition(TAKEN_OVER)
        .unwrap()
        .clone()
}

#[tokio::test]
async fn without_the_label_druid_only_looks() {
    for (wrapper, reason) in [
        ("etcd-wrapper:v0.7.0", Reason::TakeoverPossible),
        ("etcd-wrapper:v0.6.2", Reason::TakeoverBlocked),
        ("etcd-wrapper@sha256:00", Reason::TakeoverBlocked),
    ] {
        let server = cluster(wrapper, 1);
        after(&server, &json!({})).await;
        let found = condition(&server);
        assert_eq!(found.reason, reason);
        assert_eq!(
            found.message.contains(ALLOW_UPGRADE),
            reason == Reason::TakeoverBlocked
        );
        assert!(found.message.contains("the only member is down"), "{found:?}");
        assert_eq!(written(&server), [""; 0]);
    }
}

#[tokio::test]
async fn autoscalers_get_a_selector_whichever_operator_runs_the_cluster() {
    let own = Server::new();
    own.put::<Etcd>(etcd("main", 1));
    for server in [own, cluster("etcd-wrapper:v0.7.0", 1)] {
        after(&server, &json!({})).await;
        let status = server.get::<Etcd>("main").unwrap().status.unwrap();
        assert_eq!(
            status.scale_selector,
            Some(api::crd::foreign::scale_selector("main"))
        );
    }
}

#[tokio::test]
async fn obstacles_are_named_and_prevent_all_writes() {
    let fresh = json!([{"type": "Ready", "status": "True", "lastUpdateTime": Timestamp::now()}]);
    for (patch, text) in [
        (
            json!({"spec": {"runAsRoot": true}}),
            "a different backup store or runAsRoot setting",
        ),
        (json!({"status": {"conditions": fresh}}), "scale etcd-druid to 0"),
        (
            json!({"metadata": {"annotations": {annotation::SUSPEND_SPEC_RECONCILE: ""}}}),
            "suspended",
        ),
        (
            json!({"spec": {"etcd": {"peerUrlTls": tls()}}}),
            "different ports or certificates",
        ),
        (
            json!({"spec": {"etcd": {"image": "etcd:3.6"}}}),
            "spec.etcd.image",
        ),
        (
            json!({"spec": {"backup": {"image": "renamed"}}}),
            "spec.backup.image",
        ),
        (
            json!({"spec": {"backup": {"signing": {"secretRef": {"name": "gone"}}}}}),
            "Secret gone",
        ),
    ] {
        let server = cluster("etcd-wrapper:v0.8.0", 3);
        server.patch::<Etcd>("main", &with_store());
        server.patch::<Etcd>("main", &patch);
        after(&server, &label("druid")).await;
        assert!(
            condition(&server).message.contains(text),
            "{:?}",
            condition(&server)
        );
        assert_eq!(written(&server), [""; 0]);
    }
}

pub(super) fn with_store() -> Value {
    json!({"spec": {"backup": {"store": {"provider": "S3", "container": "bkp", "prefix": "p"}}}})
}

#[tokio::test]
async fn the_template_changes_only_after_the_snapshot() {
    let server = cluster("etcd-wrapper:v0.8.0", 3);
    server.patch::<Etcd>("main", &with_store());
    assert_eq!(after(&server, &label("druid")).await, "etcd-wrapper:v0.8.0");
    for (code, image) in [
        (1, "etcd-wrapper:v0.8.0".to_owned()),
        (0, Config::default().takeover_image),
    ] {
        let ended = json!({"name": "snapshot", "state": {"terminated": {"exitCode": code}}});
        server.patch::<Pod>(
            "main-takeover",
            &json!({"status": {"containerStatuses": [ended]}}),
        );
        assert_eq!(after(&server, &json!({})).await, image);
    }
    assert!(
        server
            .get::<ConfigMap>("main-config")
            .unwrap()
            .data
            .unwrap()
            .contains_key(CONFIG_FILE)
    );
    assert!(server.get::<Lease>("main-delta-snap").is_some());
    assert_eq!(after(&server, &label("etcd-druid")).await, "etcd-wrapper:v0.8.0");
}

#[tokio::test]
async fn data_of_etcd_3_4_never_wakes_up_with_3_6() {
    let server = cluster("etcd-wrapper:v0.6.2", 0);
    server.patch::<Etcd>(
        "main",
        &json!({"metadata": {"annotations": {ALLOW_UPGRADE: "true"}}}),
    );
    for _ in 0..3 {
        after(&server, &label("druid")).await;
    }
    let wake_up = json!({"metadata": {"labels": null, "generation": 3}, "spec": {"replicas": 1, "etcd": {"image": "etcd:3.6"}}});
    assert_eq!(after(&server, &wake_up).await, Config::default().takeover_image);
    assert!(server.get::<EtcdMember>("main-0").is_some());
}

#[tokio::test]
async fn a_new_etcd_that_pins_images_of_etcd_druid_gets_the_defaults() {
    let server = Server::new();
    server.put::<Etcd>(etcd("main", 1));
    let pinned =
        json!({"spec": {"etcd": {"image": "etcd-wrapper:v0.6.2"}, "backup": {"image": "etcdbrctl:v0.41.2"}}});
    assert_eq!(after(&server, &pinned).await, Config::default().images.etcd);
    assert!(
        !json!(server.get::<StatefulSet>("main"))
            .to_string()
            .contains("etcdbrctl")
    );
}

#[tokio::test]
async fn etcd_stays_at_3_5_until_a_user_releases_it() {
    let server = cluster("etcd-wrapper:v0.8.0", 0);
    for _ in 0..3 {
        after(&server, &label("druid")).await;
    }
    let mut serving = member(0, "u2");
    serving["status"]["etcdVersion"] = json!("3.5.35");
    server.put::<EtcdMember>(serving);
    // As for an Etcd that is created again from its manifest.
    server.patch::<Etcd>(
        "main",
        &json!({"metadata": {"labels": null}, "status": {"retained": null}}),
    );
    let released = json!({"metadata": {"annotations": {annotation::USE_DEFAULT_VERSION: "true"}}});
    for (patch, target) in [(json!({}), None), (released, Some("3.6.16"))] {
        after(&server, &patch).await;
        let status = server.get::<Etcd>("main").unwrap().status.unwrap();
        assert_eq!(status.target_version.as_deref(), target);
    }
}

#[tokio::test]
async fn a_hibernated_cluster_goes_back_only_with_a_snapshot_that_etcd_druid_can_read() {
    let server = cluster("etcd-wrapper:v0.8.0", 0);
    for _ in 0..3 {
        after(&server, &label("druid")).await;
    }
    for (suffix, is_blocked) in [("zst", true), ("gz", false)] {
        let mut stopped = member(0, "u2");
        stopped["status"]["etcdVersion"] = json!("3.5.35");
        let name = format!("Full-00000000-00000009-1700000000.{suffix}.final");
        stopped["status"]["snapshots"] = json!({"lastFull": {"name": name}});
        server.put::<EtcdMember>(stopped);
        let image = after(&server, &label("etcd-druid")).await;
        assert_eq!(image == "etcd-wrapper:v0.8.0", !is_blocked);
    }
}

#[tokio::test]
async fn the_installation_can_consent_to_the_upgrade() {
    let (server, mut config) = (cluster("etcd-wrapper:v0.6.2", 1), Config::default());
    config.takeover.allow_etcd_upgrade = true;
    reconcile(&server, "main", config).await.unwrap();
    assert_eq!(condition(&server).reason, Reason::TakeoverPossible);
}

/// Gardener renews certificates under new names, also while no operator applies the spec.
#[tokio::test]
async fn both_moves_follow_renamed_secrets() {
    let server = cluster("etcd-wrapper:v0.8.0", 0);
    put_certificates(&server, "b2xk");
    let volume = |name: &str| json!({"name": name, "secret": {"secretName": "deleted"}});
    let pod = json!({"volumes": [volume("etcd-peer-ca"), volume("etcd-peer-server-tls")]});
    server.patch::<StatefulSet>("main", &json!({"spec": {"template": {"spec": pod}}}));
    let config = "listen-client-urls: http://0.0.0.0:2379\nlisten-peer-urls: https://0.0.0.0:2380";
    server.patch::<ConfigMap>("main-config", &json!({"data": {CONFIG_FILE: config}}));
    server.patch::<Etcd>("main", &json!({"spec": {"etcd": {"peerUrlTls": tls()}}}));
    assert_eq!(
        after(&server, &label("druid")).await,
        Config::default().takeover_image
    );

    let mut renewed: Secret = server.get("server").unwrap();
    renewed.metadata.name = Some("renewed".to_owned());
    server.put::<Secret>(json!(renewed));
    let tls = json!({"serverTLSSecretRef": {"name": "renewed"}});
    server.patch::<Etcd>("main", &json!({"spec": {"etcd": {"peerUrlTls": tls}}}));
    assert_eq!(after(&server, &label("etcd-druid")).await, "etcd-wrapper:v0.8.0");
    let set = json!(server.get::<StatefulSet>("main"));
    let volumes = set["spec"]["template"]["spec"]["volumes"].as_array().unwrap();
    assert!(
        volumes
            .iter()
            .map(|volume| &volume["secret"]["secretName"])
            .eq(["ca", "renewed"]),
        "{volumes:?}"
    );
}

#[tokio::test]
async fn an_etcd_with_external_members_is_left_alone() {
    let addresses = json!(["192.0.2.1"]);
    for (parent, field, value) in [
        ("/spec", "externallyManagedMemberAddresses", addresses.clone()),
        (
            "/spec/etcd",
            "externallyManagedMembers",
            json!({"addresses": addresses}),
        ),
    ] {
        let server = Server::new();
        let mut manifest = etcd("main", 1);
        manifest.pointer_mut(parent).unwrap()[field] = value;
        manifest["metadata"]["labels"] = json!({OPERATOR_LABEL: "druid"});
        server.put::<Etcd>(manifest);
        reconcile(&server, "main", Config::default()).await.unwrap();
        let found = condition(&server);
        assert_eq!(found.reason, Reason::MembersExternallyManaged);
        assert!(found.message.contains(field), "{}", found.message);
        assert_eq!(written(&server), [""; 0]);
        assert_eq!(server.get::<Etcd>("main").unwrap().finalizers(), [""; 0]);
    }
}

#[tokio::test]
async fn an_empty_list_of_external_members_leaves_the_members_to_druid() {
    let server = Server::new();
    let mut manifest = etcd("main", 1);
    manifest["spec"]["etcd"]["externallyManagedMembers"] = json!({"endpointsDiscovery": {}});
    server.put::<Etcd>(manifest);
    reconcile(&server, "main", Config::default()).await.unwrap();
    assert!(server.get::<StatefulSet>("main").is_some());
}

#[tokio::test]
async fn an_etcd_druid_that_runs_again_is_reported_until_it_stops() {
    let server = Server::new();
    server.put::<Etcd>(etcd("main", 1));
    after(&server, &json!({})).await;
    let (mut reported, now) = (Value::Null, Timestamp::now());
    for (time, reason) in [
        (now, Reason::EtcdDruidRuns),
        (Timestamp::UNIX_EPOCH, Reason::EtcdDruidStopped),
    ] {
        let ready = json!({"type": "Ready", "status": "True", "lastUpdateTime": time});
        let conditions: Vec<_> = [ready, reported].into_iter().filter(Value::is_object).collect();
        after(&server, &json!({"status": {"conditions": conditions}})).await;
        let requests = server.requests();
        let mut applied = requests
            .iter()
            .map(|request| &request.body["status"]["conditions"][0]);
        reported = applied
            .find(|first| first["type"] == SOLE_OPERATOR)
            .unwrap()
            .clone();
        assert_eq!(reported["reason"], reason.as_str());
    }
}

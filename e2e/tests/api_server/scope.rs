//! Two installations share a cluster: one for the namespaces with a label, and one with a class and only Roles.

use anyhow::{Result, ensure};
use api::{
    labels::CLASS,
    names,
    v1alpha1::{Etcd, EtcdOpsTask, TaskState},
};
use e2e::{
    TestNamespace,
    installation::ControlPlane,
    namespace::{etcd, observed},
    tasks::snapshot,
};
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

#[tokio::test]
#[ignore = "needs kube-apiserver and helm"]
async fn an_etcd_has_one_installation_and_moves_by_a_label() -> Result<()> {
    let plane = ControlPlane::start().await?;
    let client = plane.api.client().await?;
    let shared = TestNamespace::create(&client, "shared").await?;
    TestNamespace::create(&client, "gone").await?;
    let late = TestNamespace::create(&client, "late").await?;
    plane.kubectl("label namespace shared druid=first").await?;
    plane
        .install(
            "first",
            "scope.namespaceSelector.druid=first,protection.children=true",
        )
        .await?;
    plane
        .install("second", "scope.class=canary,scope.namespaces={shared,late,gone}")
        .await?;
    for overlapping in ["scope.class=canary", "scope.namespaces={shared}"] {
        let third = plane.install("third", overlapping).await;
        ensure!(
            format!("{third:?}").contains("the same Etcds"),
            "{overlapping}: {third:?}"
        );
    }
    let bindings = plane.kubectl("get clusterrolebindings -o wide").await?;
    ensure!(
        bindings.contains("first/") && !bindings.contains("second/"),
        "{bindings}"
    );

    // A namespace that can't be read holds up no other.
    plane.kubectl("-n gone delete rolebindings --all").await?;
    // These are there before the controllers, which get to them before any later object.
    for ns in [&shared, &late] {
        ns.apply::<Etcd>(&etcd("t1", 1, &json!({}))).await?;
        ns.start_task("t1-snapshot", &snapshot("full")).await?;
    }
    let _first = plane.start_controllers("first").await?;
    let _second = plane.start_controllers("second").await?;
    let mut canary = etcd("t2", 1, &json!({}));
    canary["metadata"]["labels"] = json!({CLASS: "canary"});
    shared.apply::<Etcd>(&canary).await?;
    wait_until_managed(&shared, "t1", "first").await?;
    wait_until_managed(&shared, "t2", "second").await?;
    shared
        .wait_for_task("t1-snapshot", TaskState::Rejected, "")
        .await?;
    for (installation, own, foreign) in [
        ("first", "shared/t1", "shared/t2"),
        ("second", "shared/t2", "shared/t1"),
    ] {
        let written = written_by(&plane, installation)?;
        let has = |prefix: &str| written.iter().any(|name| name.starts_with(prefix));
        ensure!(
            has(own) && !has(foreign) && !has("late/"),
            "{installation}: {written:?}"
        );
    }

    // A task follows its Etcd.
    plane
        .kubectl(&format!("-n late label etcd t1 {CLASS}=canary"))
        .await?;
    wait_until_managed(&late, "t1", "second").await?;
    late.wait_for_task("t1-snapshot", TaskState::Rejected, "").await?;
    let task: EtcdOpsTask = late.api().get("t1-snapshot").await?;
    ensure!(api::labels::class_of(&task) == "canary");

    plane.kubectl("label namespace late druid=first").await?;
    lose_class(&plane, &late).await?;
    plane
        .kubectl(&format!("-n late label --overwrite etcd t1 {CLASS}="))
        .await?;
    wait_until_managed(&late, "t1", "first").await?;
    // The second installation must not rely on what it has applied before.
    set_gardeners_label(&plane, "null").await?;
    plane
        .kubectl(&format!("-n late label --overwrite etcd t1 {CLASS}=canary"))
        .await?;
    wait_until_managed(&late, "t1", "second").await?;
    // Outside of Gardener, removing the label moves the Etcd.
    plane.kubectl(&format!("-n late label etcd t1 {CLASS}-")).await?;
    wait_until_managed(&late, "t1", "first").await?;
    plane
        .kubectl("-n late delete etcd t1 --timeout=3m")
        .await
        .map(drop)
}

/// `value` is JSON.
async fn set_gardeners_label(plane: &ControlPlane, value: &str) -> Result<()> {
    let patch = format!(r#"{{"spec":{{"labels":{{"gardener.cloud/role":{value}}}}}}}"#);
    let line = format!("-n late patch etcd t1 --type=merge -p {patch}");
    plane.kubectl(&line).await.map(drop)
}

/// Without its label, an Etcd of Gardener stays with its installation.
async fn lose_class(plane: &ControlPlane, late: &TestNamespace) -> Result<()> {
    set_gardeners_label(plane, r#""controlplane""#).await?;
    let is_retained = |etcd: &Etcd| etcd.status.iter().any(|status| status.retained.is_some());
    late.wait_until("t1", "have its class retained", is_retained)
        .await?;
    plane.kubectl(&format!("-n late label etcd t1 {CLASS}-")).await?;
    let has_class = |etcd: &Etcd| etcd.labels().get(CLASS).is_some_and(|class| class == "canary");
    late.wait_until("t1", "get its label back", has_class).await?;
    let written = written_by(plane, "first")?;
    ensure!(
        !written.iter().any(|name| name.starts_with("late/")),
        "{written:?}"
    );
    Ok(())
}

/// Waits until the Etcd has a status, and its stewards trust the CA of the installation.
async fn wait_until_managed(ns: &TestNamespace, name: &str, installation: &str) -> Result<()> {
    let is_reported = |etcd: &Etcd| observed(etcd) && etcd.condition("Ready").is_some();
    ns.wait_until(name, "have a status", is_reported).await?;
    let trusted = |secret: &Secret| secret.data.as_ref().and_then(|data| data.get("ca.crt").cloned());
    let secrets = Api::<Secret>::namespaced(ns.client.clone(), installation);
    let ca = trusted(&secrets.get(names::DRUID_CA_SECRET).await?);
    let has_ca = |secret: &Secret| trusted(secret) == ca;
    ns.wait_until(&names::steward_tls_secret(name), "have the CA", has_ca)
        .await
        .map(drop)
}

/// `namespace/name` of all that the controllers of an installation have tried to write.
fn written_by(plane: &ControlPlane, installation: &str) -> Result<Vec<String>> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let accounts = format!("system:serviceaccount:{installation}:");
    Ok(std::fs::read_to_string(plane.api.audit_log())?
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
        .filter(|request| text(&request["impersonatedUser"]["username"]).starts_with(&accounts))
        .filter(|request| !matches!(request["verb"].as_str(), Some("get" | "list" | "watch")))
        .map(|request| {
            ["namespace", "name"]
                .map(|key| text(&request["objectRef"][key]))
                .join("/")
        })
        .collect())
}

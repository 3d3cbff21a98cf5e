//! What the restricted profile adds for the network, and its limits on inputs.

use anyhow::{Context as _, Result, ensure};
use api::v1alpha1::{Etcd, EtcdOpsTask};
use e2e::{
    TestNamespace,
    installation::ControlPlane,
    namespace::etcd,
    tasks::{snapshot, task},
};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::api::{Patch, PatchParams, PostParams};
use serde_json::{Value, json};
use testkit::eventually::eventually;

#[tokio::test]
#[ignore = "needs kube-apiserver and helm"]
async fn new_etcds_are_limited_and_isolated_and_stored_ones_stay_editable() -> Result<()> {
    let plane = ControlPlane::start().await?;
    let ns = TestNamespace::create(&plane.api.client().await?, "team").await?;
    let long = "x".repeat(70_000);
    let mut stored = etcd("stored", 0, &json!({"etcdSnapshotTimeout": "200h"}));
    stored["spec"]["annotations"] = json!({"a": long});
    ns.apply::<Etcd>(&stored).await?;
    plane.install("druid-system", "profile=restricted").await?;

    let mut manifest = etcd("t1", 1, &json!({}));
    manifest["spec"]["etcd"] = json!({"clientUrlTls": {"managed": {}}, "peerUrlTls": {"managed": {}}});
    ns.apply::<Etcd>(&manifest).await?;
    for (spec, reason) in [
        (json!({"annotations": {"a": long}}), "spec to 64 KiB"),
        (
            json!({"selector": {"matchLabels": {"a": long}}}),
            "spec to 64 KiB",
        ),
        (
            json!({"schedulingConstraints": {"tolerations": [{"key": long}]}}),
            "spec to 64 KiB",
        ),
        (json!({"backup": {"etcdSnapshotTimeout": "200h"}}), "to 168h"),
        (json!({"etcd": {"snapshotCount": 10_000_001}}), "snapshotCount to"),
        (json!({"etcd": {"peerUrlTls": null}}), "requires TLS"),
    ] {
        eventually(async || refused(edit(&ns, "t1", &spec).await, reason)).await?;
    }
    for name in ["t1", "stored"] {
        edit(&ns, name, &json!({"labels": {"team": "a"}})).await?;
    }
    let mut endless = task("endless", &snapshot("full"));
    endless["spec"]["timeoutSeconds"] = json!(i32::MAX);
    refused(ns.apply::<EtcdOpsTask>(&endless).await, "timeoutSeconds to")?;
    eventually(async || no_new_etcd_is_plain(&plane, &ns).await).await?;

    plane
        .kubectl("-n druid-system get networkpolicy etcd-controller custodian")
        .await?;
    let _controllers = plane.start_controllers("druid-system").await?;
    let policy = ns
        .wait_until("t1-members", "be created", |_: &NetworkPolicy| true)
        .await?;
    let spec = json!(policy.spec);
    let namespace = |name: &str| json!({"matchLabels": {"kubernetes.io/metadata.name": name}});
    for (rule, port, peer, wanted) in [
        (0, 2380, "/from", json!([{"podSelector": spec["podSelector"]}])),
        (1, 2379, "/from/1", json!({"podSelector": {}})),
        (2, 8080, "/from/0/namespaceSelector", namespace("druid-system")),
        (3, 2381, "/from/0/namespaceSelector", namespace("monitoring")),
    ] {
        let rule = &spec["ingress"][rule];
        ensure!(
            rule["ports"][0]["port"] == port && rule.pointer(peer) == Some(&wanted),
            "{rule}"
        );
    }
    Ok(())
}

async fn no_new_etcd_is_plain(plane: &ControlPlane, ns: &TestNamespace) -> Result<()> {
    let params = PostParams {
        dry_run: true,
        ..PostParams::default()
    };
    let plain = serde_json::from_value(etcd("plain", 1, &json!({})))?;
    let created = ns.api::<Etcd>().create(&params, &plain).await;
    if plane.kubectl("get mutatingadmissionpolicies").await.is_err() {
        return refused(created.map_err(Into::into), "requires TLS");
    }
    let config = created?.spec.etcd;
    ensure!(config.client_url_tls.is_some() && config.peer_url_tls.is_some());
    Ok(())
}

async fn edit(ns: &TestNamespace, name: &str, spec: &Value) -> Result<Etcd> {
    let patch = Patch::Merge(json!({"spec": spec}));
    Ok(ns
        .api()
        .patch(name, &PatchParams::default().dry_run(), &patch)
        .await?)
}

fn refused<T>(result: Result<T>, reason: &str) -> Result<()> {
    let error = result
        .err()
        .with_context(|| format!("accepted despite {reason:?}"))?;
    ensure!(format!("{error:#}").contains(reason), "{error:#}");
    Ok(())
}

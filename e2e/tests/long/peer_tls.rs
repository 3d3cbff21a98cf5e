//! TLS between the peers of a running cluster is switched on and off.

use anyhow::{Context as _, ensure};
use api::{labels::annotation::PEER_TLS_ENABLED, v1alpha1::Etcd};
use e2e::{
    TestNamespace,
    namespace::{etcd, has, is_processing, observed},
    quiet::run_quietly,
    tls::tls,
};
use k8s_openapi::api::coordination::v1::Lease;
use kube::ResourceExt;
use serde_json::{Value, json};

/// Waits until all members have followed the spec, and checks how they serve their peers.
async fn wait_until_switched(ns: &TestNamespace, size: usize, on: bool) -> anyhow::Result<()> {
    ns.wait_until("t1", "be switched", |etcd: &Etcd| {
        let reported = etcd
            .status
            .as_ref()
            .and_then(|status| status.peer_url_tls_enabled);
        observed(etcd)
            && has(etcd, "AllMembersUpdated")
            && has(etcd, "AllMembersReady")
            && reported == Some(on)
    })
    .await?;
    for member in ns.members("t1").await? {
        ns.wait_until(&member.name_any(), "say the same", |lease: &Lease| {
            lease.annotations().get(PEER_TLS_ENABLED) == Some(&on.to_string())
        })
        .await?;
        let status = member.status.clone().context("a status")?;
        ensure!(
            status.peer_tls_enabled == Some(on),
            "{}: {status:?}",
            member.name_any()
        );
    }
    let listed = ns.etcdctl("t1-0", &["member", "list"]).await?;
    let scheme = if on { "https://" } else { "http://" };
    let urls = listed.lines().filter_map(|line| line.split(", ").nth(3));
    ensure!(urls.clone().all(|url| url.starts_with(scheme)), "{listed}");
    ns.check_cluster("t1", size).await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn peer_tls_is_switched_under_load() -> anyhow::Result<()> {
    run_quietly("peer-tls", |ns| async move {
        ns.certificates("peer", "t1").await?;
        let plain = etcd("t1", 3, &json!({}));
        ns.start_etcd(&plain).await?;
        let pods = ns.pod_uids("t1").await?;
        let writer = ns.start_writer("t1").await?;
        let mut encrypted = plain.clone();
        encrypted["spec"]["etcd"] = json!({"peerUrlTls": tls("peer")});

        ns.apply::<Etcd>(&encrypted).await?;
        let switching = ns
            .wait_until("t1", "begin to switch", |etcd| is_processing(etcd, "TLS"))
            .await?;
        let conditions = switching.status.context("a status")?.conditions;
        ensure!(
            conditions.iter().any(|found| found.reason == "PeerTLSSwitching"),
            "{conditions:?}"
        );
        ns.apply::<Etcd>(&plain).await?;
        wait_until_switched(&ns, 3, false).await.context("take it back")?;
        ns.apply::<Etcd>(&encrypted).await?;
        wait_until_switched(&ns, 3, true).await.context("enable TLS")?;
        ensure!(
            has(&ns.api().get("t1").await?, "TLSReady"),
            "the certificates fit"
        );
        ns.apply::<Etcd>(&plain).await?;
        wait_until_switched(&ns, 3, false).await.context("disable TLS")?;
        ensure!(
            !has(&ns.api().get("t1").await?, "TLSReady"),
            "it has no certificates"
        );
        ensure!(ns.pod_uids("t1").await? == pods, "pods were replaced");
        writer.stop_and_check().await
    })
    .await
}

/// Members join, and pods with the new template start, while the members are being switched.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn size_peer_tls_and_pod_template_change_together() -> anyhow::Result<()> {
    run_quietly("peer-tls-pods", |ns| async move {
        ns.certificates("peer", "t1").await?;
        let mut manifest = etcd("t1", 3, &json!({}));
        ns.start_etcd(&manifest).await?;
        let writer = ns.start_writer("t1").await?;
        manifest["spec"]["etcd"] = json!({"peerUrlTls": tls("peer")});
        manifest["spec"]["annotations"] = Value::from_iter([("a-new", "template")]);
        manifest["spec"]["replicas"] = json!(5);
        ns.apply::<Etcd>(&manifest).await?;
        wait_until_switched(&ns, 5, true).await?;
        let is_new = |pod: &k8s_openapi::api::core::v1::Pod| pod.annotations().contains_key("a-new");
        ensure!(
            ns.pods("t1").await?.iter().all(is_new),
            "a pod has the old template"
        );
        writer.stop_and_check().await
    })
    .await
}

//! Druid's NetworkPolicies admit what docs/usage/network.md lists, and drop the rest.

use anyhow::{Context as _, Result, ensure};
use api::{
    labels::{CLASS, NAME},
    v1alpha1::Etcd,
};
use e2e::{
    TestNamespace,
    installation::with_second_installation,
    namespace::{etcd, run},
    network::Endpoint,
    store::Store,
    tasks::snapshot,
};
use futures::future::try_join_all;
use k8s_openapi::api::core::v1::Pod;
use kube::{
    ResourceExt as _,
    api::{DeleteParams, ListParams},
};
use serde_json::json;

const MEMBER_PORTS: [u16; 6] = [2379, 2380, 2381, 8080, 8081, 9095];

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn the_policies_admit_only_those_who_need_a_port() -> Result<()> {
    run("network-druid", |druid| {
        run("network", |ns| async move {
            let values = format!(
                "scope.class=isolated,scope.namespaces={{{}}},networkPolicy.enabled=true,\
                 networkPolicy.monitoring[0].namespaceSelector.matchLabels.kubernetes\\.io/metadata\\.name={},\
                 networkPolicy.monitoring[0].podSelector.matchLabels.app=prometheus",
                ns.name, druid.name
            );
            with_second_installation(&druid, &values, Box::pin(scenario(&druid, &ns))).await
        })
    })
    .await
}

async fn scenario(druid: &TestNamespace, ns: &TestNamespace) -> Result<()> {
    let mut manifest = etcd("t1", 3, &ns.backup(Store::S3).await?);
    manifest["metadata"]["labels"] = json!({CLASS: "isolated"});
    ns.start_etcd(&manifest).await?;
    ns.run_task("snapshot", &snapshot("full")).await?;
    ns.delete_task("snapshot").await?;

    let (member, peer) = (ns.endpoint("t1-0").await?, ns.endpoint("t1-1").await?);
    let client = ns.idle_pod("client", &json!({})).await?;
    let prometheus = druid
        .idle_pod("prometheus", &json!({"app": "prometheus"}))
        .await?;
    let (caller, custodian) = (
        controller(druid, "etcd-controller").await?,
        controller(druid, "custodian").await?,
    );
    for (from, expected) in [
        (&peer, &[2379, 2380, 8080][..]),
        (&client, &[2379, 8080]),
        (&prometheus, &[2381, 8081]),
        (&caller, &[8080]),
        (&custodian, &[]),
    ] {
        let reached = try_join_all(MEMBER_PORTS.map(|port| from.reaches(&member, port))).await?;
        let ports = MEMBER_PORTS.into_iter().zip(reached);
        let open: Vec<_> = ports
            .filter_map(|(port, is_open)| is_open.then_some(port))
            .collect();
        ensure!(open == expected, "{} reaches {open:?}", from.name);
    }
    ensure!(
        prometheus.reaches(&caller, 8080).await?,
        "a controller can't be scraped"
    );
    ensure!(
        !client.reaches(&caller, 8080).await?,
        "everybody reaches a controller"
    );

    // Nobody would remove its finalizer once the installation is gone.
    ns.api::<Etcd>().delete("t1", &DeleteParams::default()).await?;
    ns.wait_until_deleted::<Etcd>("t1").await
}

async fn controller(druid: &TestNamespace, name: &str) -> Result<Endpoint> {
    let selected = ListParams::default().labels(&format!("{NAME}={name}"));
    let pods = druid.api::<Pod>().list(&selected).await?.items;
    druid.endpoint(&pods.first().context("no pod")?.name_any()).await
}

//! How long planned work takes with a database of `DATABASE_MIB` mebibytes, and what clients notice of it.

use std::time::Instant;

use anyhow::Context as _;
use e2e::{
    TestNamespace,
    client::{client_address, connect_when_served},
    edits::{Edit, TestEtcd},
    namespace::run,
    tasks::snapshot,
};
use etcd_client::{Txn, TxnOp};
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::Service};
use serde_json::{Value, json};
use testkit::{clients::Clients, machine::setting};

const VALUE_BYTES: usize = 8 << 10;

#[tokio::test]
#[ignore = "needs a quiet machine and Druid in the dev cluster"]
async fn planned_work() -> anyhow::Result<()> {
    let mebibytes: usize = setting("DATABASE_MIB", 200)?;
    run("planned", |ns| async move {
        let mut etcd = TestEtcd::new(ns.clone()).await?;
        let volume = Edit::Storage(u32::try_from(1 + mebibytes / 128)?);
        etcd.start(&[Edit::Replicas(3), volume]).await?;
        let url = fill(&ns, "t1", mebibytes).await?;
        println!("| {mebibytes} MiB | seconds | failed writes | handovers | slowest write | errors |");
        println!("|---|---|---|---|---|---|");
        measure("full snapshot", &url, ns.run_task("full", &snapshot("full"))).await?;
        let defragmentation = json!({"onDemandMaintenance": {"etcdDefragmentation": true}});
        measure(
            "defragmentation",
            &url,
            ns.run_task("defragment", &defragmentation),
        )
        .await?;
        measure("rollout", &url, etcd.change(&[Edit::Label(1)])).await?;
        measure("from 3 to 5 members", &url, etcd.change(&[Edit::Replicas(5)])).await?;
        measure("from 5 to 3 members", &url, etcd.change(&[Edit::Replicas(3)])).await?;

        let pod = ns
            .pods("t1")
            .await?
            .pop()
            .and_then(|pod| pod.spec)
            .context("a pod")?;
        let image = pod.containers[0].image.clone().context("an image")?;
        etcd.delete().await?;
        for (name, address) in [("plain", json!("None")), ("plain-client", Value::Null)] {
            ns.apply::<Service>(&service(name, &address)).await?;
        }
        roll_plain(&ns, &image, 0).await?;
        let url = fill(&ns, "plain", mebibytes).await?;
        measure("rollout of a plain StatefulSet", &url, roll_plain(&ns, &image, 1)).await
    })
    .await
}

/// Fills a cluster with random values, and returns the URL of its client Service.
pub(super) async fn fill(ns: &TestNamespace, cluster: &str, mebibytes: usize) -> anyhow::Result<String> {
    let url = format!("http://{}:2379", client_address(ns, cluster).await?);
    let mut client = connect_when_served(std::slice::from_ref(&url), None).await?;
    for mebibyte in 0..mebibytes {
        let puts = (0..(1 << 20) / VALUE_BYTES).map(|number| {
            let mut value = vec![0_u8; VALUE_BYTES];
            rand::fill(&mut value[..]);
            TxnOp::put(format!("/data/{mebibyte}/{number}"), value, None)
        });
        client.txn(Txn::new().and_then(puts.collect::<Vec<_>>())).await?;
    }
    Ok(url)
}

/// Does the work under the clients, and prints its row.
async fn measure<T>(
    name: &str,
    url: &str,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<()> {
    let term = async || {
        anyhow::Ok(
            connect_when_served(&[url.to_owned()], None)
                .await?
                .status()
                .await?
                .raft_term(),
        )
    };
    let (clients, before) = (Clients::start(url, &["-pause=40ms"]).await?, term().await?);
    let start = Instant::now();
    Box::pin(work).await.context(name.to_owned())?;
    let (seconds, seen) = (start.elapsed().as_secs(), clients.stop().await?);
    let (failed, handovers) = (seen.failed(), term().await? - before);
    println!(
        "| {name} | {seconds} | {failed} of {} | {handovers} | {} ms | {:?} |",
        seen.written + failed,
        seen.slowest_millis,
        seen.failures
    );
    Ok(())
}

fn service(name: &str, cluster_ip: &Value) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {
            "clusterIP": cluster_ip, "publishNotReadyAddresses": !cluster_ip.is_null(),
            "selector": {"app": "plain"}, "ports": [{"port": 2379}],
        },
    })
}

/// Gives three members without an operator the pod template of a round, and waits until all are ready with it.
async fn roll_plain(ns: &TestNamespace, image: &str, round: u32) -> anyhow::Result<()> {
    let peers = [0, 1, 2].map(|ordinal| format!("plain-{ordinal}=http://plain-{ordinal}.plain:2380"));
    let container = json!({
        "name": "etcd", "image": image,
        "command": [
            "etcd", "--name=$(POD)", "--data-dir=/data/etcd", "--quota-backend-bytes=8589934592",
            "--listen-client-urls=http://0.0.0.0:2379", "--advertise-client-urls=http://$(POD).plain:2379",
            "--listen-peer-urls=http://0.0.0.0:2380", "--initial-advertise-peer-urls=http://$(POD).plain:2380",
            format!("--initial-cluster={}", peers.join(",")),
        ],
        "env": [{"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
        "readinessProbe": {"httpGet": {"path": "/readyz", "port": 2379}, "periodSeconds": 2},
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
    });
    let user = json!({"runAsNonRoot": true, "runAsUser": 65532, "fsGroup": 65532, "seccompProfile": {"type": "RuntimeDefault"}});
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "25Gi"}}});
    let set = json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "plain"},
        "spec": {
            "replicas": 3, "serviceName": "plain", "podManagementPolicy": "Parallel",
            "selector": {"matchLabels": {"app": "plain"}},
            "template": {
                "metadata": {"labels": {"app": "plain", "round": round.to_string()}},
                "spec": {"containers": [container], "securityContext": user, "enableServiceLinks": false},
            },
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
        },
    });
    ns.apply::<StatefulSet>(&set).await?;
    let is_rolled_out = |set: &StatefulSet| {
        set.status.as_ref().is_some_and(|status| {
            status.observed_generation == set.metadata.generation
                && (status.updated_replicas, status.ready_replicas) == (Some(3), Some(3))
        })
    };
    ns.wait_until("plain", "be rolled out", is_rolled_out)
        .await
        .map(drop)
}

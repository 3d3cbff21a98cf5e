//! Clusters of the real etcd-druid move to Druid and back. See docs/testing.md for the variables that name its program and
//! its images.

use std::{
    env,
    fs::{self, File},
    path::Path,
};

use anyhow::{Context as _, Result, ensure};
use api::{
    labels::annotation::OPERATION,
    takeover::taken_over,
    v1alpha1::{Condition, Etcd},
};
use e2e::{
    TestNamespace,
    controllers::{CONTROLLERS, scale_installed},
    namespace::{has, run},
    takeover::MovingEtcd,
};
use futures::future::try_join_all;
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{Namespace, PersistentVolumeClaim, Pod, Secret},
};
use kube::{
    Api, Client, ResourceExt as _,
    api::{DeleteParams, ListParams},
};
use serde_json::json;
use testkit::machine::free_port;
use tokio::process::{Child, Command};

fn variable(name: &str) -> Result<String> {
    env::var(name).with_context(|| format!("set {name}"))
}

fn start_etcd_druid(folder: &Path) -> Result<Child> {
    let mut images = Vec::new();
    for (name, source) in [
        ("etcd-wrapper", "ETCD_WRAPPER_IMAGE"),
        ("etcd-backup-restore", "ETCDBRCTL_IMAGE"),
    ] {
        let image = variable(source)?;
        let (repository, tag) = image.rsplit_once(':').context("an image needs a tag")?;
        images.extend(
            [name.to_owned(), format!("{name}-next")]
                .map(|name| json!({"name": name, "repository": repository, "tag": tag})),
        );
    }
    let (vector, log) = (
        folder.join("images.yaml"),
        File::options()
            .create(true)
            .append(true)
            .open(folder.join("log"))?,
    );
    fs::write(&vector, json!({"images": images}).to_string())?;
    Ok(Command::new(variable("ETCD_DRUID")?)
        .args([
            "--enable-leader-election=false",
            "--enable-etcd-spec-auto-reconcile=true",
            "--metrics-bind-address=127.0.0.1",
        ])
        .arg(format!("--metrics-port={}", free_port()?))
        .env("IMAGEVECTOR_OVERWRITE", vector)
        .stderr(log.try_clone()?)
        .stdout(log)
        .kill_on_drop(true)
        .spawn()?)
}

/// Runs etcd-druid in place of Druid during `work`.
async fn under_etcd_druid<T>(
    client: &Client,
    folder: &Path,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    scale_installed(client, &CONTROLLERS, 0).await?;
    let result = async {
        let _process = start_etcd_druid(folder)?;
        work.await
    };
    let result = result
        .await
        .with_context(|| format!("etcd-druid's log is in {}", folder.display()));
    scale_installed(client, &CONTROLLERS, 1).await?;
    result
}

async fn wait_until_reconciled(ns: &TestNamespace) -> Result<()> {
    let is_reconciled = |etcd: &Etcd| {
        !etcd.annotations().contains_key(OPERATION)
            && etcd
                .status
                .as_ref()
                .is_some_and(|status| status.ready == Some(true))
            && ["AllMembersReady", "BackupReady"]
                .iter()
                .all(|type_| etcd.condition(type_).is_some_and(Condition::is_true))
    };
    ns.wait_until("t1", "be reconciled by etcd-druid", is_reconciled)
        .await
        .map(drop)
}

async fn create(etcd: &MovingEtcd) -> Result<()> {
    etcd.ns.apply::<Etcd>(&etcd.manifest).await?;
    wait_until_reconciled(&etcd.ns).await?;
    etcd.check_backups("/created").await
}

async fn there_and_back(etcd: &MovingEtcd) -> Result<()> {
    etcd.wait_for(taken_over::POSSIBLE).await?;
    etcd.ns
        .wait_until("t1", "be healthy", |etcd: &Etcd| {
            has(etcd, "AllMembersReady") && has(etcd, "BackupReady")
        })
        .await?;
    Box::pin(etcd.take_over()).await?;
    Box::pin(etcd.hand_back()).await
}

/// etcd-druid finds no pod to replace, and its sidecar continues and restores Druid's backups.
async fn resume(etcd: &MovingEtcd) -> Result<()> {
    let ns = &etcd.ns;
    let pods = ns.pod_uids("t1").await?;
    etcd.follow("Start etcd-druid again").await?;
    wait_until_reconciled(ns).await?;
    etcd.check_backups("/back").await?;
    let status = ns
        .api::<StatefulSet>()
        .get("t1")
        .await?
        .status
        .context("a status")?;
    ensure!(
        status.updated_replicas == Some(status.replicas) && ns.pod_uids("t1").await? == pods,
        "etcd-druid replaces pods"
    );
    if let [only] = &pods[..] {
        ns.api::<PersistentVolumeClaim>()
            .delete("t1-t1-0", &DeleteParams::default())
            .await?;
        ns.api::<Pod>().delete("t1-0", &DeleteParams::default()).await?;
        ns.wait_until_replaced("t1-0", only.clone()).await?;
    }
    for key in ["/created", "/before", "/after", "/back"] {
        ensure!(
            etcd.client().await?.get(key, None).await?.count() == 1,
            "{key} is gone"
        );
    }
    ns.api::<Etcd>().delete("t1", &DeleteParams::default()).await?;
    // etcd-druid releases the Secrets, which would hold the namespace.
    let namespaces = Api::<Namespace>::all(ns.client.clone());
    namespaces.delete(&ns.name, &DeleteParams::default()).await?;
    ns.wait_until_deleted::<Secret>("backup").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Druid in the dev cluster, no other Etcd there, and etcd-druid"]
async fn clusters_of_the_real_etcd_druid_move_there_and_back() -> Result<()> {
    if env::var_os("ETCD_DRUID").is_none() {
        eprintln!("skipped: ETCD_DRUID isn't set");
        return Ok(());
    }
    run("etcd-druid", |TestNamespace { client, name }| async move {
        let others = Api::<Etcd>::all(client.clone())
            .list(&ListParams::default())
            .await?;
        ensure!(
            others.items.is_empty(),
            "etcd-druid would rewrite the other Etcds of this cluster"
        );
        let mut clusters = Vec::new();
        for (replicas, has_tls) in [(1, false), (1, true), (3, false), (3, true)] {
            let name = format!("{name}-{replicas}{}", if has_tls { "-tls" } else { "" });
            clusters
                .push(MovingEtcd::new(TestNamespace::create(&client, name).await?, replicas, has_tls).await?);
        }
        let folder = tempfile::Builder::new().prefix("etcd-druid-").tempdir()?.keep();
        under_etcd_druid(&client, &folder, try_join_all(clusters.iter().map(create))).await?;
        try_join_all(clusters.iter().map(there_and_back)).await?;
        under_etcd_druid(&client, &folder, try_join_all(clusters.iter().map(resume))).await?;
        Ok(fs::remove_dir_all(folder)?)
    })
    .await
}

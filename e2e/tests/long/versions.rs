//! The members change to other minor versions of etcd while a client writes.

use anyhow::{Context as _, ensure};
use api::v1alpha1::Etcd;
use e2e::{
    TestNamespace,
    namespace::{etcd, has, observed, run},
    store::Store,
};
use jiff::Timestamp;
use kube::ResourceExt;
use serde_json::{Value, json};
use snapstore::SnapshotKind;

fn runs(etcd: &Etcd, version: &str) -> bool {
    let status = etcd.status.as_ref();
    status.is_some_and(|status| {
        let running = status.version.as_deref().unwrap_or_default();
        running.starts_with(version) && status.target_version.is_none()
    })
}

async fn want(ns: &TestNamespace, manifest: &mut Value, version: &str) -> anyhow::Result<()> {
    manifest["spec"]["etcd"] = json!({"image": format!("localhost/etcd:{version}")});
    ns.apply::<Etcd>(manifest).await?;
    Ok(())
}

/// A full snapshot is stored before the first pod is replaced. The status has the version that all
/// members run, and the one that they change to.
async fn change(ns: &TestNamespace, manifest: &mut Value, from: &str, to: &str) -> anyhow::Result<()> {
    let begun = Timestamp::from_second(Timestamp::now().as_second())?;
    want(ns, manifest, to).await?;
    let changing = ns
        .wait_until("t1", "have a target", |etcd: &Etcd| {
            let status = etcd.status.as_ref();
            status.is_some_and(|status| status.target_version.is_some())
        })
        .await?;
    let status = changing.status.context("a status")?;
    ensure!(
        status.target_version.as_deref() == Some(to)
            && status
                .version
                .as_ref()
                .is_some_and(|version| version.starts_with(from)),
        "{:?}, {:?}",
        status.version,
        status.target_version
    );
    ns.wait_until("t1", &format!("run etcd {to}"), |etcd: &Etcd| {
        runs(etcd, to) && has(etcd, "AllMembersUpdated") && has(etcd, "AllMembersReady") && observed(etcd)
    })
    .await?;
    ns.check_cluster("t1", 3).await?;

    let pods = ns.pods("t1").await?;
    let first = pods.iter().filter_map(ResourceExt::creation_timestamp).min();
    let first = first.context("a pod")?.0;
    ensure!(first >= begun, "a pod wasn't replaced");
    let snapshots = ns.list_store(Store::S3).await?.snapshots;
    let is_before = |created: Timestamp| created >= begun && created <= first;
    ensure!(
        snapshots
            .iter()
            .any(|snapshot| snapshot.name.kind == SnapshotKind::Full && is_before(snapshot.name.created_on)),
        "no full snapshot between {begun} and {first}: {snapshots:?}"
    );
    Ok(())
}

/// The members go back by one minor version at a time. Another one is refused before a pod is replaced.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn etcd_changes_its_version_under_load() -> anyhow::Result<()> {
    run("versions", |ns| async move {
        let mut manifest = etcd("t1", 3, &ns.backup(Store::S3).await?);
        want(&ns, &mut manifest, "3.5").await?;
        ns.wait_until_ready("t1").await?;
        ns.put_keys("t1-0", "/kept/", 5).await?;
        ns.wait_until("t1", "run etcd 3.5", |etcd: &Etcd| runs(etcd, "3.5"))
            .await?;
        let writer = ns.start_writer("t1").await?;
        change(&ns, &mut manifest, "3.5", "3.6").await?;
        change(&ns, &mut manifest, "3.6", "3.7").await?;
        ns.check_quiet().await?;

        let before: Vec<_> = ns.pods("t1").await?.iter().map(ResourceExt::uid).collect();
        want(&ns, &mut manifest, "3.5").await?;
        ns.wait_for_error("t1", "one minor version at a time").await?;
        let after: Vec<_> = ns.pods("t1").await?.iter().map(ResourceExt::uid).collect();
        ensure!(before == after, "a pod was replaced");

        change(&ns, &mut manifest, "3.7", "3.6").await?;
        writer.stop_and_check().await?;
        ensure!(ns.count_keys("t1-2", "/kept/").await? == 5, "keys are missing");
        Ok(())
    })
    .await
}

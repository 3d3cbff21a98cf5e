//! The happy paths of the tasks, and their metrics. The one of a recovery is in `recovery`.

use anyhow::{Context as _, ensure};
use api::{
    quantity,
    v1alpha1::{Etcd, EtcdOpsTask, TaskState},
};
use e2e::{
    TestNamespace,
    audit::NAMESPACE,
    namespace::{etcd, has, run},
    quiet::run_quietly,
    store::Store,
    tasks::{snapshot, task},
};
use etcd_client::DeleteOptions;
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, ResourceExt as _, api::ListParams};
use serde_json::json;

/// Takes a full and a delta snapshot on demand. Without a store the task is rejected. The metrics count all three.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn snapshots_on_demand() -> anyhow::Result<()> {
    run("snapshots", |ns| async move {
        let mut backup = ns.backup(Store::S3).await?;
        backup["deltaSnapshotPeriod"] = json!("0s");
        ns.apply::<Etcd>(&etcd("t1", 1, &backup)).await?;
        ns.apply::<Etcd>(&etcd("t2", 1, &json!({}))).await?;
        ns.wait_until_ready("t1").await?;
        // The first full snapshot must not have the keys.
        ns.wait_until("t1", "have its backups ready", |etcd: &Etcd| {
            has(etcd, "BackupReady")
        })
        .await?;
        ns.put_keys("t1-0", "/tasks/", 3).await?;
        let mut bytes = 0;
        for kind in ["delta", "full"] {
            ns.wait_until_ready("t1").await?;
            let result = ns.run_task(kind, &snapshot(kind)).await?.on_demand_snapshot;
            bytes += quantity::bytes(
                &result
                    .and_then(|result| result.snapshot?.size)
                    .context("a size")?,
            )?;
            ns.wait_for_events("TaskSucceeded", kind, 1).await?;
            // The next full snapshot replaces the delta snapshot.
            if kind == "delta" {
                let stored = ns.list_store(Store::S3).await?.snapshots;
                let mut names = stored.iter().map(|snapshot| snapshot.name.to_string());
                ensure!(
                    names.any(|name| name.starts_with("Incr-")),
                    "no delta: {stored:?}"
                );
            }
        }

        ns.wait_until_ready("t2").await?;
        let mut of_t2 = task("no-store", &snapshot("full"));
        of_t2["spec"]["etcdName"] = json!("t2");
        ns.apply::<EtcdOpsTask>(&of_t2).await?;
        ns.wait_for_task("no-store", TaskState::Rejected, "BackupNotEnabled")
            .await?;
        // The controller counts a task before it publishes the Event.
        ns.wait_for_events("TaskRejected", "no-store", 1).await?;
        check_metrics(&ns, bytes).await
    })
    .await
}

/// Checks the metrics of two snapshots of `t1` with `bytes` in all, and of a rejected one of `t2`.
async fn check_metrics(ns: &TestNamespace, bytes: u64) -> anyhow::Result<()> {
    let pods = Api::<Pod>::namespaced(ns.client.clone(), NAMESPACE);
    let running = ListParams::default()
        .labels("app.kubernetes.io/name=opstask-controller")
        .fields("status.phase=Running");
    let mut text = String::new();
    for pod in pods.list(&running).await? {
        let path = format!(
            "/api/v1/namespaces/{NAMESPACE}/pods/{}:8080/proxy/metrics",
            pod.name_any()
        );
        text += &ns
            .client
            .request_text(http::Request::get(path).body(Vec::new())?)
            .await?;
    }
    let own: Vec<_> = text.lines().filter(|line| line.contains(&ns.name)).collect();
    let succeeded = ("succeeded", "t1", "");
    let rejected = ("rejected", "t2", "ERR_BACKUP_NOT_ENABLED");
    for (name, (state, etcd, code), expected) in [
        ("tasks_total", succeeded, Some(2)),
        ("task_duration_seconds_count", succeeded, Some(2)),
        ("task_result_bytes_total", succeeded, Some(bytes)),
        ("tasks_total", rejected, Some(1)),
        ("task_duration_seconds_count", rejected, Some(1)),
    ] {
        let labels = format!(r#"type="OnDemandSnapshot",state="{state}",etcd="{etcd}""#);
        let series = format!(
            r#"etcddruid_operator_{name}{{{labels},etcd_namespace="{}",error_code="{code}"}} "#,
            ns.name
        );
        let value = own.iter().find_map(|line| line.strip_prefix(&series));
        ensure!(
            value.map(str::parse::<u64>).transpose()? == expected,
            "{series}should be {expected:?}: {own:#?}"
        );
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn maintenance_reclaims_space() -> anyhow::Result<()> {
    run_quietly("reclaim", |ns| async move {
        ns.start_etcd(&etcd("t1", 1, &json!({}))).await?;
        ns.fill("/large/", 400, 10_000).await?;
        ns.etcd_client()
            .await?
            .delete("/large/", Some(DeleteOptions::new().with_prefix()))
            .await?;
        ns.fill("/kept/", 200, 10).await?;
        let config = json!({"etcdCompaction": true, "etcdDefragmentation": true, "force": true});
        let result = ns
            .run_task("all", &json!({"onDemandMaintenance": config}))
            .await?;
        let result = result.on_demand_maintenance.context("a result")?;
        ensure!(
            quantity::bytes(result.reclaimed.as_ref().context("a size")?)? > 3_500_000,
            "{result:?}"
        );
        ensure!(ns.count_keys("t1-0", "/kept/").await? == 200, "keys are missing");
        Ok(())
    })
    .await
}

/// Starts `t1`, and stores a full snapshot and a delta with 300 keys. Returns the spec of the store.
async fn make_chain(ns: &TestNamespace) -> anyhow::Result<serde_json::Value> {
    let store = ns.store(Store::S3, "backup").await?;
    ns.start_with_store(1, &store).await?;
    ns.fill("/kept/", 300, 100).await?;
    ns.run_task("delta", &snapshot("delta")).await?;
    Ok(store)
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn snapshots_are_compacted_on_demand() -> anyhow::Result<()> {
    run_quietly("compact", |ns| async move {
        make_chain(&ns).await?;
        let keys = ns.restored_keys(Store::S3, None).await?;
        let result = ns
            .run_task("compact", &json!({"onDemandSnapshotCompaction": {}}))
            .await?;
        let result = result.on_demand_snapshot_compaction.context("a result")?;
        ensure!(result.replaced == 2, "{result:?}");
        let full = result.snapshot.context("a snapshot")?.name;
        ensure!(
            keys.len() == 300 && keys == ns.restored_keys(Store::S3, Some(&full)).await?,
            "{full} has other keys"
        );
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn backups_are_copied_to_another_account() -> anyhow::Result<()> {
    run_quietly("copy", |ns| async move {
        let (source, target) = (make_chain(&ns).await?, ns.store(Store::OtherS3, "other").await?);
        let config = json!({"etcdCopyBackups": {"sourceStore": source, "targetStore": target}});
        let result = ns
            .run_task("copy", &config)
            .await?
            .etcd_copy_backups
            .context("a result")?;
        ensure!((result.copied, result.skipped) == (2, 0), "{result:?}");
        let keys = ns.restored_keys(Store::OtherS3, None).await?;
        ensure!(
            keys.len() == 300 && keys == ns.restored_keys(Store::S3, None).await?,
            "the copy has other keys"
        );
        Ok(())
    })
    .await
}

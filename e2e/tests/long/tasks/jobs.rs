//! Where Jobs run, and how they end.

use anyhow::{Context as _, ensure};
use api::{
    labels,
    v1alpha1::{Etcd, EtcdOpsTask, TaskState},
};
use e2e::{
    TestNamespace,
    namespace::{etcd, has, run},
    store::Store,
    tasks::task,
};
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::ResourceExt as _;
use operator::job::{is_running, pods_of};
use serde_json::json;

/// Waits until a Job has ended, and returns its only pod.
async fn only_pod(ns: &TestNamespace, job: &str) -> anyhow::Result<Pod> {
    let job = ns.wait_until(job, "end", |job: &Job| !is_running(job)).await?;
    let mut pods = pods_of(&ns.client, &job).await?;
    ensure!(pods.len() == 1, "{} has {} pods", job.name_any(), pods.len());
    Ok(pods.remove(0))
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn jobs_run_at_a_local_store_in_spite_of_anti_affinity_and_hibernation() -> anyhow::Result<()> {
    run("placement", |ns| async move {
        let mut manifest = etcd("t1", 1, &ns.backup(Store::Local).await?);
        let terms = ["app", labels::PART_OF]
            .map(|key| json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {key: "t1"}}}));
        manifest["spec"]["schedulingConstraints"]["affinity"]["podAntiAffinity"] =
            json!({"requiredDuringSchedulingIgnoredDuringExecution": terms});
        ns.start_etcd(&manifest).await?;
        ns.wait_until("t1", "have backups", |etcd: &Etcd| has(etcd, "BackupReady")).await?;
        let node = ns.api::<Pod>().get("t1-0").await?.spec.and_then(|spec| spec.node_name).context("a node")?;
        let compaction = json!({"onDemandSnapshotCompaction": {}});
        ns.run_task("awake", &compaction).await?;

        manifest["spec"]["replicas"] = json!(0);
        ns.apply::<Etcd>(&manifest).await?;
        ns.wait_until_deleted::<Pod>("t1-0").await?;
        ns.run_task("asleep", &compaction).await?;
        let stores = json!({"sourceStore": manifest["spec"]["backup"]["store"], "targetStore": ns.store(Store::S3, "s3").await?});
        ns.run_task("copy", &json!({"etcdCopyBackups": stores})).await?;
        for job in ["awake-worker", "asleep-worker", "copy-worker"] {
            let spec = json!(only_pod(&ns, job).await?.spec);
            ensure!(spec["nodeName"] == node && spec["affinity"].to_string().contains(&node), "{job}: {spec}");
        }
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_task_that_fails_or_times_out_ends_its_job_and_keeps_the_log() -> anyhow::Result<()> {
    run("logs", |ns| async move {
        let source = ns.store(Store::S3, "s3").await?;
        for (name, waits, reason) in [("empty", false, "NothingToCopy"), ("late", true, "DeadlineExceeded")] {
            let mut copy = json!({"sourceStore": source, "targetStore": source, "waitForFinalSnapshot": {"enabled": waits}});
            copy["targetStore"]["prefix"] = json!(format!("{}-{name}", ns.name));
            let mut manifest = task(name, &json!({"etcdCopyBackups": copy}));
            manifest["spec"]["timeoutSeconds"] = json!(if waits { 45 } else { 600 });
            ns.apply::<EtcdOpsTask>(&manifest).await?;
            ns.wait_for_task(name, TaskState::Failed, reason).await?;
            let pod = only_pod(&ns, &format!("{name}-worker")).await?;
            ensure!(!ns.log(&pod.name_any(), "copy").await?.is_empty(), "{name} has no log");
        }
        Ok(())
    })
    .await
}

//! Snapshots and their compaction while the store is down or hangs, and their steward or Job is killed.

use anyhow::{Context as _, ensure};
use api::v1alpha1::{
    EtcdOpsTask,
    TaskState::{Failed, InProgress, Pending},
};
use e2e::{
    TestNamespace,
    namespace::run,
    store::Store,
    tasks::{snapshot, task},
};
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::{ResourceExt as _, api::ListParams};
use serde_json::json;

use crate::gate::{Gate, State};

/// Waits until a pod of a Job runs, and returns its name.
pub(crate) async fn running_pod(ns: &TestNamespace, job: &str) -> anyhow::Result<String> {
    ns.wait_until(job, "run", |job: &Job| operator::job::is_ready(job))
        .await?;
    let running = ListParams::default()
        .labels(&format!("job-name={job}"))
        .fields("status.phase=Running");
    Ok(ns
        .api::<Pod>()
        .list(&running)
        .await?
        .items
        .first()
        .context("no pod runs")?
        .name_any())
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster: just e2e"]
async fn e2e_snapshots_outlast_their_store_and_their_steward() -> anyhow::Result<()> {
    disturb_snapshots(Store::S3).await
}

pub(crate) async fn disturb_snapshots(store: Store) -> anyhow::Result<()> {
    run("snapshot-faults", |ns| async move {
        let gate = Gate::open(&ns, store).await?;
        ns.start_with_store(1, &gate.store).await?;
        ns.fill("/a/", 10, 10).await?;
        gate.set(State::Down);
        ns.run_task(
            "needs-no-store",
            &json!({"onDemandMaintenance": {"etcdDefragmentation": true, "force": true}}),
        )
        .await?;
        let mut impatient = task("impatient", &snapshot("full"));
        impatient["spec"]["timeoutSeconds"] = json!(2);
        ns.apply::<EtcdOpsTask>(&impatient).await?;
        ns.wait_for_task("impatient", Failed, "DeadlineExceeded").await?;

        ns.start_task("deleted", &snapshot("full")).await?;
        ns.wait_for_task("deleted", InProgress, "operationID").await?;
        ns.start_task("patient", &snapshot("full")).await?;
        ns.wait_for_task("patient", Pending, "waits for task deleted")
            .await?;
        ns.delete_task("deleted").await?;
        ns.wait_for_events("TaskCancelled", "t1", 1).await?;

        ns.wait_for_task("patient", InProgress, "Unreachable").await?;
        ns.signal("t1-0", "etcd-steward", "KILL").await?;
        gate.set(State::Open);
        ns.task_result("patient").await?;
        ensure!(
            ns.restored_keys(store, None).await?.len() == 10,
            "keys are missing"
        );
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster: just e2e"]
async fn e2e_snapshot_compactions_outlast_their_store_and_their_pod() -> anyhow::Result<()> {
    disturb_compactions(Store::S3).await
}

pub(crate) async fn disturb_compactions(store: Store) -> anyhow::Result<()> {
    run("job-faults", |ns| async move {
        let (gate, compaction) = (
            Gate::open(&ns, store).await?,
            json!({"onDemandSnapshotCompaction": {}}),
        );
        ns.start_with_store(1, &gate.store).await?;
        gate.set(State::HangsAfter(0));
        ns.start_task("deleted", &compaction).await?;
        let pod = running_pod(&ns, "deleted-worker").await?;
        ns.delete_task("deleted").await?;
        ns.wait_until_deleted::<Pod>(&pod).await?;

        ns.start_task("patient", &compaction).await?;
        ns.signal(&running_pod(&ns, "patient-worker").await?, "compact", "KILL")
            .await?;
        gate.set(State::Down);
        ns.wait_for_task("patient", InProgress, "Unreachable").await?;
        gate.set(State::Open);
        ns.task_result("patient").await.map(drop)
    })
    .await
}

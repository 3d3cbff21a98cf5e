//! Snapshots and compactions while their store is down or hangs.

use api::v1alpha1::{
    EtcdOpsTask,
    TaskState::{Failed, InProgress, Pending},
};
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;
use testkit::proxy::LinkMode;

use crate::{
    namespace::run,
    store::Store,
    store_gate::Gate,
    tasks::{running_pod, snapshot, task},
};

pub async fn disturb_snapshots(store: Store) -> anyhow::Result<()> {
    run("snapshot-faults", |ns| async move {
        let gate = Gate::open(&ns, store).await?;
        ns.start_with_store(1, &gate.store).await?;
        ns.fill("/a/", 10, 10).await?;
        gate.set(LinkMode::Cut);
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
        ns.wait_for_task("patient", Pending, "waiting for task deleted")
            .await?;
        ns.delete_task("deleted").await?;
        ns.wait_for_events("TaskCancelled", "t1", 1).await?;

        ns.wait_for_task("patient", InProgress, "Unreachable").await?;
        ns.signal("t1-0", "etcd-steward", "KILL").await?;
        gate.set(LinkMode::Open);
        ns.task_result("patient").await?;
        ns.check_restored_keys(store, "/a/", 10).await
    })
    .await
}

pub async fn disturb_compactions(store: Store) -> anyhow::Result<()> {
    run("job-faults", |ns| async move {
        let (gate, compaction) = (
            Gate::open(&ns, store).await?,
            json!({"onDemandSnapshotCompaction": {}}),
        );
        ns.start_with_store(1, &gate.store).await?;
        gate.set(LinkMode::StallInbound);
        ns.start_task("deleted", &compaction).await?;
        let pod = running_pod(&ns, "deleted-worker").await?;
        ns.delete_task("deleted").await?;
        ns.wait_until_deleted::<Pod>(&pod).await?;

        ns.start_task("patient", &compaction).await?;
        ns.signal(&running_pod(&ns, "patient-worker").await?, "compact", "KILL")
            .await?;
        gate.set(LinkMode::Cut);
        ns.wait_for_task("patient", InProgress, "Unreachable").await?;
        gate.set(LinkMode::Open);
        ns.task_result("patient").await.map(drop)
    })
    .await
}

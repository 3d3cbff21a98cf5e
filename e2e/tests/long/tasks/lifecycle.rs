//! What all types of tasks share: preconditions, their order, results, the time to live, and intents.

use api::v1alpha1::{Etcd, EtcdOpsTask, TaskState};
use e2e::{
    namespace::{etcd, run},
    store::Store,
    task_flows::lifecycle::{run_and_expire, run_in_order},
    tasks::config_of,
};
use serde_json::json;

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn tasks_run_in_order_with_a_local_store() -> anyhow::Result<()> {
    run("order-local", |ns| async move {
        run_in_order(&ns, Store::Local).await
    })
    .await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn tasks_run_in_order_and_expire_with_s3() -> anyhow::Result<()> {
    run_and_expire(Store::S3).await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_task_that_is_applied_with_its_etcd_waits_for_the_cluster() -> anyhow::Result<()> {
    run("together", |ns| async move {
        ns.apply::<Etcd>(&etcd("t1", 1, &ns.backup(Store::S3).await?)).await?;
        ns.apply::<EtcdOpsTask>(&json!({
            "apiVersion": "druid.gardener.cloud/v1alpha1", "kind": "EtcdOpsTask", "metadata": {"name": "full"},
            "spec": {"etcdName": "t1", "config": config_of("task-snapshot.yaml")?},
        })).await?;
        ns.wait_until("full", "succeed", |task: &EtcdOpsTask| {
            task.status.as_ref().is_some_and(|status| status.state == Some(TaskState::Succeeded))
        }).await.map(drop)
    }).await
}

/// Without an Etcd, with one that hibernates and has no store, and with a single member that serves.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn rejections_list_all_unmet_preconditions() -> anyhow::Result<()> {
    run("rejections", |ns| async move {
        let (no_store, not_ready) = ("BackupNotEnabled", "EtcdNotReady");
        let tasks: [(_, &[_], &[_]); 4] = [
            ("task-snapshot.yaml", &[no_store, not_ready], &[no_store]),
            ("task-snapshot-compaction.yaml", &[no_store], &[no_store]),
            (
                "task-maintenance.yaml",
                &[not_ready, "NotAllMembersReady"],
                &["OutageNotAccepted"],
            ),
            (
                "task-quorum-loss-recovery.yaml",
                &[not_ready, no_store],
                &["QuorumNotLost", no_store],
            ),
        ];
        for (file, ..) in tasks {
            ns.expect_rejection(&format!("missing-{file}"), &config_of(file)?, &["EtcdNotFound"])
                .await?;
        }
        ns.apply::<Etcd>(&etcd("t1", 0, &json!({}))).await?;
        ns.wait_for_reason("Ready", "NotChecked").await?;
        for (file, reasons, _) in tasks {
            ns.expect_rejection(&format!("asleep-{file}"), &config_of(file)?, reasons)
                .await?;
        }
        ns.start_etcd(&etcd("t1", 1, &json!({}))).await?;
        for (file, _, reasons) in tasks {
            ns.expect_rejection(&format!("awake-{file}"), &config_of(file)?, reasons)
                .await?;
        }
        Ok(())
    })
    .await
}

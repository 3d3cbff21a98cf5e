//! A recovery from backups, after one that is aborted.

use std::fs;

use anyhow::Context as _;
use api::v1alpha1::{
    Etcd, EtcdMember, EtcdOpsTask,
    TaskState::{Failed, InProgress, Pending},
    find_condition,
};
use serde_json::json;
use testkit::proxy::LinkMode;

use crate::{
    TestNamespace,
    namespace::run,
    quorum_loss::{QuorumLoss, recovery},
    store::Store,
    store_gate::Gate,
    tasks::{config_of, task},
};

pub async fn wait_for_member(ns: &TestNamespace, name: &str, reason: &str) -> anyhow::Result<()> {
    let has_reason = |member: &EtcdMember| {
        let found = member
            .status
            .as_ref()
            .and_then(|status| find_condition(&status.conditions, "Initialized"));
        found.is_some_and(|found| found.reason == reason)
    };
    ns.wait_until(name, &format!("report {reason}"), has_reason)
        .await
        .map(drop)
}

/// A recovery waits for the store, ends a task that hangs, and is deleted before it has changed anything.
async fn abort(ns: &TestNamespace, gate: &Gate, loss: &QuorumLoss) -> anyhow::Result<()> {
    let stores = json!({"sourceStore": gate.store, "targetStore": ns.store(Store::OtherS3, "other").await?, "waitForFinalSnapshot": {"enabled": true}});
    let mut hanging = task("hanging", &json!({"etcdCopyBackups": stores}));
    hanging["spec"]["etcdName"] = json!("t1");
    ns.apply::<EtcdOpsTask>(&hanging).await?;
    loss.lose_others().await?;
    gate.set(LinkMode::Cut);
    ns.start_task("deleted", &recovery("Backup")).await?;
    ns.wait_for_task("deleted", InProgress, "StoreUnreachable")
        .await?;
    // This member can't mark its volume, so the recovery doesn't get beyond its first phase.
    let obstacle = ns.volume_folder("t1-2").await?.join("recovery");
    fs::create_dir(&obstacle)?;
    gate.set(LinkMode::Open);
    ns.wait_for_task("hanging", Failed, "Preempted").await?;
    wait_for_member(ns, "t1-0", "Recovering").await?;
    ns.signal("t1-0", "etcd-steward", "KILL").await?;
    ns.wait_until("t1", "show the lock", |etcd: &Etcd| {
        json!(etcd.status)["reason"] == "Recovering"
    })
    .await?;
    ns.wait_for_task("deleted", InProgress, "2/3 members have stopped")
        .await?;
    ns.delete_task("deleted").await?;
    wait_for_member(ns, "t1-0", "Done").await?;
    Ok(fs::remove_dir(obstacle)?)
}

pub async fn recover_from_backups(store: Store) -> anyhow::Result<()> {
    run("recovery", |ns| async move {
        let gate = Gate::open(&ns, store).await?;
        ns.start_with_store(3, &gate.store).await?;
        let loss = QuorumLoss::prepare(&ns, "late", 0).await?;
        Box::pin(abort(&ns, &gate, &loss)).await?;

        let config = config_of("task-quorum-loss-recovery.yaml")?;
        ns.start_task("first", &config).await?;
        ns.start_task("second", &config).await?;
        ns.wait_for_task("second", Pending, "waiting for task first")
            .await?;
        let result = ns.task_result("first").await?;
        // It is rejected or, if the Etcd doesn't show the quorum yet, fails.
        ns.wait_until("second", "end", |task: &EtcdOpsTask| {
            json!(task.status).to_string().contains("QuorumNotLost")
        })
        .await?;
        loss.check("Backup", store, &result.quorum_loss_recovery.context("a result")?)
            .await
    })
    .await
}

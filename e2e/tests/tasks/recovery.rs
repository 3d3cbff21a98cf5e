//! Recoveries from the loss of the quorum.

use std::{fs, os::unix::fs::FileExt as _};

use anyhow::{Context as _, ensure};
use api::v1alpha1::{
    Etcd, EtcdMember, EtcdOpsTask,
    TaskState::{Failed, InProgress, Pending, Succeeded},
    find_condition,
};
use e2e::{
    TestNamespace,
    machine::execute,
    namespace::{etcd, run},
    quorum_loss::{QuorumLoss, recovery},
    store::Store,
    tasks::{snapshot, task},
};
use k8s_openapi::api::core::v1::Pod;
use kube::api::DeleteParams;
use serde_json::json;

use crate::{
    gate::{Gate, State},
    lifecycle::config_of,
};

async fn wait_for_member(ns: &TestNamespace, name: &str, reason: &str) -> anyhow::Result<()> {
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

/// A task without a source lists both, and one that wants more than its source has fails. Neither stops the survivor.
async fn nothing_happens_without_consent(ns: &TestNamespace, loss: &QuorumLoss) -> anyhow::Result<()> {
    let last_start = async || {
        let status = ns
            .api::<EtcdMember>()
            .get(&loss.survivor)
            .await?
            .status
            .unwrap_or_default();
        anyhow::Ok((
            status.cluster_id,
            find_condition(&status.conditions, "Initialized").cloned(),
        ))
    };
    let before = last_start().await?;
    let result = ns.run_task("look", &json!({"quorumLossRecovery": {}})).await?;
    let options = result.quorum_loss_recovery.context("a result")?.options;
    let found: Vec<_> = options
        .iter()
        .map(|option| (option.member.as_ref(), option.revision))
        .collect();
    ensure!(
        found
            == [
                (Some(&loss.survivor), Some(loss.last_revision)),
                (None, Some(loss.stored_revision))
            ],
        "{options:?}"
    );
    ensure!(
        options.iter().all(|option| option.timestamp.is_some()),
        "{options:?}"
    );
    ns.start_task(
        "demanding",
        &json!({"quorumLossRecovery": {"source": "Backup", "minRevision": loss.last_revision}}),
    )
    .await?;
    ns.wait_for_task("demanding", Failed, "RevisionNotReached")
        .await?;
    let etcd = ns.wait_for_reason("Ready", "QuorumLost").await?;
    ensure!(
        etcd.recovery().is_none() && last_start().await? == before,
        "something has happened: {etcd:?}"
    );
    Ok(())
}

/// The survivor isn't the first member. A damaged backup fails, and leaves it as it was.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster: just e2e"]
async fn e2e_quo_01_quo_08_an_etcd_is_recovered_from_its_survivor() -> anyhow::Result<()> {
    run("survivor", |ns| async move {
        ns.start_with_store(3, &ns.store(Store::Local, "backup").await?)
            .await?;
        let loss = QuorumLoss::prepare(&ns, "late", 1).await?;
        loss.lose_others().await?;
        for lost in ["t1-0", "t1-2"] {
            wait_for_member(&ns, lost, "PeersUnreachable").await?;
        }
        Box::pin(nothing_happens_without_consent(&ns, &loss)).await?;
        let delta = ns
            .list_store(Store::Local)
            .await?
            .snapshots
            .pop()
            .context("a delta")?;
        ns.flip_byte(Store::Local, &delta.name.to_string())?;
        ns.start_task("damaged", &recovery("Backup")).await?;
        ns.wait_for_task("damaged", Failed, "ChainDamaged").await?;
        wait_for_member(&ns, "t1-1", "Done").await?;

        let result = ns.run_task("recover", &recovery("Survivor")).await?;
        loss.check(
            "Survivor",
            Store::Local,
            &result.quorum_loss_recovery.context("a result")?,
        )
        .await?;
        let description = execute("kubectl", &["-n", &ns.name, "describe", "eot", "recover"]).await?;
        eprintln!("{description}");
        let events = description.split("Events:").last().unwrap_or_default();
        ensure!(
            ["Inspect:", "Stop:", "Restore:", "Join:", "Snapshot:"]
                .iter()
                .all(|step| events.contains(step)),
            "{description}"
        );
        Ok(())
    })
    .await
}

/// A recovery waits for the store, ends a task that hangs, and is deleted before it has changed anything.
async fn abort(ns: &TestNamespace, gate: &Gate, loss: &QuorumLoss) -> anyhow::Result<()> {
    let stores = json!({"sourceStore": gate.store, "targetStore": ns.store(Store::OtherS3, "other").await?, "waitForFinalSnapshot": {"enabled": true}});
    let mut hanging = task("hanging", &json!({"etcdCopyBackups": stores}));
    hanging["spec"]["etcdName"] = json!("t1");
    ns.apply::<EtcdOpsTask>(&hanging).await?;
    loss.lose_others().await?;
    gate.set(State::Down);
    ns.start_task("deleted", &recovery("Backup")).await?;
    ns.wait_for_task("deleted", InProgress, "StoreUnreachable")
        .await?;
    // This member can't mark its volume, so the recovery doesn't get beyond its first phase.
    let obstacle = ns.volume_folder("t1-2").await?.join("recovery");
    fs::create_dir(&obstacle)?;
    gate.set(State::Open);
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

#[tokio::test]
#[ignore = "needs Druid in the dev cluster: just e2e"]
async fn e2e_quo_01_an_etcd_is_recovered_from_its_backups() -> anyhow::Result<()> {
    recover_from_backups(Store::S3).await
}

pub(crate) async fn recover_from_backups(store: Store) -> anyhow::Result<()> {
    run("recovery", |ns| async move {
        let gate = Gate::open(&ns, store).await?;
        ns.start_with_store(3, &gate.store).await?;
        let loss = QuorumLoss::prepare(&ns, "late", 0).await?;
        Box::pin(abort(&ns, &gate, &loss)).await?;

        let config = config_of("task-quorum-loss-recovery.yaml")?;
        ns.start_task("first", &config).await?;
        ns.start_task("second", &config).await?;
        ns.wait_for_task("second", Pending, "waits for task first")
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

/// Its log is damaged, and it has no backups.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster: just e2e"]
async fn e2e_a_single_member_is_recovered_from_its_database() -> anyhow::Result<()> {
    run("single-recovery", |ns| async move {
        ns.start_etcd(&etcd("t1", 1, &json!({}))).await?;
        ns.fill("/kept/", 500, 1000).await?;
        // etcd commits its database before it computes the hash.
        ns.etcd_client().await?.hash().await?;
        ns.signal("t1-0", "etcd", "STOP").await?;
        let log = ns
            .volume_folder("t1-0")
            .await?
            .join("new.etcd/member/wal/0000000000000000-0000000000000000.wal");
        fs::File::options()
            .write(true)
            .open(log)?
            .write_all_at(b"damaged", 200_000)?;
        ns.api::<Pod>()
            .delete("t1-0", &DeleteParams::default().grace_period(1))
            .await?;
        wait_for_member(&ns, "t1-0", "DataCorrupt").await?;
        ns.wait_for_reason("Ready", "QuorumLost").await?;
        ns.expect_rejection(
            "snapshot",
            &snapshot("full"),
            &["BackupNotEnabled", "EtcdNotReady"],
        )
        .await?;
        ns.start_task("recover", &recovery("Survivor")).await?;
        ns.wait_for_task("recover", Succeeded, "with 500 keys").await?;
        ns.wait_until_ready("t1").await.map(drop)
    })
    .await
}

//! The controllers die at each of their writes, while a user changes an Etcd step by step.

use anyhow::ensure;
use api::v1alpha1::{Etcd, EtcdOpsTask, TaskState};
use e2e::{
    TestNamespace,
    edits::{Edit, TestEtcd},
    interruptions::run_interrupted,
    namespace::has,
    store::Store,
    takeover::stand_in::there_and_back,
};
use serde_json::json;

/// The full snapshots in the store.
async fn full_snapshots(ns: &TestNamespace) -> anyhow::Result<usize> {
    let snapshots = ns.list_store(Store::S3).await?.snapshots;
    let names = snapshots.iter().map(|snapshot| snapshot.name.to_string());
    Ok(names.filter(|name| name.starts_with("Full-")).count())
}

/// A task that is carried out once, however often its controller starts again.
async fn take_snapshot(ns: &TestNamespace) -> anyhow::Result<()> {
    ns.wait_until("t1", "have its backups ready", |etcd: &Etcd| {
        has(etcd, "BackupReady")
    })
    .await?;
    ns.wait_until_ready("t1").await?;
    let before = full_snapshots(ns).await?;
    ns.apply::<EtcdOpsTask>(&json!({
        "apiVersion": "druid.gardener.cloud/v1alpha1", "kind": "EtcdOpsTask", "metadata": {"name": "full"},
        "spec": {"etcdName": "t1", "config": {"onDemandSnapshot": {"type": "full"}}},
    }))
    .await?;
    ns.wait_until("full", "succeed", |task: &EtcdOpsTask| {
        let status = task.status.as_ref();
        status.is_some_and(|status| status.state == Some(TaskState::Succeeded))
    })
    .await?;
    let taken = full_snapshots(ns).await? - before;
    ensure!(taken == 1, "{taken} full snapshots were taken");
    Ok(())
}

/// From one member to three, with a new template, with TLS, asleep, awake with one member, and deleted.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Druid in the dev cluster"]
async fn controllers_die_at_each_write_of_each_flow() -> anyhow::Result<()> {
    run_interrupted(
        "flows",
        &["etcd-controller", "opstask-controller"],
        |ns| async move {
            let mut etcd = TestEtcd::new(ns.clone()).await?;
            etcd.start(&[Edit::Replicas(1)]).await?;
            take_snapshot(&ns).await?;
            let writer = ns.start_writer("t1").await?;
            for edit in [Edit::Replicas(3), Edit::Label(1), Edit::PeerTls(true)] {
                etcd.change(&[edit]).await?;
            }
            writer.stop_and_check().await?;
            etcd.change(&[Edit::Replicas(0)]).await?;
            etcd.change(&[Edit::Replicas(1)]).await?;
            etcd.delete().await
        },
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Druid in the dev cluster"]
async fn controllers_die_at_each_write_of_a_takeover_and_a_hand_back() -> anyhow::Result<()> {
    run_interrupted("takeover", &["etcd-controller"], |ns| {
        there_and_back(ns, 3, false)
    })
    .await
}

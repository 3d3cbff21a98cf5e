//! Tasks that run in order, and expire.

use anyhow::{Context as _, ensure};
use api::v1alpha1::{EtcdOpsTask, TaskState};
use k8s_openapi::api::batch::v1::Job;
use serde_json::json;
use testkit::machine::execute;

use crate::{
    TestNamespace,
    namespace::run,
    quorum_loss::recovery,
    store::Store,
    tasks::{config_of, snapshot, task},
};

/// Two of each type at once: they run one after the other, in the order of their creation.
pub async fn run_in_order(ns: &TestNamespace, store: Store) -> anyhow::Result<()> {
    ns.start_with_store(1, &ns.store(store, "backup").await?).await?;
    let suspend = format!("{}=true", api::labels::annotation::SUSPEND_SPEC_RECONCILE);
    execute("kubectl", &["-n", &ns.name, "annotate", "etcd", "t1", &suspend]).await?;
    let revision = ns.fill("/a/", 300, 100).await?;
    let maintenance =
        json!({"onDemandMaintenance": {"etcdCompaction": true, "etcdDefragmentation": true, "force": true}});
    let compaction = config_of("task-snapshot-compaction.yaml")?;
    let last = json!({"onDemandSnapshot": {"type": "full", "isFinal": true}});
    let configs = [
        &snapshot("delta"),
        &compaction,
        &compaction,
        &maintenance,
        &maintenance,
        &last,
    ];
    for (number, config) in configs.iter().enumerate() {
        ns.start_task(&format!("t{number}"), config).await?;
    }
    let (mut results, mut ended) = (Vec::new(), None);
    for number in 0..configs.len() {
        let status = ns
            .wait_for_task(&format!("t{number}"), TaskState::Succeeded, "")
            .await?;
        ensure!(status.started_at >= ended, "t{number} didn't wait: {status:?}");
        ended = status.last_transition_time;
        results.push(json!(status.result));
    }
    let [delta, last] = [0, 5].map(|number| &results[number]["onDemandSnapshot"]["snapshot"]);
    let compacted = &results[1]["onDemandSnapshotCompaction"];
    for snapshot in [delta, last, &compacted["snapshot"]] {
        ensure!(
            snapshot["endRevision"] == revision && snapshot["size"].is_string(),
            "{results:?}"
        );
    }
    ensure!(
        last["name"].to_string().contains(".final") && compacted["replaced"] == 2,
        "{results:?}"
    );
    ensure!(
        results[3]["onDemandMaintenance"]["compactedRevision"] == revision - 1,
        "{results:?}"
    );
    let of_chain = ns.restored_keys(store, delta["name"].as_str()).await?;
    let of_compacted = ns
        .restored_keys(store, compacted["snapshot"]["name"].as_str())
        .await?;
    ensure!(
        of_chain.len() == 300 && of_chain == of_compacted,
        "the compacted snapshot has other keys"
    );
    Ok(())
}

pub async fn run_and_expire(store: Store) -> anyhow::Result<()> {
    run("order", |ns| async move {
        run_in_order(&ns, store).await?;
        let table = execute("kubectl", &["-n", &ns.name, "get", "eot"]).await?;
        eprintln!("{table}");
        let row = table
            .lines()
            .find(|row| row.starts_with("t1 "))
            .context("no row")?;
        ensure!(
            row.contains("Succeeded") && row.contains("2 snapshots compacted"),
            "{table}"
        );
        Box::pin(expire(&ns, store)).await?;
        run_once(&ns).await
    })
    .await
}

/// Tasks of all types are deleted after their time to live, with their Jobs.
async fn expire(ns: &TestNamespace, store: Store) -> anyhow::Result<()> {
    let stores = json!({"sourceStore": ns.store(store, "backup").await?, "targetStore": ns.store(Store::Local, "local").await?});
    let tasks = [
        ("copy", json!({"etcdCopyBackups": stores}), "TaskSucceeded"),
        (
            "compaction",
            json!({"onDemandSnapshotCompaction": {}}),
            "TaskSucceeded",
        ),
        ("snapshot", snapshot("delta"), "TaskSucceeded"),
        (
            "maintenance",
            json!({"onDemandMaintenance": {"etcdCompaction": true}}),
            "TaskSucceeded",
        ),
        ("recovery", recovery("Backup"), "TaskRejected"),
    ];
    for (name, config, _) in &tasks {
        let mut manifest = task(name, config);
        manifest["spec"]["ttlSecondsAfterFinished"] = json!(1);
        ns.apply::<EtcdOpsTask>(&manifest).await?;
    }
    for (name, _, end) in tasks {
        ns.wait_until_deleted::<EtcdOpsTask>(name).await?;
        ns.wait_until_deleted::<Job>(&format!("{name}-worker")).await?;
        ns.wait_for_events(end, name, 1).await?;
    }
    ns.check_restored_keys(Store::Local, "/a/", 300).await
}

/// A GitOps tool creates a task again and again.
async fn run_once(ns: &TestNamespace) -> anyhow::Result<()> {
    use TaskState::{Rejected, Succeeded};
    let mut manifest = task("once", &snapshot("delta"));
    for (generation, state, text) in [
        (2, Succeeded, ""),
        (2, Rejected, "AlreadyRun"),
        (1, Rejected, "AlreadyRun"),
        (3, Succeeded, ""),
    ] {
        manifest["spec"]["intentGeneration"] = json!(generation);
        ns.apply::<EtcdOpsTask>(&manifest).await?;
        ns.wait_for_task("once", state, text).await?;
        ns.delete_task("once").await?;
    }
    Ok(())
}

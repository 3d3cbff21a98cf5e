//! A copy of backups that is interrupted.

use std::{collections::BTreeMap, ffi::OsString, fs, time::SystemTime};

use anyhow::{Context as _, ensure};
use api::v1alpha1::{
    CopyBackupsResult,
    TaskState::{Failed, InProgress, Pending},
};
use serde_json::Value;
use testkit::proxy::LinkMode;

use crate::{
    TestNamespace,
    namespace::run,
    store::Store,
    store_gate::Gate,
    tasks::{config_of, running_pod, snapshot},
};

pub fn copy(source: &Value, target: &Value) -> anyhow::Result<Value> {
    let mut config = config_of("task-copy-backups.yaml")?;
    config["etcdCopyBackups"]["sourceStore"] = source.clone();
    config["etcdCopyBackups"]["targetStore"] = target.clone();
    Ok(config)
}

/// A full snapshot, and three deltas of 100 kB.
pub async fn make_backups(ns: &TestNamespace, store: Store) -> anyhow::Result<Value> {
    let spec = ns.store(store, "source").await?;
    ns.start_with_store(1, &spec).await?;
    for name in ["a", "b", "c"] {
        ns.fill(name, 10, 10_000).await?;
        ns.run_task(name, &snapshot("delta")).await?;
    }
    Ok(spec)
}

pub async fn check_equal(ns: &TestNamespace, source: Store, target: Store) -> anyhow::Result<()> {
    let keys = ns.restored_keys(source, None).await?;
    ensure!(
        keys.len() == 30 && keys == ns.restored_keys(target, None).await?,
        "the copy has other keys"
    );
    Ok(())
}

async fn result(ns: &TestNamespace, name: &str) -> anyhow::Result<CopyBackupsResult> {
    let result = ns
        .task_result(name)
        .await?
        .etcd_copy_backups
        .context("a result")?;
    eprintln!("{name}: {result:?}");
    Ok(result)
}

/// When each object of the target was written.
fn uploads(ns: &TestNamespace, target: Store) -> anyhow::Result<BTreeMap<OsString, SystemTime>> {
    let files = fs::read_dir(ns.snapshot_folder(target)?)?.flatten();
    files
        .map(|file| Ok((file.file_name(), file.metadata()?.modified()?)))
        .collect()
}

/// Two copies to one place. The first is killed midway, and its next pod finds the store down.
async fn interrupt(ns: &TestNamespace, gate: &Gate, target: Store, config: &Value) -> anyhow::Result<()> {
    gate.set(LinkMode::StallInboundAfter(200_000));
    ns.start_task("first", config).await?;
    gate.wait_until_hanging().await?;
    ns.start_task("second", config).await?;
    ns.wait_for_task("second", Pending, "waiting for task first")
        .await?;
    ns.signal(&running_pod(ns, "first-worker").await?, "copy", "KILL")
        .await?;
    gate.set(LinkMode::Cut);
    ns.wait_for_task("first", InProgress, "Unreachable").await?;
    let is_mark = |name: &OsString| name.as_encoded_bytes().starts_with(b"Copy-");
    let (marks, before): (BTreeMap<_, _>, _) = uploads(ns, target)?
        .into_iter()
        .partition(|(name, _)| is_mark(name));
    ensure!(!marks.is_empty(), "the unfinished copy isn't marked");
    gate.set(LinkMode::Open);
    let (first, second) = (result(ns, "first").await?, result(ns, "second").await?);
    ensure!(
        first.copied > 0 && first.skipped > 0,
        "it wasn't killed midway: {first:?}"
    );
    ensure!((second.copied, second.skipped) == (0, 4), "{second:?}");
    let after = uploads(ns, target)?;
    ensure!(
        before.iter().all(|(name, time)| after.get(name) == Some(time)) && !after.keys().any(is_mark),
        "{before:?}, then {after:?}"
    );
    Ok(())
}

pub async fn resume_and_repair(store: Store) -> anyhow::Result<()> {
    run("copy", |ns| async move {
        let gate = Gate::open(&ns, store).await?;
        let config = copy(&make_backups(&ns, Store::S3).await?, &gate.store)?;
        Box::pin(interrupt(&ns, &gate, store, &config)).await?;
        let delta = ns.list_store(store).await?.snapshots[2].name.to_string();
        ns.flip_byte(store, &delta)?;
        ns.start_task("repair", &config).await?;
        let repaired = result(&ns, "repair").await?;
        ensure!(
            (repaired.copied, repaired.replaced, repaired.skipped) == (1, 1, 3),
            "{repaired:?}"
        );
        check_equal(&ns, Store::S3, store).await?;
        for side in [Store::S3, store] {
            fs::remove_file(ns.snapshot_folder(side)?.join(&delta))?;
        }
        ns.start_task("gap", &config).await?;
        ns.wait_for_task("gap", Failed, "revisions 3 to 3 are missing")
            .await
            .map(drop)
    })
    .await
}

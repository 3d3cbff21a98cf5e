//! Tasks while their controller dies at each write; recoveries also while stewards and pods are killed at random.

use std::{
    convert::Infallible,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use api::v1alpha1::Etcd;
use e2e::{
    TestNamespace,
    interruptions::run_interrupted,
    quorum_loss::{QuorumLoss, recovery},
    store::Store,
    tasks::snapshot,
};
use futures::{StreamExt as _, TryStreamExt as _, future::pending, stream};
use k8s_openapi::api::core::v1::Pod;
use kube::api::DeleteParams;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::json;
use testkit::machine::setting;
use tokio::time::sleep;

/// Each is carried out once.
async fn other_types(ns: TestNamespace, store: Store) -> anyhow::Result<()> {
    let source = ns.store(store, "backup").await?;
    ns.start_with_store(3, &source).await?;
    let revision = ns.fill("/kept/", 300, 10).await?;
    let stores = json!({"sourceStore": source, "targetStore": ns.store(Store::OtherS3, "other").await?});
    for (name, config) in [
        ("delta", snapshot("delta")),
        (
            "maintenance",
            json!({"onDemandMaintenance": {"etcdCompaction": true, "etcdDefragmentation": true}}),
        ),
        ("compaction", json!({"onDemandSnapshotCompaction": {}})),
        ("proof", json!({"verifyBackups": {}})),
        ("copy", json!({"etcdCopyBackups": stores})),
    ] {
        ns.wait_until_ready("t1").await?;
        eprintln!("{store:?}: {}", json!(ns.run_task(name, &config).await?));
    }
    let copied = ns.list_store(Store::OtherS3).await?.snapshots;
    ensure!(copied.len() == 3, "{copied:?}");
    ns.etcdctl("t1-0", &["del", "--prefix", "/kept/"]).await?;
    let mut config = json!({"restoreKeys": {"prefix": "/kept/", "at": {"revision": revision}}});
    config["restoreKeys"]["consent"] =
        json!(ns.run_task("look", &config).await?)["restoreKeys"]["preview"].take();
    let restored = ns.run_task("keys", &config).await?.restore_keys;
    ensure!(
        restored.as_ref().is_some_and(|result| result.written() == 300),
        "{restored:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a quiet machine and Druid in the dev cluster"]
async fn tasks() -> anyhow::Result<()> {
    for store in [Store::S3, Store::Local] {
        run_interrupted("tasks", &["opstask-controller"], |ns| other_types(ns, store)).await?;
    }
    Ok(())
}

/// Kills a steward, an etcd or a pod soon after each phase has begun.
async fn kill_at_random(
    ns: &TestNamespace,
    random: &mut StdRng,
    kills: &mut Vec<String>,
) -> anyhow::Result<Infallible> {
    let phases = ["Stopping", "Restoring", "Joining"];
    for (number, phase) in phases.iter().enumerate() {
        let has_begun = |etcd: &Etcd| {
            etcd.recovery()
                .is_some_and(|recovery| phases[number..].contains(&recovery.phase.as_str()))
        };
        ns.wait_until("t1", &format!("be in phase {phase}"), has_begun)
            .await?;
        sleep(Duration::from_millis(random.random_range(0..2000))).await;
        let pod = format!("t1-{}", random.random_range(0..3));
        let target = ["etcd-steward", "etcd", "pod"][random.random_range(0..3)];
        // It may not be back yet from the last kill.
        let was_there = match target {
            "pod" => ns
                .api::<Pod>()
                .delete(&pod, &DeleteParams::default().grace_period(1))
                .await
                .is_ok(),
            container => ns.signal(&pod, container, "KILL").await.is_ok(),
        };
        kills.extend(was_there.then(|| format!("{target} of {pod} while {phase}")));
    }
    pending().await
}

/// Two recoveries of one cluster, one from each source.
async fn recover_twice(ns: TestNamespace, seed: u64) -> anyhow::Result<()> {
    let mut random = StdRng::seed_from_u64(seed);
    let store = [Store::S3, Store::Local][random.random_range(0..2)];
    let mut sources = ["Backup", "Survivor"];
    sources.rotate_left(random.random_range(0..2));
    ns.start_with_store(3, &ns.store(store, "backup").await?).await?;
    for source in sources {
        let (name, config, mut kills) = (source.to_lowercase(), recovery(source), Vec::new());
        let loss = QuorumLoss::prepare(&ns, &name, random.random_range(0..3)).await?;
        loss.lose_others().await?;
        let begun = Instant::now();
        let result = tokio::select! {
            result = Box::pin(ns.run_task(&name, &config)) => result,
            Err(error) = Box::pin(kill_at_random(&ns, &mut random, &mut kills)) => Err(error),
        };
        let description = format!(
            "seed {seed}: {source}, {store:?}, {} survives, killed {kills:?}, {:.0?}",
            loss.survivor,
            begun.elapsed()
        );
        let result = result
            .context(description.clone())?
            .quorum_loss_recovery
            .context("a result")?;
        Box::pin(loss.check(source, store, &result))
            .await
            .context(description.clone())?;
        ensure!(!kills.is_empty(), "{description}: nothing was killed");
        eprintln!("{description}: ok");
    }
    Ok(())
}

/// Makes `SHAKE_RUNS` runs with the seeds from `SHAKE_SEED` on.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a quiet machine and Druid in the dev cluster"]
async fn recoveries() -> anyhow::Result<()> {
    let first = setting("SHAKE_SEED", 1_u64)?;
    let runs = setting("SHAKE_RUNS", 10_u64)?;
    ensure!(runs > 0, "SHAKE_RUNS is 0");
    let runs = stream::iter(first..first + runs).map(|seed| {
        let scenario = move |ns| recover_twice(ns, seed);
        Box::pin(run_interrupted("recoveries", &["opstask-controller"], scenario))
    });
    runs.buffer_unordered(3).try_collect().await
}

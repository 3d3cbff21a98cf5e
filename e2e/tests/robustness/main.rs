//! etcd's robustness checker judges what clients see while Druid changes their cluster. See e2e/README.md.

#![allow(clippy::print_stdout, reason = "the result of each seed is printed")]

mod checker;
mod scenario;

use std::time::Instant;

use anyhow::{Context as _, ensure};
use api::v1alpha1::Etcd;
use e2e::{
    TestNamespace,
    edits::{Edit, TestEtcd},
    namespace::{self, has},
    tasks::snapshot,
};
use futures::{StreamExt as _, stream};
use serde_json::json;
use testkit::machine::setting;

use self::{
    checker::{Checker, Verdict},
    scenario::{PROCEDURES, Scenario, settle},
};

/// Makes `ROBUSTNESS_RUNS` histories with the seeds from `ROBUSTNESS_SEED` on, `ROBUSTNESS_PARALLEL` at a time.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Druid in the dev cluster"]
async fn histories_across_procedures_are_valid() -> anyhow::Result<()> {
    let runs = setting("ROBUSTNESS_RUNS", PROCEDURES)?;
    let first = setting("ROBUSTNESS_SEED", 1)?;
    let parallel = setting("ROBUSTNESS_PARALLEL", 2)?;
    ensure!(
        runs > 0 && parallel > 0,
        "ROBUSTNESS_RUNS or ROBUSTNESS_PARALLEL is 0"
    );
    let begin = Instant::now();
    let failed: Vec<_> = stream::iter(first..first + runs)
        .map(run_seed)
        .buffer_unordered(parallel)
        .filter_map(|(seed, passed)| async move { (!passed).then_some(seed) })
        .collect()
        .await;
    println!("{runs} histories in {:.0?}, failed: {failed:?}", begin.elapsed());
    ensure!(failed.is_empty(), "the seeds {failed:?} have failed");
    Ok(())
}

async fn run_seed(seed: u64) -> (u64, bool) {
    let (scenario, begin) = (Scenario::from_seed(seed), Instant::now());
    println!("seed {seed}: {scenario:?}");
    let result = namespace::run(&format!("robustness-{seed}"), |ns| async move {
        let mut etcd = scenario.create_etcd(ns).await?;
        let checker = Checker::start(&etcd).await?;
        checker.follow(&mut etcd, scenario.procedure).await?;
        let summary = checker.finish(&etcd, Verdict::Valid).await?;
        etcd.delete().await?;
        println!("seed {seed}: in {:.0?}, {summary}", begin.elapsed());
        Ok(())
    })
    .await;
    if let Err(error) = &result {
        println!("seed {seed}: failed: {error:#}");
    }
    (seed, result.is_ok())
}

/// A rewind discards acknowledged writes and raises the revision, and nobody tells the checker.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Druid in the dev cluster"]
async fn a_history_across_a_rewind_is_rejected() -> anyhow::Result<()> {
    namespace::run("robustness-rewind", |ns| async move {
        let mut etcd = TestEtcd::new(ns.clone()).await?;
        settle(&mut etcd, &[Edit::Replicas(1)]).await?;
        let has_backups = |etcd: &Etcd| has(etcd, "BackupReady");
        ns.wait_until("t1", "have its backups ready", has_backups).await?;
        let checker = Checker::start(&etcd).await?;
        Box::pin(discard_writes(&ns)).await?;
        println!("{}", checker.finish(&etcd, Verdict::NotLinearizable).await?);
        Ok(())
    })
    .await
}

/// Writes nothing itself: the checker would reject a history with a stranger's write even without a rewind.
async fn discard_writes(ns: &TestNamespace) -> anyhow::Result<()> {
    let status = ns.etcd_client().await?.status().await?;
    let halfway = status.header().context("a header")?.revision() / 2;
    ns.run_task("delta", &snapshot("delta")).await?;
    let rewind = ns
        .rehearse_rewind("rehearsal", json!({"revision": halfway}))
        .await?;
    ns.run_task("rewind", &rewind).await?;
    ns.wait_until_ready("t1").await.map(drop)
}

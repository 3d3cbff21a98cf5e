//! The shaker in the dev cluster: a seed chooses edits, mistakes, tasks and faults for an Etcd, while a client writes
//! and an observer compares the status with what clients see. See e2e/README.md.

#![allow(clippy::print_stdout, reason = "the result of each seed is printed")]

mod schedule;

use std::time::Instant;

use anyhow::ensure;
use e2e::{
    TestNamespace,
    chaos::{Controllers, Run},
    edits::{Edit, TestEtcd},
    namespace,
};
use futures::{StreamExt as _, stream};
use testkit::{machine::setting, writer::WriterOptions};

use self::schedule::Schedule;

/// Makes `SHAKE_RUNS` runs with the seeds from `SHAKE_SEED` on, `SHAKE_PARALLEL` at a time.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Druid in the dev cluster, and stops its controllers"]
async fn cluster_shaker() -> anyhow::Result<()> {
    let (runs, first) = (setting("SHAKE_RUNS", 4_u64)?, setting("SHAKE_SEED", 1)?);
    ensure!(runs > 0, "SHAKE_RUNS is 0");
    let (controllers, begin) = (Controllers::default(), Instant::now());
    let failed: Vec<_> = stream::iter(first..first + runs)
        .map(|seed| run_seed(seed, controllers.clone()))
        .buffer_unordered(setting("SHAKE_PARALLEL", 4)?)
        .filter_map(|(seed, passed)| async move { (!passed).then_some(seed) })
        .collect()
        .await;
    controllers.wait_until_running().await;
    println!("{runs} runs in {:.0?}, violations in {failed:?}", begin.elapsed());
    ensure!(failed.is_empty(), "violations with the seeds {failed:?}");
    Ok(())
}

async fn run_seed(seed: u64, controllers: Controllers) -> (u64, bool) {
    let (schedule, begin) = (Schedule::from_seed(seed), Instant::now());
    println!("seed {seed}: {schedule:?}");
    let result = namespace::run(&format!("shake-{seed}"), |ns| async move {
        let writes = Box::pin(shake(ns, &schedule, controllers)).await?;
        println!("seed {seed}: {writes} writes in {:.0?}: ok", begin.elapsed());
        Ok(())
    })
    .await;
    if let Err(error) = &result {
        println!("seed {seed}: violation: {error:#}");
    }
    (seed, result.is_ok())
}

/// Returns the number of acknowledged writes, or the first violation.
async fn shake(ns: TestNamespace, schedule: &Schedule, controllers: Controllers) -> anyhow::Result<usize> {
    let mut etcd = TestEtcd::new(ns).await?;
    etcd.start(&[Edit::Replicas(schedule.replicas)]).await?;
    let mut run = Run::start(etcd, WriterOptions::KEEP_CONNECTION)
        .await?
        .with_controllers(controllers);
    let observer = run.observer();
    tokio::select! {
        taken = Box::pin(run.take_all(&schedule.steps)) => taken?,
        Err(violation) = Box::pin(observer.watch()) => return Err(violation),
    }
    run.finish().await?;
    Ok(run.writer.count())
}

//! Random fault injection: a seed chooses the cluster and its faults, while clients write, read and watch,
//! and record every operation. After each run checkers verify the records. See e2e/README.md.
//!
//! `just shake RUNS SEED` makes several runs. A run that fails prints its faults, and `just shake 1 SEED`
//! repeats it.

#![allow(
    clippy::disallowed_methods,
    clippy::print_stdout,
    reason = "scenarios compare the member lists of single members, and print measurements"
)]

mod checkers;
mod history;
mod kubernetes;
mod load;
mod run;
mod schedule;
mod standalone;
mod store;
mod volume;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::ensure;
use e2e::api_server::{ApiServer, install_crds};
use futures::{StreamExt as _, stream};
use testkit::machine::setting;
use tokio::time::sleep;

use self::{load::Load, run::Run, schedule::FaultSchedule};

/// Makes `SHAKE_RUNS` runs with the seeds from `SHAKE_SEED` on, `SHAKE_PARALLEL` at a time.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, kube-apiserver and the checker of linearizability"]
async fn shaker() -> anyhow::Result<()> {
    let (runs, seed) = (setting("SHAKE_RUNS", 8_u64)?, setting("SHAKE_SEED", 1)?);
    let at_once = setting("SHAKE_PARALLEL", 3)?;
    let api = Arc::new(ApiServer::start(&[]).await?);
    install_crds(&api.client().await?).await?;
    let begin = Instant::now();
    let mut results = stream::iter(0..runs)
        .map(|number| run_seed(seed + number, &api))
        .buffer_unordered(at_once);
    let (mut done, mut failed) = (0, Vec::new());
    while let Some((seed, passed)) = results.next().await {
        done += 1;
        if !passed {
            failed.push(seed);
        }
    }
    println!("{done} runs in {:?}, violations in {failed:?}", begin.elapsed());
    ensure!(done > 0, "no run was made");
    ensure!(failed.is_empty(), "violations with the seeds {failed:?}");
    Ok(())
}

/// The result of a run without violations.
#[derive(Debug)]
struct Report {
    /// Number of linearizable requests that etcd has answered.
    operations: usize,
    /// Time between the last fault and the recovery.
    recovered_after: Duration,
}

async fn run_seed(seed: u64, api: &Arc<ApiServer>) -> (u64, bool) {
    let schedule = FaultSchedule::from_seed(seed);
    match run_schedule(&schedule, api).await {
        Ok(report) => {
            println!(
                "seed {seed}: {} of etcd {}, {} steps, {} answers, recovered after {:.1?}: ok",
                schedule.size,
                schedule.etcd,
                schedule.steps.len(),
                report.operations,
                report.recovered_after
            );
            (seed, true)
        }
        Err(error) => {
            println!("{schedule}seed {seed}: violation: {error:#}");
            (seed, false)
        }
    }
}

/// Injects all faults of a schedule under load, waits for the recovery, and checks the records.
async fn run_schedule(schedule: &FaultSchedule, api: &Arc<ApiServer>) -> anyhow::Result<Report> {
    let mut run = Run::start(schedule, api).await?;
    let load = Load::start(&run.history, run.urls(), schedule.seed);
    let recovered = match run.inject_all(schedule, &load).await {
        Ok(()) => run.wait_until_recovered("after the last step").await,
        Err(error) => Err(error),
    };
    // The clients continue for a moment, to notice late violations.
    sleep(Duration::from_secs(2)).await;
    let watched = load.stop().await;
    let checked = match recovered {
        Ok(after) => checkers::check(&run, schedule).await.and(watched).map(|()| after),
        Err(error) => Err(error),
    };
    let operations = run.history.records().responses.len();
    match checked {
        Ok(recovered_after) => Ok(Report {
            operations,
            recovered_after,
        }),
        Err(error) => Err(error.context(format!("kept: {}", run.keep_files()?))),
    }
}

#[test]
fn a_seed_gives_the_same_steps() {
    for seed in 0..100 {
        assert_eq!(
            FaultSchedule::from_seed(seed).to_string(),
            FaultSchedule::from_seed(seed).to_string()
        );
    }
}

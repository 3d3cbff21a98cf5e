//! The twin test of the undelete: a seed builds an application twice, one copy has an accident and is undeleted, and
//! from then on it has to equal its twin. See e2e/README.md.

#![allow(clippy::print_stdout, reason = "the result of each seed is printed")]

mod application;
mod control_plane;
mod kubelet;
mod life;
mod manifests;
mod operator;
mod oracle;
mod plan;
mod state;
mod undelete;

use std::time::Instant;

use anyhow::{Result, ensure};
use futures::{StreamExt as _, stream};
use testkit::machine::setting;

use self::{control_plane::ControlPlane, life::Outcome, plan::Plan};

/// Lives `TWIN_LIVES` lives with the seeds from `TWIN_SEED` on, `TWIN_PARALLEL` at a time. With `TWIN_ACCIDENT`, it skips
/// the seeds whose accident has another name.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs kube-apiserver and helm"]
async fn an_undeleted_application_equals_its_twin() -> Result<()> {
    let (lives, first) = (setting("TWIN_LIVES", 6)?, setting("TWIN_SEED", 1)?);
    let parallel = setting("TWIN_PARALLEL", 2)?;
    ensure!(lives > 0 && parallel > 0, "TWIN_LIVES or TWIN_PARALLEL is 0");
    let plans = Plan::all_from(first, &setting("TWIN_ACCIDENT", String::new())?)?;

    let begin = Instant::now();
    let mut results = stream::iter(plans.take(lives))
        .map(live)
        .buffer_unordered(parallel);
    let (mut equal, mut refused, mut failed) = (0, Vec::new(), Vec::new());
    while let Some((seed, outcome)) = results.next().await {
        match outcome {
            Some(Outcome::Equal) => equal += 1,
            Some(Outcome::Refused) => refused.push(seed),
            None => failed.push(seed),
        }
    }
    println!(
        "{lives} lives in {:.0?}: {equal} equal, {} refused {refused:?}, {} violations {failed:?}",
        begin.elapsed(),
        refused.len(),
        failed.len()
    );
    ensure!(failed.is_empty(), "violations with the seeds {failed:?}");
    // Otherwise a command that always refuses would pass.
    ensure!(
        refused.len() * 5 <= lives,
        "more than a fifth of the lives were refused"
    );
    Ok(())
}

/// Prints how the life has ended, and returns its seed, with its outcome unless it has failed.
async fn live(plan: Plan) -> (u64, Option<Outcome>) {
    let (seed, begin) = (plan.seed, Instant::now());
    let (steps, outcome) = match ControlPlane::start(plan.encrypts_secrets).await {
        Ok(mut plane) => {
            let outcome = Box::pin(life::live(&mut plane, &plan)).await;
            (plane.steps(), outcome)
        }
        Err(error) => (
            String::new(),
            Err(error.context("the control plane didn't start")),
        ),
    };
    let title = format!("seed {seed}: {:?} in {:.0?}", plan.accident, begin.elapsed());
    match &outcome {
        Ok(Outcome::Equal) => println!("{title}: equal"),
        Ok(Outcome::Refused) => println!("{plan:?}\n{steps}{title}: refused"),
        Err(error) => println!("{plan:?}\n{steps}{title}: violation: {error:#}"),
    }
    (seed, outcome.ok())
}

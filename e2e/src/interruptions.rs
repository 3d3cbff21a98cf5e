//! Faults between Druid and the API server: controllers that die at each of their writes, and an API server that lags.
//! The controllers of the test replace the installed ones, so a scenario with them needs the cluster alone.

mod controllers;
mod crash;
mod lag;
mod proxy;
mod request;

use std::sync::Arc;

use anyhow::{Context as _, ensure};

use self::{
    controllers::{Controllers, Kills},
    crash::Crash,
    proxy::Fault,
};
pub use self::{
    lag::{Lag, Stall, Writes},
    proxy::ApiProxy,
};
use crate::{TestNamespace, namespace::run};

/// Runs a scenario in a namespace while the controllers die at their writes. Fails if one of the controllers
/// `victims` was never killed.
pub async fn run_interrupted<F, Fut>(name: &str, victims: &[&str], scenario: F) -> anyhow::Result<()>
where
    F: FnOnce(TestNamespace) -> Fut,
    Fut: Future<Output = anyhow::Result<()>>,
{
    run(name, |ns| async move {
        let crash = |kills| Fault::Crash(Arc::new(Crash::after_kills(kills)));
        let controllers = Controllers::start(&ns.client, crash).await?;
        let kills = run_beside(controllers, Box::pin(scenario(ns))).await?;
        eprintln!("killed: {kills:?}");
        for victim in victims {
            ensure!(kills.get(victim) > Some(&0), "{victim} was never killed");
        }
        Ok(())
    })
    .await
}

/// Runs a scenario in a namespace while the controllers' API server lags. Fails unless each kind of lag has occurred.
pub async fn run_lagging<F, Fut>(name: &str, scenario: F) -> anyhow::Result<()>
where
    F: FnOnce(TestNamespace, Lag) -> Fut,
    Fut: Future<Output = anyhow::Result<()>>,
{
    run(name, |ns| async move {
        let lag = Lag::new(&ns.name)?;
        let fault = Fault::Lag(lag.clone());
        let controllers = Controllers::start(&ns.client, move |_| fault.clone()).await?;
        run_beside(controllers, Box::pin(scenario(ns, lag.clone())))
            .await
            .with_context(|| format!("since the last check: {:?}", lag.take_writes()))?;
        lag.check_faults()
    })
    .await
}

/// Gives the cluster back to the installed controllers, however the scenario ends.
async fn run_beside(
    mut controllers: Controllers,
    scenario: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<Kills> {
    let result = tokio::select! {
        result = scenario => result,
        error = controllers.ended() => Err(error),
    };
    let kills = controllers.kills();
    let result = result.with_context(|| format!("logs: {}", controllers.keep_logs().display()));
    controllers.stop().await?;
    result.map(|()| kills)
}

//! Faults between Druid and the API server: controllers that die at each of their writes, and an API server that lags.
//! Each scenario has its own controllers, which manage only its namespace, so other scenarios can run beside it.

mod controllers;
mod crash;
mod lag;
mod proxy;
mod request;

use std::sync::Arc;

use anyhow::{Context as _, ensure};

use self::{
    controllers::{CLASS, Controllers, Kills},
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
        let controllers = Controllers::start(&ns, crash).await?;
        let kills = run_beside(controllers, Box::pin(scenario(ns.with_class(CLASS)))).await?;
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
        let controllers = Controllers::start(&ns, move |_| fault.clone()).await?;
        run_beside(controllers, Box::pin(scenario(ns.with_class(CLASS), lag.clone())))
            .await
            .with_context(|| format!("since the last check: {:?}", lag.take_writes()))?;
        lag.check_faults()
    })
    .await
}

/// After a failure no installation takes the Etcds over, so that they stay as they were.
async fn run_beside(
    mut controllers: Controllers,
    scenario: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<Kills> {
    let result = tokio::select! {
        result = scenario => result,
        error = controllers.ended() => Err(error),
    };
    let kills = controllers.kills();
    result.with_context(|| format!("logs: {}", controllers.keep_logs().display()))?;
    controllers.stop().await?;
    Ok(kills)
}

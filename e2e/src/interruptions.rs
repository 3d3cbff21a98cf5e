//! Controllers that die at each of their writes, and start again. They replace the installed controllers, so a scenario
//! with them needs the cluster alone.

mod controllers;

use anyhow::{Context as _, ensure};

use self::controllers::Controllers;
use crate::{TestNamespace, namespace::run};

/// Runs a scenario in a namespace while the controllers die at their writes. Fails if one of the controllers
/// `victims` was never killed.
pub async fn run_interrupted<F, Fut>(name: &str, victims: &[&str], scenario: F) -> anyhow::Result<()>
where
    F: FnOnce(TestNamespace) -> Fut,
    Fut: Future<Output = anyhow::Result<()>>,
{
    run(name, |ns| async move {
        let mut controllers = Controllers::start(&ns.client).await?;
        let result = tokio::select! {
            result = Box::pin(scenario(ns)) => result,
            error = controllers.ended() => Err(error),
        };
        let kills = controllers.kills();
        eprintln!("killed: {kills:?}");
        let result = result.with_context(|| format!("logs: {}", controllers.keep_logs().display()));
        controllers.stop().await?;
        result?;
        for victim in victims {
            ensure!(kills.get(victim) > Some(&0), "{victim} was never killed");
        }
        Ok(())
    })
    .await
}

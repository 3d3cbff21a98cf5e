//! Controllers that die at each of their writes, and start again: that only delays what was to be done. With fixed flows, and
//! with edits that a seed chooses. In a program of its own, because it replaces the controllers of all clusters.

mod controllers;
mod drill;
mod edits;
mod flows;
mod shaker;
mod tasks;

use anyhow::Context as _;
use e2e::{TestNamespace, namespace::run};

use crate::controllers::Controllers;

/// Runs a scenario in a namespace while the controllers die at their writes.
async fn run_interrupted<F, Fut>(name: &str, scenario: F) -> anyhow::Result<()>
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
        result
    })
    .await
}

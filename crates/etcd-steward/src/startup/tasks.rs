//! The steward's tasks: all of them stop when one fails.

use std::{
    panic::AssertUnwindSafe,
    sync::{Arc, OnceLock},
    time::Duration,
};

use anyhow::{anyhow, bail};
use futures::FutureExt as _;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{error, warn};

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Default)]
pub(super) struct Tasks {
    /// Is cancelled when all tasks have to stop.
    pub(super) shutdown: CancellationToken,
    tracker: TaskTracker,
    first_error: Arc<OnceLock<anyhow::Error>>,
}

impl Tasks {
    pub(super) fn new(shutdown: CancellationToken) -> Self {
        Self {
            shutdown,
            ..Self::default()
        }
    }

    /// Spawns a task that runs until the shutdown. If it panics all tasks stop: a steward must not seem to
    /// work when a part of it doesn't.
    pub(super) fn spawn(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        self.spawn_fallible(name, work.map(Ok));
    }

    /// Spawns a task that may fail. An error stops all tasks, as a panic does.
    pub(super) fn spawn_fallible(
        &self,
        name: &'static str,
        work: impl Future<Output = anyhow::Result<()>> + Send + 'static,
    ) {
        let tasks = self.clone();
        self.tracker.spawn(async move {
            let error = match AssertUnwindSafe(work).catch_unwind().await {
                Ok(Ok(())) => return,
                Ok(Err(error)) => error.context(name),
                Err(_) => anyhow!("{name}: panicked, see the log above"),
            };
            error!("a part of the steward failed, stopping: {error:#}");
            let _ = tasks.first_error.set(error);
            tasks.shutdown.cancel();
        });
    }

    /// Waits for the shutdown, and then until all tasks have stopped. Returns the error that caused the
    /// shutdown, if one did.
    pub(super) async fn finished(self) -> anyhow::Result<()> {
        self.shutdown.cancelled().await;
        self.tracker.close();
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, self.tracker.wait())
            .await
            .is_err()
        {
            warn!("some tasks didn't stop within {SHUTDOWN_TIMEOUT:?}");
        }
        match self.first_error.get() {
            Some(error) => bail!("{error:#}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_failing_task_stops_all() {
        let failing = Tasks::default();
        let bystander = failing.shutdown.clone();
        failing.spawn("bystander", async move {
            bystander.cancelled().await;
        });
        failing.spawn_fallible("API", async { bail!("address in use") });
        assert_eq!(
            failing.finished().await.unwrap_err().to_string(),
            "API: address in use"
        );

        let panicking = Tasks::default();
        panicking.spawn("monitor", async { panic!("bug") });
        let error = panicking.finished().await.unwrap_err().to_string();
        assert!(error.contains("monitor: panicked"), "{error}");

        let stopped = Tasks::default();
        stopped.spawn("API", async {});
        stopped.shutdown.cancel();
        assert!(stopped.finished().await.is_ok());
    }
}

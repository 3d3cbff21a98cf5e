//! Stops the storage engine on a signal, so that it removes what it hasn't finished.

use std::{ops::ControlFlow, time::Duration};

use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::{error::CliError, exit::Exit};

/// How long the storage engine has to notice a signal. It doesn't while it waits for a silent store.
const GRACE: Duration = Duration::from_secs(3);

/// Whether the process got a signal to stop.
#[derive(Debug, Clone)]
pub(crate) struct Interrupt(CancellationToken);

impl Interrupt {
    /// Starts to listen for SIGINT and SIGTERM. A second signal ends the process at once.
    pub(super) fn listen() -> Result<Self, CliError> {
        let listen = |kind| signal(kind).map_err(CliError::io("listen for signals"));
        let (mut interrupt, mut terminate) =
            (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
        let token = CancellationToken::new();
        let this = Self(token.clone());
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    _ = interrupt.recv() => {}
                    _ = terminate.recv() => {}
                }
                if token.is_cancelled() {
                    std::process::exit(Exit::Failed as i32);
                }
                token.cancel();
            }
        });
        Ok(this)
    }

    /// Runs a command that may be given up at any point. As the first process of a container, it would ignore signals
    /// otherwise.
    pub(crate) async fn or(command: impl Future<Output = Result<Exit, CliError>>) -> Result<Exit, CliError> {
        Self::listen()?.unless_stopped(command).await?
    }

    /// Gives `work` up at a signal.
    pub(super) async fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Result<T, CliError> {
        self.0
            .run_until_cancelled(work)
            .await
            .ok_or(CliError::Interrupted)
    }

    /// Runs work that stops at a signal and cleans up, and gives it up if that doesn't happen soon.
    pub(super) async fn with_grace<T>(
        &self,
        work: impl Future<Output = Result<T, CliError>>,
    ) -> Result<T, CliError> {
        let overdue = async {
            self.0.cancelled().await;
            tokio::time::sleep(GRACE).await;
        };
        tokio::select! {
            done = Box::pin(work) => done,
            () = overdue => Err(CliError::Interrupted),
        }
    }

    /// What the storage engine is to do next.
    pub(super) fn control_flow(&self) -> ControlFlow<()> {
        if self.0.is_cancelled() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }
}

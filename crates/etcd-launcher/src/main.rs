//! `etcd-launcher`: runs etcd in its container. The library has the rest.

use std::{process::ExitCode, time::Duration};

use clap::{Parser, Subcommand};
use etcd_launcher::{install, launcher, preflight};
use tracing::level_filters::LevelFilter;

/// Starts and stops etcd at the request of the steward in the same pod, and answers the probes of the etcd container.
#[derive(Debug, Parser)]
#[command(name = "etcd-launcher", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Copy this program to a folder that the etcd container shares.
    Install(install::Args),
    /// Start and stop etcd at the steward's request. This is the entry point of the etcd container.
    Run(launcher::Args),
    /// Start an etcd without data or peers, to see whether it accepts its options.
    Preflight(preflight::Args),
    /// Sleep for some seconds. This keeps druidctl's pods running, because their images contain no `sleep`.
    Sleep { seconds: u64 },
}

#[tokio::main]
async fn main() -> ExitCode {
    match run(Cli::parse().command).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&error),
    }
}

async fn run(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Install(args) => install::run(&args, "etcd-launcher"),
        Command::Preflight(args) => preflight::run(args).await,
        Command::Sleep { seconds } => {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            Ok(())
        }
        Command::Run(args) => {
            // The form of all of Druid's logs.
            tracing_subscriber::fmt()
                .json()
                .flatten_event(true)
                .with_max_level(LevelFilter::INFO)
                .init();
            launcher::run(args).await
        }
    }
}

#[expect(clippy::print_stderr, reason = "the log may not have been set up")]
fn fail(error: &anyhow::Error) -> ExitCode {
    eprintln!("etcd-launcher: {error:#}");
    ExitCode::FAILURE
}

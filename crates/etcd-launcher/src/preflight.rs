//! Starts an etcd of its own, without data or peers, to see whether it accepts some options. Preflight pods run this.

use std::{
    fs,
    io::{self, BufReader},
    net::SocketAddr,
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context as _, bail};
use serde_json::{Map, Value, json};
use tokio::{
    process::Command,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use crate::{client::get_status, etcd_log};

/// An etcd without data serves within a second, unless its node is very busy.
const START_TIMEOUT: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Arguments of the command.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// etcd's options as JSON, without those for its name, its data and its peers.
    #[arg(long)]
    options: String,
    /// The folder in which etcd gets a temporary data directory.
    #[arg(long)]
    folder: PathBuf,
    /// Address at which etcd serves its health checks.
    #[arg(long)]
    etcd_health: SocketAddr,
}

/// Succeeds once etcd is ready, and fails with etcd's error if it exits first.
pub async fn run(args: Args) -> anyhow::Result<()> {
    let folder = tempfile::tempdir_in(&args.folder).context("failed to create a folder for etcd")?;
    let mut options: Map<String, Value> = serde_json::from_str(&args.options).context("invalid --options")?;
    options.insert("data-dir".to_owned(), json!(folder.path().join("data")));
    options.insert(
        "listen-metrics-urls".to_owned(),
        json!(format!("http://{}", args.etcd_health)),
    );
    let config = folder.path().join("etcd.conf.yaml");
    fs::write(&config, Value::Object(options).to_string()).context("failed to write etcd's options")?;

    let (log, stderr) = io::pipe()?;
    let mut etcd = Command::new("etcd")
        .arg("--config-file")
        .arg(config)
        .stderr(stderr)
        .spawn()
        .context("failed to start etcd")?;
    let error = spawn_blocking(|| etcd_log::forward(BufReader::new(log), io::stderr()));
    let is_ready = async {
        while !get_status(args.etcd_health, "/readyz")
            .await
            .is_ok_and(|status| status.is_success())
        {
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        status = etcd.wait() => {
            let status = status?;
            let cause = error.await?.unwrap_or_else(|| status.to_string());
            bail!("etcd doesn't start with the configured options: {cause}")
        }
        ready = timeout(START_TIMEOUT, is_ready) => {
            etcd.kill().await?;
            ready.context("etcd doesn't become ready with the configured options")
        }
    }
}

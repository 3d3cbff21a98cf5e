//! `launch`: the launcher within this program, for pods that were written before `etcd-launcher` existed.

use std::{net::SocketAddr, path::PathBuf};

use api::{port, steward::path};
use etcd_launcher::launcher;
use service::telemetry::{self, TelemetryConfig};

/// Flags of `launch`: those of `etcd-launcher run`, with the defaults of a member's pod.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Socket of the steward. etcd's configuration file is written beside it.
    #[arg(long, default_value = path::SOCKET)]
    socket: PathBuf,
    /// The etcd binary; looked up in PATH.
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,
    /// The data volume, for the exit record.
    #[arg(long, default_value = path::DATA)]
    volume: PathBuf,
    /// Ignored: the steward looks for etcd's configuration file beside the socket.
    #[arg(long = "run", value_name = "FOLDER", default_value = path::RUN)]
    _run: PathBuf,
    /// Address of the probes.
    #[arg(long, default_value = "0.0.0.0:9095")]
    listen: SocketAddr,
    /// Address at which etcd serves health and metrics in plain HTTP.
    #[arg(long, default_value_t = SocketAddr::from(([127, 0, 0, 1], port::ETCD_METRICS)))]
    etcd_health: SocketAddr,
    /// Seconds that etcd may take to stop. Less than the pod's grace period.
    #[arg(long, default_value_t = 25)]
    grace: u64,
}

pub async fn run(args: Args) -> anyhow::Result<()> {
    let _telemetry = telemetry::init("etcd-launcher", &TelemetryConfig::default())?;
    launcher::run(launcher::Args {
        socket: args.socket,
        etcd: args.etcd,
        volume: args.volume,
        listen: args.listen,
        etcd_health: args.etcd_health,
        grace: args.grace,
        hang_timeout: launcher::HANG_TIMEOUT_SECONDS,
    })
    .await
}

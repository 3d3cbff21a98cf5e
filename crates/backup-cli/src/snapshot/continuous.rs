//! `snapshot` without `--once`: backs a running etcd up until it is stopped.

use std::{net::SocketAddr, path::Path, sync::Arc, time::Duration};

use etcd_backup::{
    continuous::{
        BackupDependencies, BackupHandle, BackupMetrics, BackupOwner, BackupSettings, Cluster, SnapshotMarks,
    },
    etcd::{CALL_TIMEOUT, call, endpoints::Endpoints, session::Session, target::Target},
};
use file_system::space::is_out_of_space;
use process_basics::{
    error_chain,
    health::{self, Readiness, ServerConfig},
    metrics::Registry,
    signal,
    telemetry::{self, LogFormat, TelemetryConfig},
};
use snapstore::{ErrorKind, SnapshotKind, SnapshotName, SnapshotStore, retention::KeepFulls};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use user_input::{schedule::Schedule, time_flags};

use super::scratch::Scratch;
use crate::{
    error::{CliError, failed},
    exit::Exit,
    retention::RetentionArgs,
};

/// How long a steward that is told to stop tries to store the last writes. The kubelet waits 30 s by default.
const LAST_DELTA_TIMEOUT: Duration = Duration::from_secs(20);

/// Registers all metrics of the program, and returns those of the backups.
pub type RegisterMetrics = fn(&Registry) -> BackupMetrics;

#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(mut_arg("once", |once| once.conflicts_with_all(["Continuous", "RetentionArgs"])))]
pub struct Args {
    #[command(flatten)]
    pub(crate) snapshot: super::Args,
    #[command(flatten, next_help_heading = "Without --once")]
    continuous: Continuous,
    #[command(flatten)]
    retention: RetentionArgs,
    /// Format of the logs: `text` or `json`.
    #[arg(long, value_name = "FORMAT", env = "DRUID_LOG_FORMAT", default_value = "text")]
    log_format: String,
    /// Filter directives for logs.
    #[arg(long, value_name = "FILTER", env = "DRUID_LOG_FILTER", default_value = "info")]
    log_filter: String,
}

#[derive(Debug, clap::Args)]
struct Continuous {
    /// Cron schedule of the full snapshots. Default: every hour.
    #[arg(long, value_name = "SCHEDULE")]
    full_snapshot_schedule: Option<Schedule>,
    /// How often new writes are stored. Default: 20s.
    #[arg(long, value_name = "DURATION", value_parser = time_flags::seconds::<u64, 1>)]
    delta_snapshot_period: Option<u64>,
    /// Time limit for etcd to send a full snapshot. Default: 15m.
    #[arg(long, value_name = "DURATION", value_parser = time_flags::seconds::<u64, 1>)]
    snapshot_timeout: Option<u64>,
    /// Let retention continue although this full snapshot has lost most keys. The log shows the snapshot's name.
    #[arg(long, value_name = "SNAPSHOT")]
    accept_fewer_keys: Option<SnapshotName>,
    /// Address for health checks and metrics, in plain HTTP.
    #[arg(long, value_name = "ADDRESS", default_value_t = SocketAddr::from(([127, 0, 0, 1], 8081)))]
    listen_health: SocketAddr,
}

pub(crate) async fn run(args: Args, metrics: RegisterMetrics) -> Result<Exit, CliError> {
    let logs = TelemetryConfig {
        log_format: LogFormat::try_from(args.log_format.clone())
            .map_err(|error| CliError::Usage(format!("--log-format: {error}")))?,
        log_filter: args.log_filter.clone(),
        otlp_endpoint: None,
    };
    let _telemetry = telemetry::init("etcd-steward", &logs).map_err(failed)?;
    let stop = signal::shutdown().map_err(CliError::io("listen for signals"))?;
    let temp = &args.snapshot.temp_dir;
    let scratch = match Scratch::new(temp) {
        // Retention may free this disk, so the steward continues without a folder of its own.
        Err(error) if is_out_of_space(&error) => None,
        made => Some(made.map_err(CliError::io(format!("make a folder in {}", temp.display())))?),
    };
    let Some(checked) = stop.run_until_cancelled(Box::pin(check(&args))).await else {
        return Ok(Exit::Done);
    };
    let (endpoints, store) = checked?;

    let (registry, shutdown) = (Registry::default(), CancellationToken::new());
    let (owner, backups) = BackupOwner::new(BackupDependencies {
        store,
        secondary: None,
        settings: settings(&args, scratch.as_ref().map_or(temp, Scratch::path)),
        cluster: Cluster::Standalone(endpoints),
        metrics: metrics(&registry),
    });
    let address = ServerConfig {
        bind_address: args.continuous.listen_health.ip().to_string(),
        port: args.continuous.listen_health.port(),
    };
    let served = health::serve(&address, Readiness::default(), registry, shutdown.clone()).await;
    served.map_err(|error| failed(format!("{}: choose another --listen-health", error_chain(&error))))?;
    let stopping = async {
        stop.cancelled().await;
        store_last_writes(&backups).await;
        shutdown.cancel();
    };
    tokio::join!(owner.run(shutdown.clone()), stopping);
    Ok(Exit::Done)
}

/// Tries all that backups need, so that a mistake ends the command while somebody looks at it. Later faults are retried.
async fn check(args: &Args) -> Result<(Arc<Endpoints>, Arc<SnapshotStore>), CliError> {
    let store = args.snapshot.common.store.open()?;
    let (endpoints, answer) = args.snapshot.etcd.reach().await?;
    let url = endpoints.chosen().url.clone();
    // Like a snapshot, the list of users needs the role root.
    let list_users = |mut client: etcd_client::Client| async move {
        call("list the users", CALL_TIMEOUT, client.user_list()).await
    };
    let listed = Session::new(Target::Endpoints(Arc::clone(&endpoints)))
        .request(list_users)
        .await;
    if let Err(error) = listed {
        return Err(endpoints.chosen().diagnose(error).await.into());
    }
    store.check_secrets()?;
    store.list_newest().await?;
    match store.probe(&format!("{:016x}", rand::random::<u64>())).await {
        // Only a running steward deletes old backups.
        Err(error) if error.kind() == ErrorKind::StoreFull => {
            warn!(error = error_chain(&error), "the store is full");
            return Ok((endpoints, store));
        }
        probed => probed?,
    };
    info!(
        url,
        version = answer.version,
        revision = answer.revision,
        store = store.location(),
        "checked the access to etcd and to the store"
    );
    Ok((endpoints, store))
}

/// The settings of an Etcd that names only a store, changed by the flags.
fn settings(args: &Args, temp: &Path) -> BackupSettings {
    let defaults = BackupSettings::new(temp.to_owned());
    let (flags, retention) = (&args.continuous, args.retention.policy());
    BackupSettings {
        schedule: flags.full_snapshot_schedule.clone().unwrap_or(defaults.schedule),
        delta_period: flags
            .delta_snapshot_period
            .map(Duration::from_secs)
            .or(defaults.delta_period),
        timeout: flags
            .snapshot_timeout
            .map_or(defaults.timeout, Duration::from_secs),
        compression: args.snapshot.compression,
        retention,
        retention_period: defaults
            .retention_period
            .filter(|_| retention.fulls != KeepFulls::All),
        accepted_loss: flags.accept_fewer_keys.clone(),
        ..defaults
    }
}

async fn store_last_writes(backups: &BackupHandle) {
    if !backups.accepts_requests() {
        return;
    }
    match timeout(
        LAST_DELTA_TIMEOUT,
        backups.take(SnapshotKind::Delta, SnapshotMarks::default()),
    )
    .await
    {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => warn!(error = error_chain(&error), "failed to back up the last writes"),
        Err(_) => warn!("failed to back up the last writes within {LAST_DELTA_TIMEOUT:?}"),
    }
}

//! `druidctl snapshot`.

use std::{
    io::{self, IsTerminal as _},
    time::Duration,
};

use api::v1alpha1::{EtcdOpsTask, SnapshotType};
use kube::{ResourceExt as _, api::DeleteParams};
use user_input::time_flags;

use super::{create, manifest, outcome, status_line, submit};
use crate::{
    cluster::Connection,
    error::{Outcome, Result, refuse},
    progress::{Progress, watch},
    target::Target,
};

/// How long a command that only reads waits for a delta snapshot. Another task may be ahead of it.
const LAST_WRITES_TIMEOUT: Duration = Duration::from_secs(20);

/// Flags of `snapshot`.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct Args {
    /// The Etcd, as NAME or NAMESPACE/NAME.
    name: String,
    /// Take a full snapshot. This is the default.
    #[arg(long, conflicts_with = "delta")]
    full: bool,
    /// Take a delta snapshot: the changes since the last snapshot.
    #[arg(long)]
    delta: bool,
    /// Mark the snapshot as the last one before the cluster is moved or deleted.
    #[arg(long = "final", conflicts_with = "delta")]
    is_final: bool,
    /// Accept the snapshot even if it contains far fewer keys than expected, so that it can replace older backups.
    #[arg(long, conflicts_with = "delta")]
    accept_fewer_keys: bool,
    /// Time after which the snapshot fails: at least 10s. For a full snapshot, the API server also refuses anything
    /// below 2m. Default: 15m, or 1m with --delta.
    #[arg(long, value_name = "DURATION", value_parser = time_flags::seconds::<i32, 10>)]
    timeout: Option<i32>,
    /// Wait until the snapshot is stored or has failed. This is the default on a terminal.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    mode: super::Mode,
}

pub(crate) async fn run(connection: &Connection, args: &Args) -> Result<Outcome> {
    let target = connection.etcd(&args.name).await?;
    let mut mode = args.mode;
    // A script gets the task's name at once, unless it asks to wait.
    mode.no_wait |= !args.wait && !io::stdout().is_terminal();
    submit(&target, task(&target.name, args)?, mode).await
}

/// Has the writes since the last snapshot stored, as a rewind does first. The task is deleted again.
pub(crate) async fn store_last_writes(target: &Target) -> Result<()> {
    let (progress, delta) = (
        Progress::start(),
        Args {
            delta: true,
            ..Args::default()
        },
    );
    progress.show_on_terminal("storing the newest writes");
    let mut last = create(target, &task(&target.name, &delta)?).await?;
    let name = last.name_any();
    let ended = watch(&target.scope, &name, |task: Option<EtcdOpsTask>| {
        if let Some(task) = task {
            last = task;
        }
        Ok(outcome(&last))
    });
    let ended = tokio::time::timeout(LAST_WRITES_TIMEOUT, ended).await;
    // Otherwise it is deleted when its time to live is over.
    let _ = target
        .scope
        .api::<EtcdOpsTask>()
        .delete(&name, &DeleteParams::default())
        .await;
    match ended.ok().transpose()? {
        Some(Outcome::Success) => Ok(()),
        _ => refuse(status_line(&last)),
    }
}

fn task(etcd: &str, args: &Args) -> Result<EtcdOpsTask> {
    let type_ = if args.delta {
        SnapshotType::Delta
    } else {
        SnapshotType::Full
    };
    let mut config = serde_json::json!({"type": type_});
    if args.is_final {
        config["isFinal"] = true.into();
    }
    if args.accept_fewer_keys {
        config["acceptFewerKeys"] = true.into();
    }
    if let Some(seconds) = args.timeout {
        let field = if args.delta {
            "timeoutSecondsDelta"
        } else {
            "timeoutSecondsFull"
        };
        config[field] = seconds.into();
    }
    manifest(
        etcd,
        type_.as_str(),
        &serde_json::json!({"onDemandSnapshot": config}),
        None,
    )
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn config(args: &Args) -> Value {
        let task = serde_json::to_value(task("main", args).unwrap()).unwrap();
        task["spec"]["config"]["onDemandSnapshot"].clone()
    }

    #[test]
    fn builds_the_task_from_flags() {
        let created = task("main", &Args::default()).unwrap();
        assert_eq!(created.metadata.generate_name.as_deref(), Some("main-full-"));
        assert_eq!(created.spec.etcd_name.as_deref(), Some("main"));
        let full = json!({"type": "full", "timeoutSecondsDelta": 60, "timeoutSecondsFull": 900});
        assert_eq!(config(&Args::default()), full);
        let last = Args {
            is_final: true,
            timeout: Some(1200),
            ..Args::default()
        };
        assert_eq!(
            config(&last),
            json!({"type": "full", "isFinal": true, "timeoutSecondsDelta": 60, "timeoutSecondsFull": 1200})
        );
        let accepting = Args {
            accept_fewer_keys: true,
            ..Args::default()
        };
        assert_eq!(
            config(&accepting),
            json!({"type": "full", "acceptFewerKeys": true, "timeoutSecondsDelta": 60, "timeoutSecondsFull": 900})
        );
        let delta = Args {
            delta: true,
            timeout: Some(10),
            ..Args::default()
        };
        assert_eq!(
            config(&delta),
            json!({"type": "delta", "timeoutSecondsDelta": 10, "timeoutSecondsFull": 900})
        );
    }
}

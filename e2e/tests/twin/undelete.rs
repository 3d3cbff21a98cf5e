//! Runs `etcd-steward objects restore`, and kills it if the plan says so.

use std::{
    fs::{self, File},
    process::ExitStatus,
    time::Duration,
};

use anyhow::{Context as _, Result};
use etcd_client::{EventType, WatchOptions, WatchStream};
use tokio::{process::Command, select, time::sleep};

use crate::{
    control_plane::{COPY, ControlPlane},
    plan::Kill,
};

const TIMEOUT: Duration = Duration::from_mins(4);

/// Returns the status of the run that has ended by itself.
pub(crate) async fn undelete(
    plane: &ControlPlane,
    selection: &str,
    kill: Option<Kill>,
) -> Result<ExitStatus> {
    let line = format!("objects restore {selection} --yes");
    if let Some(kill) = kill {
        // The watch has to begin before the command does.
        let mut etcd = etcd_client::Client::connect([plane.etcd.endpoints()], None).await?;
        let changes = etcd
            .watch("/registry/", Some(WatchOptions::new().with_prefix()))
            .await?;
        if let Some(status) = run(plane, &line, moment(kill, changes)).await? {
            return Ok(status);
        }
    }
    let too_late = async {
        sleep(TIMEOUT).await;
        Ok(())
    };
    run(plane, &line, too_late)
        .await?
        .with_context(|| format!("the undelete hasn't ended in {TIMEOUT:?}"))
}

/// Returns no status if the command was killed, because `deadline` came first.
async fn run(
    plane: &ControlPlane,
    line: &str,
    deadline: impl Future<Output = Result<()>>,
) -> Result<Option<ExitStatus>> {
    plane.note(&format!("etcd-steward {line}"));
    let path = plane.etcd.path("undelete.log");
    let output = File::create(&path)?;
    let mut child = Command::from(plane.etcd.command(&line.split(' ').collect::<Vec<_>>())?)
        .stdout(output.try_clone()?)
        .stderr(output)
        .kill_on_drop(true)
        .spawn()?;
    let status = select! {
        status = child.wait() => Some(status?),
        reached = deadline => {
            reached?;
            child.kill().await?;
            None
        }
    };
    let end = status.map_or_else(|| "killed".to_owned(), |status| status.to_string());
    plane.note(&format!("{end}\n{}", fs::read_to_string(path)?));
    Ok(status)
}

async fn moment(kill: Kill, changes: WatchStream) -> Result<()> {
    let delay = match kill {
        Kill::AfterStart(delay) => delay,
        Kill::AfterFirstWrite(delay) => {
            first_write(changes).await?;
            delay
        }
    };
    sleep(delay).await;
    Ok(())
}

/// Waits for a write to an object of the copy. In a terminating namespace, that may be one of Kubernetes.
async fn first_write(mut changes: WatchStream) -> Result<()> {
    loop {
        let response = changes.message().await?.context("etcd has ended the watch")?;
        let writes = response
            .events()
            .iter()
            .filter(|event| event.event_type() == EventType::Put);
        let mut keys = writes.filter_map(|event| event.kv()?.key_str().ok());
        if keys.any(|key| key.contains(COPY) && !key.starts_with("/registry/events/")) {
            return Ok(());
        }
    }
}

//! Copies volumes, and rolls them back.

use std::{path::Path, process::Command};

use anyhow::ensure;
use etcd_client::Client;
use serde_json::json;
use tempfile::TempDir;
use testkit::{
    member::Member,
    rig::{Rig, Setup, put_key},
};
use tokio::task::JoinSet;

/// Number of keys that are written after the state to which a volume is put back.
pub(crate) const NEW_KEYS: usize = 1000;

/// Copies a member's volume.
pub(crate) fn copy_volume(member: &Member) -> anyhow::Result<TempDir> {
    let copy = tempfile::tempdir()?;
    copy_all(&member.volume(), copy.path())?;
    Ok(copy)
}

fn copy_all(from: &Path, to: &Path) -> anyhow::Result<()> {
    let status = Command::new("cp")
        .arg("-a")
        .arg(from.join("."))
        .arg(to)
        .status()?;
    ensure!(status.success(), "cp {}: {status}", from.display());
    Ok(())
}

pub(crate) fn roll_back_volume(member: &Member, copy: &TempDir) -> anyhow::Result<()> {
    member.wipe_volume()?;
    copy_all(copy.path(), &member.volume())
}

/// Writes the keys `/more/0`, `/more/1`… concurrently.
pub(crate) async fn put_new_keys(client: Client) -> anyhow::Result<()> {
    const CONCURRENCY: usize = 20;
    let mut tasks = JoinSet::new();
    for first in 0..CONCURRENCY {
        let mut client = client.clone();
        tasks.spawn(async move {
            for number in (first..NEW_KEYS).step_by(CONCURRENCY) {
                put_key(&mut client, &format!("/more/{number}"), "value").await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    Ok(())
}

pub(crate) async fn wait_until_rejoined(rig: &Rig, member: usize, before: u64) -> anyhow::Result<()> {
    rig.wait_until_rejoined(member, before, 10).await?;
    let member = &rig.members[member];
    ensure!(
        member.count_keys("/more/").await? == i64::try_from(NEW_KEYS)?,
        "keys are missing"
    );
    rig.wait_until_all_vote().await
}

/// Starts members with EtcdMembers and Leases, and a heartbeat every second.
pub(crate) async fn with_leases(size: usize) -> anyhow::Result<Rig> {
    let rig = Rig::start(Setup {
        steward: json!({"heartbeat": "1s"}),
        ..Setup::without_backups(size, "3.6")
    })
    .await?;
    Ok(rig)
}

/// Waits until a member's Lease has at least this raft index.
pub(crate) async fn wait_until_recorded(rig: &Rig, member: usize, index: u64) -> anyhow::Result<()> {
    let client = rig.members[member].client().await?;
    rig.wait_until("the Lease has the index", async || {
        // The newest index is only recorded after a later write.
        client.clone().put("/tick", "", None).await?;
        let recorded = rig.api.raft_index(&rig.members[member].name)?;
        ensure!(recorded >= index, "{recorded} of {index}");
        Ok(())
    })
    .await?;
    rig.members[member].count_keys("/tick").await?;
    Ok(())
}

pub(crate) async fn raft_index(member: &Member) -> anyhow::Result<u64> {
    Ok(member.client().await?.status().await?.raft_index())
}

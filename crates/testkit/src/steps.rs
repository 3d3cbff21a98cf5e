//! Steps that several scenarios take with a rig.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, time::Duration};

use anyhow::ensure;
use serde_json::Value;
use tokio::time::timeout;

use crate::{member::Member, rig::Rig};

/// Waits until all members have recorded the cluster ID.
pub async fn wait_until_recorded(rig: &Rig) -> anyhow::Result<()> {
    let cluster = rig.members[0].cluster_id().await?;
    rig.wait_until("the cluster is recorded", async || {
        for member in &rig.members {
            let identity = fs::read_to_string(member.volume().join("identity.json"))?;
            ensure!(identity.contains(&format!("\"{cluster:x}\"")), "{identity}");
        }
        rig.check_etcd_members(cluster)
    })
    .await
}

/// Writes a shell script named `etcd` into a folder, for a member's `path_prefix`.
pub fn install_fake_etcd(folder: &Path, script: &str) -> anyhow::Result<()> {
    let file = folder.join("etcd");
    fs::write(&file, format!("#!/bin/sh\n{script}\n"))?;
    Ok(fs::set_permissions(&file, fs::Permissions::from_mode(0o755))?)
}

/// Alters the first entry in etcd's log that has `text`.
pub fn damage_log(member: &Member, text: &str) -> anyhow::Result<()> {
    let mut files = fs::read_dir(member.data_dir().join("member/wal"))?;
    files.try_for_each(|file| {
        let path = file?.path();
        let mut bytes = fs::read(&path)?;
        let found = memchr::memmem::find(&bytes, text.as_bytes());
        if let Some(at) = found {
            bytes[at] ^= 1;
            fs::write(&path, bytes)?;
        }
        anyhow::Ok(())
    })
}

/// Kills the third member and removes it from the cluster. Returns the ID that it had.
pub async fn kill_and_remove_third(rig: &mut Rig) -> anyhow::Result<u64> {
    let removed = rig.members[2].id().await?;
    rig.members[2].kill();
    // etcd refuses until it has been connected to the others for some seconds.
    rig.wait_until("it is removed", async || {
        let mut client = rig.members[0].client().await?;
        let listed = client.member_list().await?;
        if listed.members().iter().any(|member| member.id() == removed) {
            timeout(Duration::from_secs(8), client.member_remove(removed)).await??;
        }
        Ok(())
    })
    .await?;
    Ok(removed)
}

/// The first member's status from `GET /member`.
pub async fn status(rig: &Rig) -> anyhow::Result<Value> {
    Ok(rig.members[0].call("GET", "/member").await?.1)
}

/// Fails unless `result` is an error whose message, with its causes, has this text.
pub fn expect_error<T>(result: Result<T, impl Into<anyhow::Error>>, text: &str) -> anyhow::Result<()> {
    let Err(error) = result else {
        anyhow::bail!("expected an error with {text:?}, got none");
    };
    let error: anyhow::Error = error.into();
    anyhow::ensure!(
        format!("{error:#}").contains(text),
        "expected {text:?}, got: {error:#}"
    );
    Ok(())
}

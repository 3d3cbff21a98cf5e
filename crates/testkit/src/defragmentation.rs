//! Defragmentation under load, and its checks.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use e2e::probe::{is_overloaded, max_gap};
use serde_json::{Value, json};

use crate::{
    rig::{Rig, Setup},
    writer::Writer,
};

pub const DEFRAGMENT: &str = "/maintenance/defrag";

/// While databases of this size are defragmented, writes continue, and there is at most one election.
pub async fn writes_go_on(mebibytes: usize) -> anyhow::Result<()> {
    let rig = Rig::start(Setup {
        backup: Value::Null,
        options: json!({"quota-backend-bytes": 4_u64 << 30}),
        ..Setup::default()
    })
    .await?;
    rig.fill("/large/", mebibytes).await?;
    // Compaction makes a part of the database reclaimable.
    let revision = rig.fill("/large/", mebibytes / 4).await?;
    rig.compact(revision).await?;
    let leader = rig.leader().await?;
    let term = rig.members[leader].client().await?.status().await?.raft_term();
    let writer = Writer::start(&rig, Duration::from_millis(50)).await?;
    let (status, answer) = rig.members[leader].call("POST", DEFRAGMENT).await?;
    let (_, gap) = writer.stop().await?;
    ensure!(
        status == 200 && answer["state"] == "Succeeded",
        "{status}: {answer}"
    );
    for member in answer["result"]["members"].as_array().context("members")? {
        let bytes = |field: &str| member[field].as_i64().unwrap_or(0);
        ensure!(bytes("dbSizeAfterBytes") < bytes("dbSizeBeforeBytes"), "{answer}");
    }
    ensure!(gap < max_gap(Duration::from_secs(1)), "no write for {gap:?}");
    let now = rig.members[leader].client().await?.status().await?.raft_term();
    let elections = if is_overloaded() { 10 } else { 1 };
    ensure!(now <= term + elections, "{} elections", now - term);
    Ok(())
}

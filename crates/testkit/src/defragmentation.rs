//! Defragmentation under load, and its checks.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::{
    rig::{Rig, Setup},
    writer::Writer,
};

pub const DEFRAGMENT: &str = "/maintenance/defrag";

/// While databases of this size are defragmented, writes continue, and there is at most one election.
/// Returns the longest time without a write.
pub async fn writes_go_on(mebibytes: usize) -> anyhow::Result<Duration> {
    let rig = Rig::start(
        Setup {
            backup: Value::Null,
            options: json!({"quota-backend-bytes": 4_u64 << 30}),
            ..Setup::default()
        }
        .with_steady_leader(),
    )
    .await?;
    rig.fill("/large/", mebibytes).await?;
    // Compaction makes a part of the database reclaimable.
    let revision = rig.fill("/large/", mebibytes / 4).await?;
    rig.compact(revision).await?;
    let leader = rig.leader().await?;
    let term = rig.term().await?;
    let writer = Writer::start(&rig, Duration::from_millis(50)).await?;
    let (status, answer) = rig.members[leader].call("POST", DEFRAGMENT).await?;
    writer.wait_for_writes(5).await?;
    writer.stop().await?;
    writer.check_durability().await?;
    ensure!(
        status == 200 && answer["state"] == "Succeeded",
        "{status}: {answer}"
    );
    for member in answer["result"]["members"].as_array().context("members")? {
        let bytes = |field: &str| member[field].as_i64().unwrap_or(0);
        ensure!(bytes("dbSizeAfterBytes") < bytes("dbSizeBeforeBytes"), "{answer}");
    }
    let elections = rig.term().await? - term;
    ensure!(elections <= 1, "{elections} elections");
    check_order(&rig)?;
    Ok(writer.take_outages().longest_gap)
}

/// Checks in etcd's logs that each member was defragmented, none while it led, and no two at the same time.
pub fn check_order(rig: &Rig) -> anyhow::Result<()> {
    let mut spans = Vec::new();
    for member in &rig.members {
        let (name, log) = (&member.name, member.launcher_log());
        let (mut leads, mut own) = (false, Vec::new());
        for entry in log
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok())
        {
            let time = || entry["ts"].as_str().unwrap_or_default().parse::<Timestamp>();
            match entry["msg"].as_str().unwrap_or_default() {
                "starting defragment" => {
                    ensure!(!leads, "{name} was defragmented while it led");
                    own.push((time()?, None, name));
                }
                "finished defragment" => own.last_mut().context("an end without a start")?.1 = Some(time()?),
                text if text.contains("became leader at term") => leads = true,
                text if text.contains("became follower at term") => leads = false,
                _ => {}
            }
        }
        ensure!(!own.is_empty(), "{name} wasn't defragmented");
        spans.append(&mut own);
    }
    spans.sort();
    for pair in spans.windows(2) {
        // The last span of a member may have ended after its log was read.
        ensure!(
            pair[0].1.is_none_or(|end| end <= pair[1].0),
            "defragmented together: {pair:?}"
        );
    }
    Ok(())
}

//! Defragmentation on request.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use etcd_client::{AlarmAction, AlarmType, CompactionOptions, DeleteOptions};
use serde_json::{Value, json};
use testkit::{
    defragmentation::{DEFRAGMENT, writes_go_on},
    member::Member,
    rig::{Rig, Setup},
};

#[tokio::test]
async fn writes_go_on_while_all_are_defragmented() -> anyhow::Result<()> {
    writes_go_on(96).await.map(drop)
}

/// A member that takes longer than the timeout is waited for, and defragmented once.
#[tokio::test]
async fn a_slow_member_is_defragmented_once() -> anyhow::Result<()> {
    const CALLS: &str = "etcd_disk_backend_defrag_duration_seconds_count";
    let rig = Rig::start(Setup {
        backup: Value::Null,
        steward: json!({"defragmentationTimeout": "1ms"}),
        ..Setup::default()
    })
    .await?;
    rig.fill("/large/", 48).await?;
    let leader = rig.leader().await?;
    let (status, answer) = rig.members[leader]
        .call("POST", &format!("{DEFRAGMENT}?async=true"))
        .await?;
    ensure!(status == 202, "{status}: {answer}");
    let id = answer["id"].as_str().context("an id")?;
    let mut running = 0;
    let ended = loop {
        let (_, operation) = rig.members[leader]
            .call("GET", &format!("/operations/{id}"))
            .await?;
        let message = operation["progress"]["message"].as_str().unwrap_or_default();
        running += u32::from(message.contains("still running in etcd"));
        if operation["state"] != "Running" {
            break operation;
        }
    };
    ensure!(ended["state"] == "Succeeded", "{ended}");
    ensure!(running > 0, "it was never seen to be running at a server");
    for member in &rig.members {
        let calls = member.etcd_metric(CALLS).await?;
        ensure!(
            (calls - 1.0).abs() < 0.1,
            "{} was defragmented {calls} times",
            member.name
        );
    }
    Ok(())
}

/// Members with little reclaimable space are skipped, with the reason. The others are defragmented.
#[tokio::test]
async fn members_below_the_thresholds_are_skipped() -> anyhow::Result<()> {
    let rig = Rig::start(Setup {
        size: 1,
        backup: Value::Null,
        ..Setup::default()
    })
    .await?;
    let path = format!("{DEFRAGMENT}?minReclaimableBytes={}", 8 << 20);
    rig.fill("/large/", 4).await?;
    let defragment = async || {
        let (status, answer) = rig.members[0].call("POST", &path).await?;
        ensure!(status == 200, "{status}: {answer}");
        anyhow::Ok(answer["result"]["members"][0].clone())
    };
    let below = defragment().await?;
    let reason = below["reason"].as_str().unwrap_or_default();
    ensure!(
        below["skipped"] == true && reason.contains("8388608 bytes"),
        "{below}"
    );
    for _ in 0..5 {
        rig.fill("/large/", 4).await?;
    }
    let revision = rig.put("/last/", 1).await?;
    let physical = Some(CompactionOptions::new().with_physical());
    rig.client().await?.compact(revision, physical).await?;
    rig.wait_until("the compaction is done", async || {
        // etcd counts the free pages anew only when it writes.
        rig.put("/last/", 1).await?;
        let above = defragment().await?;
        ensure!(above["skipped"] == false, "{above}");
        Ok(())
    })
    .await
}

/// Pages that are freed while a snapshot is read count as used until the next write, which the alarm prevents.
#[tokio::test]
async fn a_full_database_that_was_compacted_during_a_snapshot_accepts_writes_again() -> anyhow::Result<()> {
    let rig = Rig::start(Setup {
        size: 1,
        backup: Value::Null,
        options: json!({"quota-backend-bytes": 12 << 20}),
        ..Setup::default()
    })
    .await?;
    let paused = rig.members[0].pause_steward();
    let mut client = rig.client().await?;
    let mut revision = 0;
    for _ in 0..1000 {
        let Ok(put) = client.put("/large", vec![7; 16 << 10], None).await else {
            break;
        };
        revision = put.header().context("a header")?.revision();
    }
    let alarms = client.alarm(AlarmAction::Get, AlarmType::None, None).await?;
    ensure!(!alarms.alarms().is_empty(), "the database isn't full");
    let mut snapshot = rig.client().await?.snapshot().await?;
    snapshot.message().await?;
    let physical = Some(CompactionOptions::new().with_physical());
    client.compact(revision, physical).await?;
    drop((snapshot, paused));
    rig.wait_until("writes are accepted", async || {
        rig.put("/after/", 1).await.map(drop)
    })
    .await
}

/// Pages that were freed while a snapshot was read count as used, so the gain seems to be below the threshold.
#[tokio::test]
async fn a_threshold_does_not_keep_a_full_database_from_being_defragmented() -> anyhow::Result<()> {
    let rig = full_cluster(Setup::without_backups(1, "3.6"), 12).await?;
    let member = &rig.members[0];
    rig.wait_until("the steward has given up", async || {
        ensure!(member.steward_log().contains("failed to free enough space"));
        Ok(())
    })
    .await?;
    let defragment = async || {
        let path = format!("{DEFRAGMENT}?minReclaimableBytes={}", 8 << 20);
        let (status, answer) = member.call("POST", &path).await?;
        ensure!(status == 200, "{status}: {answer}");
        anyhow::Ok(answer["result"]["members"][0].clone())
    };
    let mut client = rig.client().await?;
    let all = Some(DeleteOptions::new().with_prefix());
    let deleted = client.delete("/large/", all).await?;
    // A deletion alone frees nothing, and leases go on expiring in a full cluster.
    let uncompacted = defragment().await?;
    ensure!(uncompacted["skipped"] == true, "{uncompacted}");
    let mut snapshot = rig.client().await?.snapshot().await?;
    snapshot.message().await?;
    let revision = deleted.header().context("a header")?.revision();
    let physical = Some(CompactionOptions::new().with_physical());
    client.compact(revision, physical).await?;
    drop(snapshot);
    let compacted = defragment().await?;
    rig.put("/after/", 1).await.map(drop).context(compacted)
}

/// Each defragmentation moves the leadership, and the next leader finds the alarm too.
#[tokio::test]
async fn members_with_too_much_data_are_not_defragmented_again_and_again() -> anyhow::Result<()> {
    let rig = full_cluster(Setup::without_backups(3, "3.6"), 3).await?;
    let mut client = rig.client().await?;
    tokio::time::sleep(Duration::from_secs(55)).await;
    let logs: String = rig.members.iter().map(Member::steward_log).collect();
    // Lines begin with their time.
    let mut lines: Vec<_> = logs.lines().collect();
    lines.sort_unstable();
    let compaction = lines
        .iter()
        .position(|line| line.contains("maintenance::compaction"));
    let (before, after) = lines.split_at(compaction.context("no compaction")?);
    let count = |lines: &[&str]| lines.concat().matches(" defragmented a member member=").count();
    let alarms = client.alarm(AlarmAction::Get, AlarmType::None, None).await?;
    ensure!(!alarms.alarms().is_empty(), "the alarm was cleared");
    // A steward may find free pages near the quota before it finds the alarm. The compaction is a reason for another try.
    ensure!(
        count(before) <= 3,
        "more than one round before the compaction:\n{logs}"
    );
    ensure!(
        (3..=9).contains(&count(after)),
        "not one round of each steward at most:\n{logs}"
    );
    Ok(())
}

/// A cluster with the alarm NOSPACE: it has `mebibytes` of live data, and a quota of two.
pub(super) async fn full_cluster(setup: Setup, mebibytes: usize) -> anyhow::Result<Rig> {
    // Under its quota etcd may refuse a write early enough for a defragmentation to make room. So the quota comes later.
    let mut rig = Rig::start(setup).await?;
    rig.fill("/large/", mebibytes).await?;
    rig.kill_all();
    rig.change_options(json!({"quota-backend-bytes": 2 << 20}))?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    rig.wait_until("the database is full", async || {
        let mut client = rig.client().await?;
        let _refused = client.put("/more", "value", None).await;
        let alarms = client.alarm(AlarmAction::Get, AlarmType::None, None).await?;
        ensure!(!alarms.alarms().is_empty());
        Ok(())
    })
    .await?;
    Ok(rig)
}

//! Defragmentation on request, and members whose data differs.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context as _, ensure};
use etcd_client::{AlarmAction, AlarmOptions, AlarmType, CompactionOptions, DeleteOptions, GetOptions};
use futures::future::try_join_all;
use serde_json::{Value, json};
use testkit::{
    defragmentation::{DEFRAGMENT, writes_go_on},
    member::Member,
    rig::{Rig, Setup, put_key},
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
        running += u32::from(message.contains("still running at the server"));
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
        ensure!(member.steward_log().contains("no room could be made"));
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
    let count = |lines: &[&str]| lines.concat().matches(" defragmented member=").count();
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

/// A member whose database was altered on disk is detected by comparison, and replaced. No other
/// member is reported, and the alarm is cleared.
#[tokio::test]
async fn a_member_with_different_data_is_replaced() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup {
        backup: Value::Null,
        steward: json!({"comparisonPeriod": "5s"}),
        ..Setup::default()
    })
    .await?;
    rig.put("/kept/", 100).await?;
    let mut client = rig.client().await?;
    put_key(&mut client, "/altered", "the true value").await?;
    put_key(&mut client, "/after", "x").await?;
    let leader = rig.leader().await?;
    let altered = (leader + 1) % 3;
    // It must be in the database file, and not only in the write-ahead log.
    rig.wait_until("the value is on the disk", async || {
        let bytes = fs::read(rig.members[altered].data_dir().join("member/snap/db"))?;
        ensure!(memchr::memmem::find(&bytes, b"the true value").is_some());
        Ok(())
    })
    .await?;
    tokio::time::sleep(Duration::from_secs(6)).await;
    let differences = logged_differences(&rig);
    ensure!(differences.is_empty(), "{differences:?}");
    let old = rig.members[altered].id().await?;
    rig.members[altered].kill();
    alter_value(&rig.members[altered].data_dir().join("member/snap/db"))?;
    rig.members[altered].start()?;
    rig.wait_until("the alarms are raised", async || {
        raise_corrupt_alarms(&rig.members[leader], old).await
    })
    .await?;
    let own = &rig.members[altered].name;
    rig.wait_until("the member is reported", async || {
        let differences = logged_differences(&rig);
        let line = differences.last().context("no member is reported")?;
        ensure!(line.contains(own), "{line}");
        let differing = differing(&rig).await?;
        ensure!((differing - 1.0).abs() < 0.1, "{differing}");
        Ok(())
    })
    .await?;
    let differences = logged_differences(&rig);
    ensure!(
        differences.iter().all(|line| line.contains(own)),
        "{differences:?}"
    );
    wait_until_replaced(&rig, altered, old).await?;
    let mut client = rig.client().await?;
    put_key(&mut client, "/still", "x").await?;
    let listed = client.member_list().await?;
    let voters = listed.members().iter().filter(|member| !member.is_learner());
    ensure!(listed.members().len() == 3 && voters.count() >= 2, "{listed:?}");
    let set_aside = rig.members[altered].set_aside()?;
    ensure!(!set_aside.is_empty(), "the altered data was deleted");
    Ok(())
}

/// A scan would stall the writes of each member.
#[tokio::test]
async fn a_large_database_is_compared_by_its_compactions() -> anyhow::Result<()> {
    const SCANS: &str = "etcd_mvcc_hash_rev_duration_seconds_count";
    let mut rig = Rig::start(Setup {
        backup: Value::Null,
        ..Setup::default()
    })
    .await?;
    put_key(&mut rig.client().await?, "/altered", "the true value").await?;
    rig.fill("/large/", 150).await?;
    let compact = async |rig: &Rig| {
        // Not the newest revision, so that a scan doesn't get the hash of the compaction.
        rig.compact(rig.put("/later/", 2).await? - 1).await?;
        // Longer than the leader's poll.
        tokio::time::sleep(Duration::from_secs(12)).await;
        anyhow::Ok(())
    };
    rig.wait_until("the members agree", async || {
        compact(&rig).await?;
        let (reason, _) = rig.members[rig.leader().await?]
            .condition("DataConsistent")
            .await?;
        ensure!(reason == "MembersAgree");
        Ok(())
    })
    .await?;
    // On a slow machine, the first scan may have been due before the database was large.
    let scans =
        async |rig: &Rig| try_join_all(rig.members.iter().map(|member| member.etcd_metric(SCANS))).await;
    let before = scans(&rig).await?;
    compact(&rig).await?;
    ensure!(scans(&rig).await? == before);

    let altered = (rig.leader().await? + 1) % 3;
    let old = rig.members[altered].id().await?;
    rig.members[altered].kill();
    alter_value(&rig.members[altered].data_dir().join("member/snap/db"))?;
    // It loses the hash of the last compaction, so a slow leader must be done with that first.
    tokio::time::sleep(Duration::from_secs(20)).await;
    rig.members[altered].start()?;
    rig.wait_until_ready().await?;
    rig.wait_until("the member is reported", async || {
        compact(&rig).await?;
        ensure!(!logged_differences(&rig).is_empty());
        Ok(())
    })
    .await?;
    wait_until_replaced(&rig, altered, old).await
}

/// Log lines about members with different data.
fn logged_differences(rig: &Rig) -> Vec<String> {
    let logs: String = rig.members.iter().map(Member::steward_log).collect();
    let lines = logs
        .lines()
        .filter(|line| line.contains("differs from that of the majority"));
    lines.map(str::to_owned).collect()
}

/// Raises the alarms that etcd's own corruption checks would raise, for a member and for none. They block all
/// writes.
async fn raise_corrupt_alarms(member: &Member, altered: u64) -> anyhow::Result<()> {
    let mut client = member.client().await?;
    for id in [altered, 0] {
        let mut options = AlarmOptions::new();
        options.with_member(id);
        client
            .alarm(AlarmAction::Activate, AlarmType::Corrupt, Some(options))
            .await?;
    }
    Ok(())
}

/// Number of members with different data, as the leader reports it. No etcd is asked who that is: one that rejoins
/// answers later than the number is reset.
async fn differing(rig: &Rig) -> anyhow::Result<f64> {
    let mut highest = 0.0;
    for member in &rig.members {
        highest = member.metric("etcdbr_members_differing").await?.max(highest);
    }
    Ok(highest)
}

async fn wait_until_replaced(rig: &Rig, altered: usize, old: u64) -> anyhow::Result<()> {
    // etcd refuses a removal in the first seconds after a member's start, so this may take another comparison.
    rig.wait_until("it is another member", async || {
        ensure!(rig.members[altered].id().await? != old, "it is the old one");
        Ok(())
    })
    .await?;
    rig.wait_until("it has the true value, and no report is left", async || {
        let options = Some(GetOptions::new().with_serializable());
        let mut own = rig.members[altered].client().await?;
        let read = own.get("/altered", options).await?;
        let value = read.kvs().first().context("the key")?.value_str()?;
        ensure!(value == "the true value", "{value}");
        let differing = differing(rig).await?;
        ensure!(differing.abs() < 0.1, "{differing} members are said to differ");
        let alarms = own.alarm(AlarmAction::Get, AlarmType::None, None).await?;
        ensure!(alarms.alarms().is_empty(), "{alarms:?}");
        Ok(())
    })
    .await
}

/// Alters the value in a database file.
fn alter_value(db: &Path) -> anyhow::Result<()> {
    let mut bytes = fs::read(db)?;
    let positions: Vec<_> = memchr::memmem::find_iter(&bytes, b"the true value").collect();
    for position in positions {
        bytes[position..position + 14].copy_from_slice(b"the fake value");
    }
    Ok(fs::write(db, bytes)?)
}

//! Damaged data directories whose database is intact, and newer than the backups.

use std::fs;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use testkit::{
    member::Member,
    rig::{Rig, Setup},
    steps::{damage_log, wait_until_recorded},
};

/// Writes keys that no backup has, and damages the log of the last member while it doesn't run.
async fn lose_log(rig: &mut Rig) -> anyhow::Result<i64> {
    let stored = rig.put("/stored/", 3).await?;
    rig.wait_until_stored(stored).await?;
    wait_until_recorded(rig).await?;
    rig.block_store()?;
    let revision = rig.put("/newer/", 10).await?;
    let last = rig.members.len() - 1;
    rig.members[last].count_keys("/newer/").await?;
    // For this, etcd writes its database first.
    rig.members[last].client().await?.hash().await?;
    rig.kill_all();
    rig.unblock_store()?;
    damage_log(&rig.members[last], "/newer/")?;
    Ok(revision)
}

async fn last_restoration(rig: &Rig) -> anyhow::Result<Value> {
    Ok(rig.members[0].call("GET", "/member").await?.1["lastRestoration"].clone())
}

#[tokio::test]
async fn an_intact_database_is_restored_instead_of_older_backups() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::single()).await?;
    let revision = lose_log(&mut rig).await?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    let restoration = last_restoration(&rig).await?;
    ensure!(rig.members[0].count_keys("/newer/").await? == 10, "{restoration}");
    ensure!(restoration["revision"] == revision, "{restoration}");
    let message = restoration["message"].as_str().context("a message")?;
    ensure!(
        message.contains("the database of the damaged data directory"),
        "{message}"
    );
    let after = rig.put("/after/", 1).await?;
    rig.wait_until_stored(after).await
}

/// The volume has no record of the cluster, but the backups name it.
#[tokio::test]
async fn a_newer_database_of_an_earlier_etcd_is_restored() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::single()).await?;
    lose_log(&mut rig).await?;
    rig.recreate_etcd("u-2")?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    ensure!(
        rig.members[0].count_keys("/newer/").await? == 10,
        "keys are missing"
    );
    Ok(())
}

async fn wait_until_all_refuse(rig: &Rig, revision: i64) -> anyhow::Result<()> {
    for member in &rig.members {
        rig.wait_until("it names the database", async || {
            let (reason, message) = member.condition("Initialized").await?;
            ensure!(reason == "NewerDatabase", "{reason}: {message}");
            ensure!(message.contains(&format!("revision {revision}")), "{message}");
            Ok(())
        })
        .await?;
        ensure!(member.etcd_pid().is_none() && member.set_aside()?.is_empty());
    }
    Ok(())
}

/// Without a log it may be another cluster's database, so a person has to choose.
#[tokio::test]
async fn a_newer_database_of_an_unknown_cluster_stops_the_restore() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::single()).await?;
    let revision = lose_log(&mut rig).await?;
    fs::remove_dir_all(rig.members[0].data_dir().join("member/wal"))?;
    rig.start_all()?;
    wait_until_all_refuse(&rig, revision).await
}

#[tokio::test]
async fn a_newer_database_of_another_member_stops_the_restore() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::default()).await?;
    let revision = lose_log(&mut rig).await?;
    rig.members[..2].iter().try_for_each(Member::wipe_volume)?;
    rig.start_all()?;
    wait_until_all_refuse(&rig, revision).await
}

#[tokio::test]
async fn a_member_with_a_damaged_log_is_restored_from_the_leader() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(3, "3.6")).await?;
    rig.put("/kept/", 10).await?;
    rig.members[0].count_keys("/kept/").await?;
    rig.members[0].stop_launcher()?;
    damage_log(&rig.members[0], "/kept/")?;
    rig.start_all()?;
    rig.wait_until("it has caught up", async || {
        let last = last_restoration(&rig).await?;
        ensure!(
            last["type"] == "FromLeader" && last["status"] == "Success",
            "{last}"
        );
        ensure!(
            last["startTime"].is_string() && last["endTime"].is_string(),
            "{last}"
        );
        Ok(())
    })
    .await
}

/// The member that restores has no record of the cluster, and learns of it only from a damaged volume.
#[tokio::test]
async fn empty_and_damaged_volumes_are_restored() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::default()).await?;
    let revision = rig.put("/kept/", 10).await?;
    rig.wait_until_stored(revision).await?;
    rig.kill_all();
    rig.recreate_etcd("u-2")?;
    rig.members[0].wipe_volume()?;
    for member in &rig.members[1..] {
        fs::write(member.data_dir().join("member/snap/db"), vec![0xff; 32 << 10])?;
    }
    rig.start_all()?;
    rig.wait_until_ready().await?;
    ensure!(
        rig.members[2].count_keys("/kept/").await? == 10,
        "keys are missing"
    );
    Ok(())
}

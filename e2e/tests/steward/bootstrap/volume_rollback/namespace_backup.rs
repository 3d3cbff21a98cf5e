//! A namespace comes back from a backup: the Etcd has a new UID, and its volumes are older than its Leases and snapshots.

use std::fs;

use anyhow::{Context as _, ensure};
use testkit::rig::{Rig, Setup};

use super::support::{copy_volume, raft_index, roll_back_volume, wait_until_recorded, with_leases};

/// Copies one volume after the other, with ten writes before each copy and after the last one.
async fn copy_volumes(rig: &Rig) -> anyhow::Result<(Vec<tempfile::TempDir>, i64)> {
    testkit::steps::wait_until_recorded(rig).await?;
    let mut copies = Vec::new();
    for member in &rig.members {
        rig.put(&format!("/kept/{}/", member.name), 10).await?;
        member.count_keys("/kept/").await?;
        // For this, etcd writes its database first.
        member.client().await?.hash().await?;
        copies.push(copy_volume(member)?);
    }
    Ok((copies, rig.put("/kept/late/", 10).await?))
}

async fn come_back(rig: &mut Rig, copies: &[tempfile::TempDir], keys: i64) -> anyhow::Result<()> {
    for (member, copy) in rig.members.iter().zip(copies) {
        roll_back_volume(member, copy)?;
    }
    rig.recreate_etcd("u-2")?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    for member in &rig.members {
        let found = member.count_keys("/kept/").await?;
        ensure!(found == keys, "{} has {found} of {keys} keys", member.name);
    }
    Ok(())
}

#[tokio::test]
async fn newer_backups_are_restored_and_go_on() -> anyhow::Result<()> {
    for (setup, keys) in [(Setup::single(), 20), (Setup::default(), 40)] {
        let mut rig = Rig::start(setup).await?;
        let (copies, revision) = copy_volumes(&rig).await?;
        rig.wait_until_stored(revision).await?;
        rig.kill_all();
        come_back(&mut rig, &copies, keys).await?;
        let revision = rig.put("/after/", 1).await?;
        rig.wait_until_stored(revision).await?;
    }
    Ok(())
}

#[tokio::test]
async fn an_older_volume_waits_for_a_store_that_is_unreadable_or_has_a_gap() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::single()).await?;
    rig.wait_until_backups_work().await?;
    let (copies, revision) = copy_volumes(&rig).await?;
    rig.wait_until_stored(revision).await?;
    let mut deltas = rig.snapshots()?;
    deltas.retain(|name| name.starts_with("Incr"));
    let delta = rig.store().join("v2").join(deltas.last().context("a delta")?);
    let revision = rig.put("/kept/last/", 1).await?;
    rig.wait_until_stored(revision).await?;
    rig.kill_all();
    let bytes = fs::read(&delta)?;
    fs::remove_file(&delta)?;
    roll_back_volume(&rig.members[0], &copies[0])?;
    rig.recreate_etcd("u-2")?;
    rig.block_store()?;
    rig.start_all()?;
    let waits = async |rig: &Rig, expected: &str| {
        let (reason, message) = rig.members[0].condition("Initialized").await?;
        ensure!(reason == expected, "{reason}: {message}");
        Ok(())
    };
    rig.wait_until("it waits", async || waits(&rig, "DataUnconfirmed").await)
        .await?;
    // The store is missing for a moment while it is unblocked.
    rig.kill_all();
    rig.unblock_store()?;
    rig.start_all()?;
    rig.wait_until("it finds the gap", async || waits(&rig, "ChainDamaged").await)
        .await?;
    rig.kill_all();
    fs::write(&delta, bytes)?;
    come_back(&mut rig, &copies, 21).await
}

#[tokio::test]
async fn without_backups_the_newest_volume_counts() -> anyhow::Result<()> {
    let mut rig = with_leases(3).await?;
    let (copies, _) = copy_volumes(&rig).await?;
    let index = raft_index(&rig.members[0]).await?;
    for member in 0..3 {
        wait_until_recorded(&rig, member, index).await?;
    }
    rig.kill_all();
    come_back(&mut rig, &copies, 30).await
}

#[tokio::test]
async fn a_restore_waits_for_the_only_volume_that_has_come_back() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::default()).await?;
    let revision = rig.put("/kept/", 10).await?;
    rig.wait_until_stored(revision).await?;
    rig.members[2].count_keys("/kept/").await?;
    rig.kill_all();
    rig.recreate_etcd("u-2")?;
    for member in &mut rig.members[..2] {
        member.wipe_volume()?;
        member.start()?;
    }
    let says = async |rig: &Rig, text: &str| {
        let (reason, message) = rig.members[0].condition("Initialized").await?;
        ensure!(message.contains(text), "{reason}: {message}");
        Ok(())
    };
    rig.wait_until("it waits", async || says(&rig, "Before a restore").await)
        .await?;
    rig.start_all()?;
    rig.wait_until("it finds the data", async || says(&rig, "t1-2 has data").await)
        .await
}

/// Like a rewind, each restore makes a cluster that replaces the one before.
#[tokio::test]
async fn a_volume_from_two_restores_ago_gives_way_to_the_backups() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::single()).await?;
    let (copies, revision) = copy_volumes(&rig).await?;
    rig.wait_until_stored(revision).await?;
    for prefix in ["/kept/second/", "/kept/third/"] {
        rig.lose_all_volumes().await?;
        rig.wait_until_stored(rig.put(prefix, 1).await?).await?;
    }
    rig.kill_all();
    come_back(&mut rig, &copies, 22).await
}

#[tokio::test]
async fn a_majority_from_before_a_restore_does_not_start_without_a_store() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::default()).await?;
    let (copies, revision) = copy_volumes(&rig).await?;
    rig.wait_until_stored(revision).await?;
    rig.lose_all_volumes().await?;
    rig.wait_until_all_vote().await?;
    rig.kill_all();
    rig.change_backup(serde_json::Value::Null)?;
    rig.recreate_etcd("u-2")?;
    for (member, copy) in rig.members[..2].iter_mut().zip(&copies) {
        roll_back_volume(member, copy)?;
        member.start()?;
    }
    rig.wait_for_condition("Initialized", "t1-1 has data").await?;
    // It has only joined the restored cluster.
    rig.members[2].start()?;
    rig.wait_for_condition("Initialized", "has replaced cluster")
        .await?;
    ensure!(
        rig.members[..2].iter().all(|member| member.etcd_pid().is_none()),
        "etcd runs"
    );
    Ok(())
}

#[tokio::test]
async fn an_empty_majority_waits_for_the_last_volume() -> anyhow::Result<()> {
    let mut rig = with_leases(3).await?;
    rig.kill_all();
    rig.recreate_etcd("u-2")?;
    for member in &mut rig.members[..2] {
        member.wipe_volume()?;
        member.start()?;
    }
    rig.wait_for_condition("Initialized", "t1-1 has no data, t1-2 hasn't reported")
        .await?;
    rig.members[2].start()?;
    rig.wait_for_condition("Initialized", "t1-2 has data").await
}

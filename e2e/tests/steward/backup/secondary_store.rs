//! The secondary store, which gets a copy of the backups.

use std::{fs, os::unix::fs::symlink, time::Duration};

use anyhow::{Context as _, ensure};
use serde_json::json;
use testkit::{
    chain::age,
    rig::{Rig, Setup, restore_and_dump, revisions, snapshots_in},
    small_volume::SmallVolume,
};
use tokio::time::sleep;

/// Retention keeps the first full snapshot, which no scheduled one replaces, and the newest chain.
fn setup(retention_period: &str) -> Setup {
    Setup {
        backup: json!({
            "fullSnapshotSchedule": "0 0 1 1 *", "deltaSnapshotPeriod": "1s", "maxBackupsLimitBasedGC": 1,
            "garbageCollectionPeriod": retention_period, "secondary": {"syncPeriod": "1s"},
            "deltaSnapshotRetentionPeriod": "0s",
        }),
        ..Setup::single()
    }
}

async fn start_with_both_stores(retention_period: &str) -> anyhow::Result<Rig> {
    let mut rig = Rig::new(setup(retention_period))?;
    fs::create_dir(rig.secondary_store())?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    // Only writes after the first full snapshot leave deltas for retention to delete.
    rig.wait_until_stored(1).await?;
    Ok(rig)
}

/// Writes keys, and waits until the secondary store has them. Returns its snapshots.
async fn put_and_sync(rig: &Rig) -> anyhow::Result<Vec<String>> {
    let revision = rig.put("/kept/", 3).await?;
    rig.wait_until("the secondary store has the keys", async || {
        let names = snapshots_in(&rig.secondary_store())?;
        ensure!(
            names.iter().any(|name| revisions(name).1 == revision),
            "{names:?}"
        );
        Ok(names)
    })
    .await
}

fn ensure_kept(rig: &Rig, names: &[String]) -> anyhow::Result<()> {
    let now = snapshots_in(&rig.secondary_store())?;
    ensure!(
        names.iter().all(|name| now.contains(name)),
        "{names:?} were there, {now:?} are"
    );
    Ok(())
}

#[tokio::test]
async fn a_damaged_copy_replaces_no_older_backups() -> anyhow::Result<()> {
    let mut rig = start_with_both_stores("0s").await?;
    put_and_sync(&rig).await?;
    sleep(Duration::from_secs(1)).await;
    rig.take_full_snapshot().await?;
    let before = put_and_sync(&rig).await?;
    let newest = rig
        .secondary_store()
        .join("v2")
        .join(rig.full_snapshots()?.pop().context("a full snapshot")?);
    let mut bytes = fs::read(&newest)?;
    bytes[100] ^= 1;
    fs::write(&newest, bytes)?;
    rig.change_backup(setup("1s").backup)?;
    rig.restart_stewards()?;
    rig.wait_until("the damage is reported", async || {
        let (reason, message) = rig.members[0].condition("SecondaryBackupReady").await?;
        ensure!(
            reason == "Corrupt" || ensure_kept(&rig, &before).is_err(),
            "{reason}: {message}"
        );
        Ok(())
    })
    .await?;
    ensure_kept(&rig, &before)?;
    // It is copied again.
    fs::remove_file(newest)?;
    rig.wait_until("the older chain is deleted", async || {
        let names = snapshots_in(&rig.secondary_store())?;
        ensure!(
            names == rig.snapshots()? && names.len() < before.len(),
            "{names:?}"
        );
        Ok(())
    })
    .await
}

#[tokio::test]
async fn backups_from_before_a_restore_stay_in_both_stores() -> anyhow::Result<()> {
    let mut rig = start_with_both_stores("1s").await?;
    let before = put_and_sync(&rig).await?;
    rig.lose_all_volumes().await?;
    for _ in 0..5 {
        put_and_sync(&rig).await?;
    }
    ensure_kept(&rig, &before)
}

/// The secondary store gets the same snapshots as the primary one, retention applies to it, and it can be
/// restored. While it is unavailable, backups to the primary store continue.
#[tokio::test]
async fn the_secondary_store_is_kept_in_sync() -> anyhow::Result<()> {
    let rig = Rig::start(setup("1s")).await?;
    // The folder of the secondary store doesn't exist yet.
    let first = rig.put("/first/", 3).await?;
    rig.wait_until_stored(first).await?;
    let failed = "etcdbr_secondary_sync_duration_seconds_count{succeeded=\"false\"}";
    rig.wait_until("the missing store is reported", async || {
        ensure!(
            rig.members[0]
                .steward_log()
                .contains("copying to the second store fails")
        );
        ensure!(rig.members[0].metric(failed).await? >= 1.0);
        Ok(())
    })
    .await?;
    fs::create_dir(rig.secondary_store())?;
    let second = rig.put("/second/", 3).await?;
    rig.wait_until_stored(second).await?;
    // Retention keeps delta snapshots of the same second as the newest full snapshot.
    sleep(Duration::from_secs(1)).await;
    rig.take_full_snapshot().await?;
    let last = rig.put("/third/", 3).await?;
    rig.wait_until_stored(last).await?;
    rig.wait_until("both stores have the same snapshots", async || {
        let (one, other) = (rig.snapshots()?, snapshots_in(&rig.secondary_store())?);
        ensure!(one == other && !one.is_empty(), "{one:?}, {other:?}");
        let fulls = one.iter().filter(|name| name.starts_with("Full-")).count();
        let has_old_deltas = one
            .iter()
            .any(|name| name.starts_with("Incr-") && revisions(name).1 <= second);
        ensure!(fulls == 2 && !has_old_deltas, "{one:?}");
        Ok(())
    })
    .await?;
    ensure!(restore_and_dump(&rig.secondary_store())? == restore_and_dump(&rig.store())?);
    Ok(())
}

#[tokio::test]
async fn a_full_second_store_gives_up_old_days_that_the_first_one_keeps() -> anyhow::Result<()> {
    let mut rig = Rig::new(Setup {
        backup: json!({
            "fullSnapshotSchedule": "0 0 1 1 *", "deltaSnapshotPeriod": "1s", "garbageCollectionPeriod": "1s",
            "secondary": {"syncPeriod": "1s"},
        }),
        ..Setup::single()
    })?;
    let volume = SmallVolume::mount(16 << 20);
    symlink(volume.path(), rig.secondary_store())?;
    rig.start_all()?;
    rig.wait_until_reported(1).await?;
    let (mut client, mut value) = (rig.client().await?, vec![0; 1 << 20]);
    for _ in 0..8 {
        rand::fill(&mut value[..]);
        client.put("/large", value.clone(), None).await?;
    }
    client.delete("/large", None).await?;
    let old = put_and_sync(&rig).await?;
    sleep(Duration::from_secs(2)).await;
    let revision = rig.put("/compacted/", 1).await?;
    client
        .compact(
            revision,
            Some(etcd_client::CompactionOptions::new().with_physical()),
        )
        .await?;
    client.defragment().await?;
    rig.take_full_snapshot().await?;
    put_and_sync(&rig).await?;

    rig.members[0].kill_steward();
    for store in [rig.store(), rig.secondary_store()] {
        age(&store, Duration::from_hours(72))?;
    }
    SmallVolume::fill(&volume.path().join("filler"));
    rig.members[0].start_steward()?;
    rig.wait_until_ready().await?;
    put_and_sync(&rig).await?;
    sleep(Duration::from_secs(3)).await;
    let (first, second) = (rig.snapshots()?, snapshots_in(&rig.secondary_store())?);
    let mut deltas = old.iter().filter(|name| name.starts_with("Incr-"));
    ensure!(
        deltas.all(|name| first.contains(name) && !second.contains(name)),
        "{first:?}, {second:?}"
    );
    ensure!(rig.members[0].steward_log().contains("BackupsShortened"));
    Ok(())
}

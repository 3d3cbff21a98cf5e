//! Retention and verification of stored backups.

use std::{collections::BTreeSet, fs, path::Path, process::Output, time::Duration};

use anyhow::{Context as _, ensure};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use jiff::Timestamp;
use serde_json::json;
use testkit::{
    chain::read_manifest,
    member::run_steward,
    rig::{Rig, Setup, last_revision, restore_and_dump, revisions, snapshots_in},
};
use tokio::time::sleep;

const CHAIN_VERIFIED: &str = "etcdbr_backup_chain_verified";

/// The policy deletes old chains, but nothing that a restore of the newest state needs.
#[tokio::test]
async fn retention_keeps_the_newest_chain() -> anyhow::Result<()> {
    let rig = Rig::start(Setup {
        size: 1,
        backup: json!({
            "fullSnapshotSchedule": "0 0 1 1 *", "deltaSnapshotPeriod": "1s", "maxBackupsLimitBasedGC": 2,
            "garbageCollectionPeriod": "1s", "deltaSnapshotRetentionPeriod": "0s",
        }),
        ..Setup::default()
    })
    .await?;
    rig.wait_until_stored(1).await?;
    let first = rig.full_snapshots()?.remove(0);
    for round in 0..6 {
        let revision = rig.put(&format!("/round-{round}/"), 3).await?;
        rig.wait_until_stored(revision).await?;
        rig.take_full_snapshot().await?;
        // Names have the time in seconds.
        sleep(Duration::from_secs(1)).await;
    }
    let last = rig.put("/after/", 3).await?;
    rig.wait_until_stored(last).await?;
    rig.wait_until("the two oldest and the two newest are left", async || {
        let stored = rig.snapshots()?;
        let fulls = stored.iter().filter(|name| name.starts_with("Full-")).count();
        ensure!(fulls == 4 && stored.contains(&first), "{stored:?}");
        Ok(())
    })
    .await?;
    let newest = rig.snapshots()?.pop().context("an object")?;
    ensure!(
        newest.starts_with("Incr-"),
        "the newest chain has lost its deltas: {newest}"
    );
    rig.wait_until("the deletions are counted", async || {
        let deleted = "etcdbr_snapshot_gc_total{kind=\"Full\",succeeded=\"true\"}";
        let deleted = rig.members[0].metric(deleted).await?;
        ensure!(deleted >= 3.0, "{deleted}");
        Ok(())
    })
    .await?;
    let records = restore_and_dump(&rig.store())?;
    let restored = records.iter().filter_map(|record| record["key"].as_str());
    let restored: BTreeSet<_> = restored
        .filter(|key| !key.is_empty())
        .map(str::to_owned)
        .collect();
    let prefixes = (0..6)
        .map(|round| format!("/round-{round}/"))
        .chain(["/after/".to_owned()]);
    let written =
        prefixes.flat_map(|prefix| (0..3).map(move |number| STANDARD.encode(format!("{prefix}{number}"))));
    ensure!(restored == written.collect(), "{restored:?} are restored");
    Ok(())
}

/// The first snapshot and requested ones expire in both stores when the schedule has replaced them.
#[tokio::test]
async fn only_the_schedule_replaces_the_oldest_snapshot() -> anyhow::Result<()> {
    let mut backup = json!({
        "fullSnapshotSchedule": "0 0 1 1 *", "maxBackupsLimitBasedGC": 1, "garbageCollectionPeriod": "1s",
        "secondary": {"syncPeriod": "1s"},
    });
    let mut rig = Rig::new(Setup {
        backup: backup.clone(),
        ..Setup::single()
    })?;
    fs::create_dir(rig.secondary_store())?;
    rig.start_all()?;
    rig.wait_until_reported(1).await?;
    rig.take_full_snapshot().await?;
    let unscheduled = rig.full_snapshots()?;
    ensure!(unscheduled.len() == 2, "{unscheduled:?}");
    for name in &unscheduled {
        ensure!(read_manifest(&rig, name)?["scheduled"] == false, "{name}");
    }
    backup["fullSnapshotSchedule"] = json!("* * * * *");
    rig.change_backup(backup)?;
    rig.restart_stewards()?;
    // A schedule has whole minutes.
    sleep(Duration::from_secs(
        60 - Timestamp::now().as_second().unsigned_abs() % 60,
    ))
    .await;
    rig.wait_until("only a scheduled snapshot is left", async || {
        let (one, other) = (rig.snapshots()?, snapshots_in(&rig.secondary_store())?);
        ensure!(one.len() == 1 && one == other, "{one:?}, {other:?}");
        ensure!(read_manifest(&rig, &one[0])?["scheduled"] == true);
        Ok(())
    })
    .await
}

/// Verification finds a damaged full snapshot, and a new chain replaces it. This also covers gzip, which no
/// other scenario uses.
#[tokio::test]
async fn a_damaged_chain_gets_a_new_full_snapshot() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup {
        size: 1,
        backup: json!({"fullSnapshotSchedule": "0 0 1 1 *", "compression": {"policy": "gzip"}}),
        ..Setup::default()
    })
    .await?;
    // Not the store's listing: the steward reads a snapshot back before it counts as stored.
    let first = rig
        .wait_until("a full snapshot is stored", async || {
            let status = rig.members[0].backup_status().await?;
            Ok(status.last_full.context("nothing is stored")?.name)
        })
        .await?;
    ensure!(
        Path::new(&first).extension().is_some_and(|suffix| suffix == "gz"),
        "{first}"
    );
    let path = rig.store().join("v2").join(&first);
    let mut bytes = fs::read(&path)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0xff;
    // A steward reads each snapshot back only once.
    rig.members[0].kill_steward();
    fs::write(&path, bytes)?;
    rig.members[0].start_steward()?;
    // Otherwise the new snapshot would have the old one's name.
    rig.put("/more/", 1).await?;
    rig.wait_until("there is a new chain", async || {
        let stored = rig.snapshots()?;
        let fulls = stored.iter().filter(|name| name.starts_with("Full-")).count();
        ensure!(fulls == 2, "{stored:?}");
        let verified = rig.members[0].metric(CHAIN_VERIFIED).await?;
        ensure!(verified > 0.0, "it isn't verified yet");
        Ok(())
    })
    .await
}

/// A steward that can't serve its API exits with an error.
#[tokio::test]
async fn a_taken_port_is_a_failure() -> anyhow::Result<()> {
    let mut rig = Rig::new(Setup::single())?;
    let member = &mut rig.members[0];
    let _listener = member.occupy_api_port()?;
    member.start_steward()?;
    ensure!(member.wait_for_steward_exit()? == Some(1));
    ensure!(
        member.steward_log().contains("serve on 127.0.0.1"),
        "{}",
        member.steward_log()
    );
    Ok(())
}

/// All that a restore to a time of the last week needs is kept by default, whatever the number of snapshots.
#[tokio::test]
async fn deltas_stay_for_their_time() -> anyhow::Result<()> {
    let rig = Rig::start(Setup {
        size: 1,
        backup: json!({
            "fullSnapshotSchedule": "0 0 1 1 *", "deltaSnapshotPeriod": "0s", "garbageCollectionPeriod": "1s",
        }),
        ..Setup::default()
    })
    .await?;
    rig.wait_until_stored(1).await?;
    let mut taken = rig.snapshots()?;
    for (round, kind) in ["delta", "full", "full", "delta"].into_iter().enumerate() {
        // Names have the time in seconds.
        sleep(Duration::from_secs(1)).await;
        rig.put(&format!("/round-{round}/"), 3).await?;
        rig.wait_until("a snapshot is taken", async || {
            let path = format!("/snapshot/{kind}");
            let (status, answer) = rig.members[0].call("POST", &path).await?;
            ensure!(status == 200, "{status}: {answer}");
            Ok(())
        })
        .await?;
        let new = rig.snapshots()?.into_iter().filter(|name| !taken.contains(name));
        taken.extend(new.collect::<Vec<_>>());
    }
    ensure!(taken.len() == 5, "{taken:?}");
    taken.sort_by_cached_key(|name| (revisions(name), name.clone()));
    sleep(Duration::from_secs(3)).await;
    ensure!(rig.snapshots()? == taken, "{:?}", rig.snapshots()?);
    Ok(())
}

fn compact(rig: &Rig) -> anyhow::Result<Output> {
    let (store, temp) = (rig.store(), rig.members[0].temp());
    run_steward(&[
        "compact",
        "--store-provider=Local",
        "--store-container",
        &store.to_string_lossy(),
        "--temp-dir",
        &temp.to_string_lossy(),
    ])
}

/// A gap that prevents a compaction would prevent a restore as well. The steward reports it, and
/// closes it.
#[tokio::test]
async fn a_broken_chain_is_reported_everywhere() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::single()).await?;
    rig.wait_until_stored(1).await?;
    for round in 0..3 {
        let revision = rig.put(&format!("/round-{round}/"), 3).await?;
        rig.wait_until_stored(revision).await?;
    }
    rig.members[0].kill_steward();
    let deltas = rig.snapshots()?;
    let middle = &deltas[deltas.len() / 2];
    fs::remove_file(rig.store().join("v2").join(middle))?;
    let (first, last) = revisions(middle);
    let missing = format!("revisions {first} to {last} are missing");
    let compaction = compact(&rig);
    let refused = compaction
        .err()
        .context("a broken chain was compacted")?
        .to_string();
    ensure!(refused.contains(&missing), "{refused}");
    rig.members[0].start_steward()?;
    // etcd still has the missing revisions.
    rig.wait_until("the gap is closed", async || {
        let verified = rig.members[0].metric(CHAIN_VERIFIED).await?;
        ensure!(verified > 0.0, "{:?}", rig.snapshots()?);
        Ok(())
    })
    .await?;
    let log = rig.members[0].steward_log();
    ensure!(log.contains("revisions before the delta are missing"), "{log}");
    ensure!(rig.full_snapshots()?.len() == 1, "{:?}", rig.snapshots()?);
    let last = rig.put("/end/", 1).await?;
    rig.wait_until_stored(last).await?;
    check_restored(&rig, last)?;

    // etcd has compacted the missing revisions, so that a full snapshot is taken instead.
    let revision = rig.put("/more/", 3).await?;
    rig.wait_until_stored(revision).await?;
    rig.members[0].kill_steward();
    let lost = rig.snapshots()?.pop().context("a delta")?;
    fs::remove_file(rig.store().join("v2").join(lost))?;
    rig.client().await?.compact(revision, None).await?;
    rig.members[0].start_steward()?;
    rig.wait_until("there is a chain without a gap again", async || {
        let verified = rig.members[0].metric(CHAIN_VERIFIED).await?;
        ensure!(
            verified > 0.0 && rig.full_snapshots()?.len() == 2,
            "{:?}",
            rig.snapshots()?
        );
        Ok(())
    })
    .await?;
    check_restored(&rig, revision)
}

fn check_restored(rig: &Rig, last: i64) -> anyhow::Result<()> {
    let records = restore_and_dump(&rig.store())?;
    let reached = last_revision(&records);
    ensure!(
        reached == Some(last),
        "restored up to {reached:?}, written up to {last}"
    );
    Ok(())
}

//! Backups and temporary files on a disk that is too small for them.

use std::{fs, os::unix::fs::symlink, path::Path, thread::sleep, time::Duration};

use anyhow::{Result, ensure};
use etcd_storage::schema::MinorVersion;
use testkit::{
    chain::age,
    small_volume::SmallVolume,
    standalone::{StockCluster, wait_for},
};

const MIB: usize = 1 << 20;
const FULL_FAILING: &str = "etcdbr_full_snapshot_failing";

/// An etcd whose store has a volume of 16 MiB, with a reserve of 4 MiB.
fn with_small_store() -> Result<(StockCluster, SmallVolume)> {
    let (cluster, volume) = (
        StockCluster::start(MinorVersion::V3_6, 1)?,
        SmallVolume::mount(16 << 20),
    );
    fs::remove_dir(cluster.path("store"))?;
    symlink(volume.path(), cluster.path("store"))?;
    Ok((cluster, volume))
}

/// Writes so many MiB that can't be compressed. Returns the revision.
fn write(cluster: &mut StockCluster, mebibytes: usize) -> i64 {
    let mut value = vec![0; MIB];
    let mut revision = 0;
    for key in 0..mebibytes {
        rand::fill(&mut value[..]);
        revision = cluster.etcd().put(&format!("/{key}"), &value, 0);
    }
    revision
}

fn assert_reserve_is_free(volume: &Path) -> Result<()> {
    // Files take whole pages, so a write may pass the reserve by a part of one.
    fs::write(volume.join("log"), vec![1; 4 * MIB - 8192])?;
    Ok(fs::remove_file(volume.join("log"))?)
}

#[test]
fn a_store_leaves_the_reserve_free() -> Result<()> {
    let (mut cluster, volume) = with_small_store()?;
    let steward = cluster.start_steward(&[])?;
    cluster.wait_until_stored(1)?;
    write(&mut cluster, 14);
    wait_for(|| {
        ensure!(steward.log().contains("No space left"), "{}", steward.log());
        Ok(())
    })?;
    assert_reserve_is_free(volume.path())
}

#[test]
fn temporary_files_leave_the_reserve_free_and_their_failure_shows_in_a_metric() -> Result<()> {
    let (mut cluster, volume) = (
        StockCluster::start(MinorVersion::V3_6, 1)?,
        SmallVolume::mount(16 << 20),
    );
    let temp = format!("--temp-dir={}", volume.path().display());
    write(&mut cluster, 13);
    let steward = cluster.start_steward(&[&temp])?;
    steward.wait_until(FULL_FAILING)?;
    ensure!(!cluster.path("store/v2").exists() || cluster.snapshots()?.is_empty());
    steward.stop()?;

    cluster.run(&["snapshot", "--once"])?;
    cluster.env.push(("TMPDIR", volume.path().display().to_string()));
    let etcd = testkit::etcd_server::binaries(cluster.minor).join("etcd");
    for command in [
        &["snapshot", "--once"][..],
        &["compact", &temp],
        &["prove", "--etcd", &etcd.to_string_lossy()],
    ] {
        let refusal = cluster.refusal(command)?;
        ensure!(
            refusal.contains("are reserved for etcd"),
            "{command:?}: {refusal}"
        );
    }
    Ok(())
}

/// A store with two chains, of which the older one is large.
fn with_an_old_chain() -> Result<(StockCluster, SmallVolume)> {
    let (mut cluster, volume) = with_small_store()?;
    let steward = cluster.start_steward(&[])?;
    cluster.wait_until_stored(1)?;
    let mut last = 0;
    for _ in 0..8 {
        last = write(&mut cluster, 1);
    }
    cluster.wait_until_stored(last)?;
    steward.stop()?;
    cluster.run(&["compact", "--temp-dir=."])?;
    SmallVolume::fill(&volume.path().join("filler"));
    Ok((cluster, volume))
}

const KEEP_LITTLE: [&str; 2] = ["--max-backups=1", "--delta-snapshot-retention-period=0s"];

#[test]
fn a_steward_that_starts_on_a_full_store_prunes_and_goes_on() -> Result<()> {
    let (mut cluster, _volume) = with_an_old_chain()?;
    let written = cluster.etcd().put("/new", b"1", 0);
    let mut steward = cluster.start_steward(&KEEP_LITTLE)?;
    steward.wait_until_started()?;
    cluster.wait_until_stored(written)
}

#[test]
fn prune_needs_no_uid_for_a_steward_that_runs_alone() -> Result<()> {
    let (cluster, volume) = with_an_old_chain()?;
    let report = cluster.run(&[&["prune"][..], &KEEP_LITTLE].concat())?;
    ensure!(!report.contains("and 0 delta"), "{report}");
    assert_reserve_is_free(volume.path())
}

fn names(cluster: &StockCluster) -> Result<Vec<String>> {
    Ok(cluster
        .snapshots()?
        .iter()
        .map(|snapshot| snapshot["name"].to_string())
        .collect())
}

#[test]
fn a_full_store_gives_up_old_days_of_the_default_window_and_not_of_a_named_one() -> Result<()> {
    let (mut cluster, _volume) = with_an_old_chain()?;
    age(&cluster.path("store"), Duration::from_hours(72))?;
    let (before, written) = (names(&cluster)?, cluster.etcd().put("/new", b"1", 0));
    let steward = cluster.start_steward(&["--delta-snapshot-retention-period=168h"])?;
    steward.wait_until(super::VERIFIED)?;
    sleep(Duration::from_secs(8));
    ensure!(names(&cluster)? == before, "{}", steward.log());
    drop(steward);

    let steward = cluster.start_steward(&[])?;
    cluster.wait_until_stored(written)?;
    wait_for(|| {
        ensure!(steward.log().contains("BackupsShortened"), "{}", steward.log());
        Ok(())
    })?;
    ensure!(cluster.restored(&[])?.contains_key("/new"));
    Ok(())
}

#[test]
fn another_full_disk_costs_no_backups() -> Result<()> {
    let (mut cluster, volume) = with_an_old_chain()?;
    fs::remove_file(volume.path().join("filler"))?;
    age(&cluster.path("store"), Duration::from_hours(72))?;
    let (before, scratch) = (names(&cluster)?, SmallVolume::mount(16 << 20));
    SmallVolume::fill(&scratch.path().join("filler"));
    // A gap calls for a full snapshot.
    write(&mut cluster, 1);
    let compacted = write(&mut cluster, 2);
    cluster.etcd().compact(compacted);
    let steward = cluster.start_steward(&[&format!("--temp-dir={}", scratch.path().display())])?;
    steward.wait_until(FULL_FAILING)?;
    sleep(Duration::from_secs(8));
    let after = names(&cluster)?;
    ensure!(
        before.iter().all(|name| after.contains(name)),
        "{}",
        steward.log()
    );
    Ok(())
}

#[test]
fn a_steward_that_stops_does_not_wait_out_the_pause_after_a_failed_upload() -> Result<()> {
    let (mut cluster, volume) = with_small_store()?;
    let steward = cluster.start_steward(&[])?;
    cluster.wait_until_stored(1)?;
    SmallVolume::fill(&volume.path().join("filler"));
    cluster.etcd().put("/last", b"1", 0);
    // By then, a pause is longer than the time that a stop has.
    sleep(Duration::from_secs(40));
    fs::remove_file(volume.path().join("filler"))?;
    steward.stop()?;
    ensure!(cluster.restored(&[])?.contains_key("/last"));
    Ok(())
}

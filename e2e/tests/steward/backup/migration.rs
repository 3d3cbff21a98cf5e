//! A cluster moves as Gardener moves it: a final snapshot is requested while it runs, it is deleted some time later, and
//! a new Etcd starts on a copy of its backups.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use etcd_client::PutOptions;
use serde_json::json;
use testkit::{
    age,
    chain::{change_manifest, read_manifest},
    member::run_steward,
    rig::{Rig, Setup},
    writer::Writer,
};

/// What `final=true` means for Gardener, which has no certificate.
const FINAL: &str = "/snapshot/full?final=preferred";

/// An Etcd whose periodic deltas don't come during a test. It isn't started.
fn etcd(size: usize, uid: &str, store: &Path, keys: Option<&Path>) -> anyhow::Result<Rig> {
    let mut setup = Setup {
        size,
        ..Setup::default()
    };
    setup.backup["deltaSnapshotPeriod"] = json!("1h");
    setup.backup["store"] = json!({"provider": "Local", "container": store, "prefix": ""});
    if keys.is_some() {
        setup.backup["encryption"] = json!({"secretRef": {"name": "keys"}});
    }
    let mut rig = Rig::new(setup)?;
    rig.recreate_etcd(uid)?;
    for member in &mut rig.members {
        for name in ["SNAPSHOT_ENCRYPTION_KEYS", "SNAPSHOT_SIGNING_KEYS"] {
            if let Some(keys) = keys {
                member.set_env(name, keys.display().to_string());
            }
        }
    }
    Ok(rig)
}

async fn request_final(rig: &Rig) -> anyhow::Result<()> {
    let (status, answer) = rig.members[0].call("GET", FINAL).await?;
    ensure!(status == 200, "{status}: {answer}");
    Ok(())
}

/// Waits until the backup owner has stored a revision, and has a full snapshot.
async fn wait_until_stored(rig: &Rig, revision: i64) -> anyhow::Result<()> {
    rig.wait_until("the revision is stored", async || {
        let status = rig.members[rig.leader().await?].backup_status().await?;
        let newest = status.last_delta.iter().chain(&status.last_full);
        let stored = newest.map(|snapshot| snapshot.end_revision).max();
        ensure!(status.owner && stored >= Some(revision), "{status:?}");
        Ok(())
    })
    .await
}

/// Deletes `source`, copies its backups as an EtcdCopyBackupsTask does, and starts `target` on the copy.
async fn migrate(mut source: Rig, from: &Path, target: &mut Rig, to: &Path) -> anyhow::Result<()> {
    let keys = source.members[0].count_keys("").await?;
    source.kill_all();
    let begin = Instant::now();
    run_steward(&[
        "copy",
        "--source-store-provider=Local",
        &format!("--source-store-container={}", from.display()),
        "--store-provider=Local",
        &format!("--store-container={}", to.display()),
        "--wait-for-final-snapshot",
        "--wait-for-final-snapshot-timeout=2m",
        "--on-expiry=copy",
    ])?;
    ensure!(
        begin.elapsed() < Duration::from_mins(2),
        "the copy has waited for its timeout"
    );
    target.start_all()?;
    target.wait_until_ready().await?;
    ensure!(target.members[0].count_keys("").await? == keys);
    target.wait_until_backups_work().await?;
    let log = target.members[0].steward_log();
    ensure!(!log.contains("PrefixInUse"), "{log}");
    Ok(())
}

#[tokio::test]
async fn a_cluster_moves_and_moves_back_whatever_follows_its_final_snapshot() -> anyhow::Result<()> {
    let (first, second, keys) = (tempfile::tempdir()?, tempfile::tempdir()?, tempfile::tempdir()?);
    let (first, second) = (first.path(), second.path());
    fs::write(keys.path().join("key"), age::new_key()?)?;
    let mut source = etcd(3, "u-1", first, Some(keys.path()))?;
    source.start_all()?;
    source.wait_until_ready().await?;
    wait_until_stored(&source, 1).await?;
    let writer = Writer::start(&source, Duration::ZERO).await?;
    request_final(&source).await?;
    writer.stop().await?;

    source.move_leader_to((source.leader().await? + 1) % 3).await?;
    let mut client = source.client().await?;
    let lease = PutOptions::new().with_lease(client.lease_grant(2, None).await?.id());
    let leased = client.put("/leased", "", Some(lease)).await?;
    wait_until_stored(&source, leased.header().context("a header")?.revision() + 1).await?;
    source.restart_stewards()?;
    source.take_full_snapshot().await?;
    wait_until_stored(&source, source.put("/last/", 2).await?).await?;

    let mut moved = etcd(1, "u-2", second, Some(keys.path()))?;
    migrate(source, first, &mut moved, second).await?;
    moved.put("/moved/", 2).await?;
    request_final(&moved).await?;
    migrate(
        moved,
        second,
        &mut etcd(1, "u-3", first, Some(keys.path()))?,
        first,
    )
    .await
}

/// Gardener also requests a final snapshot after it has rotated a key, and the cluster goes on.
#[tokio::test]
async fn a_request_stands_after_a_restart_until_a_late_write_withdraws_it() -> anyhow::Result<()> {
    let mut setup = Setup::single();
    setup.backup["deltaSnapshotPeriod"] = json!("1h");
    let mut rig = Rig::start(setup).await?;
    wait_until_stored(&rig, 1).await?;
    request_final(&rig).await?;
    rig.kill_all();
    let (last, long_ago) = (
        rig.snapshots()?.pop().context("a snapshot")?,
        "2020-01-01T00:00:00Z",
    );
    let last = last.trim_end_matches(".final");
    change_manifest(&rig.store(), last, "finalRequestedAt", json!(long_ago))?;
    rig.start_all()?;
    rig.wait_until("an ordinary snapshot has the request", async || {
        let newest = rig.snapshots()?.pop().context("a snapshot")?;
        let manifest = read_manifest(&rig, &newest)?;
        ensure!(
            manifest["final"].is_null() && manifest["finalRequestedAt"] == long_ago,
            "{manifest}"
        );
        Ok(())
    })
    .await?;

    rig.wait_until_stored(rig.put("/late/", 1).await?).await?;
    let manifest = read_manifest(&rig, rig.snapshots()?.last().context("a delta")?)?;
    ensure!(manifest["finalRequestedAt"].is_null(), "{manifest}");
    Ok(())
}

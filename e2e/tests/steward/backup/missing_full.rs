//! What the backup owner does when the store lacks the full snapshot that its deltas continue, or seems to.

use std::{fs, path::Path, time::Duration};

use anyhow::ensure;
use serde_json::json;
use testkit::{
    chain::check_chain,
    rig::{Rig, Setup},
    s3_stub::{S3Fault, S3Stub, with_stub},
};
use tokio::time::sleep;

fn check_one_full(rig: &Rig) -> anyhow::Result<()> {
    let (fulls, log) = (rig.full_snapshots()?, rig.members[0].steward_log());
    ensure!(
        fulls.len() == 1 && !log.contains("SnapshotMissing"),
        "{fulls:?}: {log}"
    );
    Ok(())
}

async fn wait_until_failure_is_reported(rig: &Rig) -> anyhow::Result<()> {
    rig.wait_until("the failure is reported", async || {
        ensure!(rig.members[0].backup_status().await?.error.is_some());
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_full_snapshot_that_is_only_listed_is_replaced() -> anyhow::Result<()> {
    let (rig, stub) = with_stub().await?;
    stub.set(S3Fault::ListedFullMissing);
    // Only a delta makes it ask, and on a busy machine the answer may come too late.
    rig.wait_until("a new chain begins", async || {
        rig.put("/after/", 1).await?;
        let fulls = rig.full_snapshots()?;
        ensure!(fulls.len() > 1, "{fulls:?}");
        Ok(())
    })
    .await?;
    rig.wait_until_backups_work().await
}

#[tokio::test]
async fn a_proxy_that_finds_nothing_does_not_end_the_chain() -> anyhow::Result<()> {
    let (rig, stub) = with_stub().await?;
    stub.set(S3Fault::NotFound);
    let revision = rig.put("/meanwhile/", 3).await?;
    wait_until_failure_is_reported(&rig).await?;
    stub.set(S3Fault::None);
    check_chain(&rig, revision).await?;
    check_one_full(&rig)
}

#[tokio::test]
async fn deltas_are_stored_while_the_full_snapshot_cannot_be_read() -> anyhow::Result<()> {
    let (rig, stub) = with_stub().await?;
    for fault in [S3Fault::StalledFullDownload, S3Fault::DeniedDownload] {
        stub.set(fault);
        let revision = rig.put(&format!("/{fault:?}/"), 3).await?;
        rig.wait_until_reported(revision).await?;
    }
    check_one_full(&rig)
}

/// Starts a member, and waits for its first full snapshot.
async fn start_with_rare_listings() -> anyhow::Result<(Rig, S3Stub)> {
    let backup = json!({"deltaSnapshotPeriod": "1h", "fullSnapshotSchedule": "0 0 1 1 *"});
    let mut rig = Rig::new(Setup::single())?;
    let stub = S3Stub::start_for(&mut rig, backup).await?;
    rig.start_all()?;
    rig.wait_until_full_snapshot_is_reported().await?;
    Ok((rig, stub))
}

/// Takes another full snapshot. While the member uploads a delta, `change` changes the folder of the snapshots, so that the
/// newest full snapshot is missing. Returns the deltas in the store, once the steward has dealt with that.
async fn change_during_upload(
    rig: &Rig,
    stub: &S3Stub,
    change: impl Fn(&Path) -> anyhow::Result<()>,
) -> anyhow::Result<Vec<String>> {
    rig.take_full_snapshot().await?;
    rig.put("/meanwhile/", 3).await?;
    stub.set(S3Fault::StalledDeltaUpload);
    let change = async {
        rig.wait_until("the upload has begun", async || {
            ensure!(stub.affected_uploads() > 0);
            Ok(())
        })
        .await?;
        // So long the steward relies on what the store said before the upload.
        sleep(Duration::from_secs(5)).await;
        change(&rig.store().join("v2"))?;
        stub.set(S3Fault::None);
        anyhow::Ok(())
    };
    let ((status, answer), ()) = tokio::try_join!(rig.members[0].call("POST", "/snapshot/delta"), change)?;
    ensure!(
        answer.to_string().contains("SnapshotMissing"),
        "{status}: {answer}"
    );
    let mut stored = rig.snapshots()?;
    stored.retain(|name| name.starts_with("Incr-"));
    Ok(stored)
}

/// Removes all full snapshots but the oldest.
fn keep_oldest_full(rig: &Rig, folder: &Path) -> anyhow::Result<()> {
    let later = rig.full_snapshots()?.into_iter().skip(1);
    later
        .map(|full| folder.join(full))
        .try_for_each(|full| Ok(fs::remove_file(full)?))
}

/// A restore of the other store would apply it to the full snapshot there, which has no manifest.
#[tokio::test]
async fn a_delta_that_arrives_in_another_store_is_removed() -> anyhow::Result<()> {
    let (rig, stub) = start_with_rare_listings().await?;
    let deltas = change_during_upload(&rig, &stub, |folder| {
        fs::rename(folder, folder.with_file_name("v2-aside"))?;
        fs::create_dir(folder)?;
        let foreign = folder.join("Full-00000000-00000001-1700000000.gz");
        Ok(fs::write(foreign, "of another cluster")?)
    })
    .await?;
    ensure!(deltas.is_empty(), "{deltas:?}");
    Ok(())
}

#[tokio::test]
async fn a_delta_that_arrives_in_an_empty_store_is_removed() -> anyhow::Result<()> {
    let (rig, stub) = start_with_rare_listings().await?;
    let move_aside = |folder: &Path| Ok(fs::rename(folder, folder.with_file_name("v2-aside"))?);
    let deltas = change_during_upload(&rig, &stub, move_aside).await?;
    ensure!(deltas.is_empty(), "{deltas:?}");
    Ok(())
}

#[tokio::test]
async fn a_delta_that_continues_an_earlier_full_snapshot_stays() -> anyhow::Result<()> {
    let (rig, stub) = start_with_rare_listings().await?;
    let deltas = change_during_upload(&rig, &stub, |folder| keep_oldest_full(&rig, folder)).await?;
    ensure!(deltas.len() == 1, "{deltas:?}");
    Ok(())
}

/// As after a move from etcd-backup-restore, which writes no manifests.
#[tokio::test]
async fn a_delta_that_continues_a_full_snapshot_without_manifest_stays() -> anyhow::Result<()> {
    let (mut rig, stub) = start_with_rare_listings().await?;
    let (folder, full) = (rig.store().join("v2"), rig.full_snapshots()?.remove(0));
    rig.members[0].kill_steward();
    fs::remove_file(folder.join(format!("Manifest-{full}")))?;
    rig.start_all()?;
    rig.wait_until_full_snapshot_is_reported().await?;
    let deltas = change_during_upload(&rig, &stub, |folder| keep_oldest_full(&rig, folder)).await?;
    ensure!(deltas.len() == 1, "{deltas:?}");
    Ok(())
}

/// It isn't known whether the store is away or another one, so the delta waits.
#[tokio::test]
async fn no_delta_is_stored_after_a_404_until_the_store_can_be_listed() -> anyhow::Result<()> {
    let (rig, stub) = with_stub().await?;
    stub.set(S3Fault::TruncatedListing);
    fs::rename(rig.store().join("v2"), rig.store().join("v2-aside"))?;
    let revision = rig.put("/meanwhile/", 3).await?;
    wait_until_failure_is_reported(&rig).await?;
    let stored = rig.snapshots()?;
    ensure!(stored.is_empty(), "{stored:?}");
    stub.set(S3Fault::None);
    check_chain(&rig, revision).await
}

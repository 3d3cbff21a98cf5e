//! The last snapshot of a cluster has every acknowledged write.

use std::{fs, time::Duration};

use anyhow::{Context as _, ensure};
use etcd_client::{DeleteOptions, PutOptions};
use jiff::Timestamp;
use serde_json::json;
use steward_proto::v1::{CheckStoreRequest, CreateSnapshotRequest, HoldAction, SnapshotType};
use testkit::{
    chain::read_manifest,
    rig::{Rig, Setup, last_revision, restore_and_dump, revisions},
    s3_stub::{S3Fault, S3Stub},
    writer::Writer,
};
use tokio::time::sleep;

const FINAL: &str = "/snapshot/full?final=true";

/// A cluster with a full snapshot, which stores no periodic delta during a test.
async fn start(size: usize, etcd: &'static str) -> anyhow::Result<Rig> {
    let mut setup = Setup {
        size,
        etcd,
        ..Setup::default()
    };
    setup.backup["deltaSnapshotPeriod"] = json!("1h");
    let rig = Rig::start(setup).await?;
    rig.wait_until_stored(1).await?;
    Ok(rig)
}

#[tokio::test]
async fn the_snapshot_of_a_held_cluster_has_the_writes_of_open_connections() -> anyhow::Result<()> {
    for (size, etcd) in [(1, "3.5"), (3, "3.6")] {
        let rig = start(size, etcd).await?;
        let writer = Writer::start(&rig, Duration::from_millis(1)).await?;
        writer.wait_for_writes(50).await?;
        let stopped = rig.wait_until("all members have stopped", async || {
            let mut indexes = Vec::new();
            for member in &rig.members {
                let database = member.hold_etcd(HoldAction::Hold).await?.database;
                indexes.push(database.map(|database| database.applied_index));
            }
            ensure!(!indexes.contains(&None), "{indexes:?}");
            (0..size)
                .max_by_key(|member| indexes[*member])
                .context("a member")
        });
        let (status, answer) = rig.members[stopped.await?].call("POST", FINAL).await?;
        ensure!(status == 200, "{status}: {answer}");
        let acknowledged = writer.stop().await?;
        let last = rig.full_snapshots()?.pop().context("a snapshot")?;
        ensure!(
            last.contains(".final") && revisions(&last).1 >= acknowledged,
            "{last}, {acknowledged}"
        );
        ensure!(last_revision(&restore_and_dump(&rig.store())?) == Some(revisions(&last).1));

        for member in &rig.members {
            member.hold_etcd(HoldAction::Release).await?;
        }
        rig.wait_until("an ordinary snapshot follows", async || {
            ensure!(rig.full_snapshots()?.last() != Some(&last));
            Ok(())
        })
        .await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_steward_shows_whether_it_can_write_to_the_store_before_it_is_held() -> anyhow::Result<()> {
    let rig = start(1, "3.6").await?;
    let member = &rig.members[0];
    let can_write = async || {
        let mut steward = member.snapshots_client().await?;
        let checked = steward
            .check_store(CheckStoreRequest::default())
            .await?
            .into_inner();
        let remembered = member.hold_etcd(HoldAction::Unspecified).await?.store_obstacle;
        ensure!(
            remembered == checked.obstacle && checked.db_size_bytes > 0,
            "{checked:?}, {remembered}"
        );
        Ok(checked.obstacle.is_empty())
    };
    rig.block_store()?;
    ensure!(!can_write().await?);
    rig.unblock_store()?;
    ensure!(can_write().await?);
    for entry in std::fs::read_dir(rig.store())? {
        let name = entry?.file_name();
        ensure!(
            !name.to_string_lossy().starts_with("probe-"),
            "{} stays",
            name.display()
        );
    }
    Ok(())
}

#[tokio::test]
async fn no_final_snapshot_is_the_last_one_while_clients_write() -> anyhow::Result<()> {
    let rig = start(1, "3.6").await?;
    rig.fill("/large/", 8).await?;
    let writer = Writer::start(&rig, Duration::ZERO).await?;
    rig.wait_until("a task's final snapshot is refused", async || {
        let request = CreateSnapshotRequest {
            r#type: SnapshotType::Full.into(),
            r#final: true,
            ..CreateSnapshotRequest::default()
        };
        let refused = rig.members[0]
            .snapshots_client()
            .await?
            .create_snapshot(request)
            .await;
        let status = refused.err().context("it was taken")?;
        ensure!(status.message().contains("the cluster advanced"), "{status:?}");
        Ok(())
    })
    .await?;
    let (status, answer) = rig.members[0].call("GET", FINAL).await?;
    ensure!(
        status == 503 && answer["reason"] == "StillWritten",
        "{status}: {answer}"
    );
    rig.take_full_snapshot().await?;
    let manifest = read_manifest(&rig, rig.full_snapshots()?.last().context("a snapshot")?)?;
    ensure!(
        manifest["finalRequestedAt"].is_null(),
        "a refused request stands: {manifest}"
    );
    let (status, answer) = rig.members[0]
        .call("GET", "/snapshot/full?final=preferred")
        .await?;
    ensure!(status == 200 && answer["isFinal"] == false, "{status}: {answer}");
    ensure!(
        answer["snapName"] == json!(rig.full_snapshots()?.last()),
        "{answer}"
    );
    writer.stop().await?;
    rig.wait_until_backups_work().await?;

    rig.put("/before/", 1).await?;
    let (status, answer) = rig.members[0].call("POST", FINAL).await?;
    ensure!(status == 200 && answer["isFinal"] == true, "{status}: {answer}");
    rig.wait_until_stored(rig.put("/after/", 1).await?).await
}

#[tokio::test]
async fn a_request_that_has_got_its_final_snapshot_stands() -> anyhow::Result<()> {
    let rig = start(1, "3.6").await?;
    let (status, answer) = rig.members[0].call("POST", FINAL).await?;
    ensure!(status == 200 && answer["isFinal"] == true, "{status}: {answer}");
    rig.wait_until_stored(rig.put("/after/", 1).await?).await?;
    let snapshots = rig.snapshots()?;
    let delta = snapshots.last().context("a delta")?;
    for name in [answer["snapName"].as_str().context("a name")?, delta] {
        let manifest = read_manifest(&rig, name.trim_end_matches(".final"))?;
        ensure!(manifest["finalRequestedAt"].is_string(), "{name}: {manifest}");
    }
    Ok(())
}

#[tokio::test]
async fn the_last_writes_are_stored_when_the_pod_ends() -> anyhow::Result<()> {
    let mut rig = start(1, "3.6").await?;
    // Both parts of the history fill several pages.
    rig.put("/deleted/", 120).await?;
    rig.take_full_snapshot().await?;
    rig.put("/kept/", 120).await?;
    let mut client = rig.client().await?;
    let lease = client.lease_grant(3600, None).await?.id();
    client
        .put("/leased", "x", Some(PutOptions::new().with_lease(lease)))
        .await?;
    client
        .delete("/deleted/", Some(DeleteOptions::new().with_prefix()))
        .await?;
    let before = rig.hash().await?;
    rig.members[0].stop_launcher()?;
    ensure!(rig.members[0].stop_steward()? == Some(0));

    rig.lose_all_volumes_and_keep_revision().await?;
    ensure!(rig.hash().await? == before, "{:?}", rig.snapshots()?);
    let restored = rig.client().await?.lease_time_to_live(lease, None).await?;
    ensure!(restored.granted_ttl() == 3600);
    Ok(())
}

/// Each steward finds that the backups lack the same revisions, and gives its delta the same name.
#[tokio::test(flavor = "multi_thread")]
async fn pods_that_end_together_store_the_last_writes_without_a_failure() -> anyhow::Result<()> {
    let mut setup = Setup {
        size: 3,
        ..Setup::default()
    };
    setup.backup["deltaSnapshotPeriod"] = json!("1h");
    let backup = setup.backup.clone();
    let mut rig = Rig::new(setup)?;
    let stub = S3Stub::start_for(&mut rig, backup).await?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    rig.wait_until_stored(1).await?;
    stub.set(S3Fault::StalledDeltaUpload);
    let revision = rig.put("/last/", 3).await?;
    for member in &rig.members {
        rig.wait_until("the member answers a linearizable read", async || {
            member.cluster_id().await
        })
        .await?;
    }
    for member in &mut rig.members {
        member.stop_launcher()?;
    }

    // Names have whole seconds, so the race begins at the start of one.
    let until_next_second = 1000 - Timestamp::now().subsec_millisecond();
    sleep(Duration::from_millis(until_next_second.try_into()?)).await;
    let earlier_uploads = stub.affected_uploads();
    for member in &rig.members {
        member.terminate_steward()?;
    }
    rig.wait_until("several stewards upload a delta", async || {
        ensure!(stub.affected_uploads() >= earlier_uploads + 2);
        Ok(())
    })
    .await?;
    stub.set(S3Fault::None);
    for member in &mut rig.members {
        ensure!(member.wait_for_steward_exit()? == Some(0));
        let log = member.steward_log();
        ensure!(!log.contains("AlreadyExists"), "{log}");
    }
    ensure!(last_revision(&restore_and_dump(&rig.store())?) == Some(revision));
    Ok(())
}

/// The store looks as if another steward were between its full snapshot and the manifest.
#[tokio::test]
async fn the_last_writes_wait_for_the_manifest_of_a_new_full_snapshot() -> anyhow::Result<()> {
    let mut rig = start(1, "3.6").await?;
    rig.take_full_snapshot().await?;
    let full = rig.snapshots()?.pop().context("a snapshot")?;
    let revision = rig.put("/last/", 3).await?;
    rig.members[0].stop_launcher()?;
    let manifest = rig.store().join(format!("v2/Manifest-{full}"));
    let aside = rig.store().join("aside");
    fs::rename(&manifest, &aside)?;

    rig.members[0].terminate_steward()?;
    rig.wait_until("the steward has listed the store", async || {
        ensure!(rig.members[0].steward_log().contains("the last writes"));
        Ok(())
    })
    .await?;
    fs::rename(&aside, &manifest)?;
    ensure!(rig.members[0].wait_for_steward_exit()? == Some(0));
    ensure!(last_revision(&restore_and_dump(&rig.store())?) == Some(revision));
    Ok(())
}

#[tokio::test]
async fn the_second_store_gets_the_final_snapshot_but_can_not_fail_it() -> anyhow::Result<()> {
    let mut setup = Setup::single();
    setup.backup["secondary"] = json!({"syncPeriod": "1h"});
    let mut rig = Rig::new(setup)?;
    fs::create_dir(rig.secondary_store())?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    rig.wait_for_condition("SecondaryBackupReady", "contains all backups")
        .await?;
    let revision = rig.put("/last/", 3).await?;
    rig.wait_until("etcd has stopped", async || {
        rig.members[0]
            .hold_etcd(HoldAction::Hold)
            .await?
            .database
            .context("it runs")
    })
    .await?;
    let (status, answer) = rig.members[0].call("POST", FINAL).await?;
    ensure!(status == 200, "{status}: {answer}");
    ensure!(last_revision(&restore_and_dump(&rig.secondary_store())?) == Some(revision));

    fs::remove_dir_all(rig.secondary_store())?;
    fs::write(rig.secondary_store(), "not a folder")?;
    let (status, answer) = rig.members[0].call("POST", FINAL).await?;
    ensure!(status == 200, "{status}: {answer}");
    Ok(())
}

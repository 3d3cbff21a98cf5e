//! A prefix with the backups of another cluster, whose chain is never continued. If two clusters use the same
//! prefix, the later one stops its backups.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context as _, ensure};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use testkit::{
    chain::{LEGACY_BACKUPS, change_manifest, copy_snapshots, read_manifest},
    member::Member,
    rig::{Rig, Setup, last_revision, restore_and_dump, restore_and_dump_with, revisions, snapshots_in},
    s3_stub::S3Stub,
    writer::Writer,
};
use tokio::time::{Instant, sleep};

/// An Etcd that was created again goes on with the cluster on its volumes, and loses them later. The earlier backups are
/// partly of the Etcd before it, which doesn't exist any more.
#[tokio::test]
async fn a_recreated_etcd_that_was_restored_goes_on_with_its_backups() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::single()).await?;
    let revision = rig.put("/first/", 3).await?;
    rig.wait_until_stored(revision).await?;
    rig.kill_all();
    rig.recreate_etcd("u-2")?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    let revision = rig.put("/second/", 3).await?;
    rig.wait_until_stored(revision).await?;
    rig.lose_all_volumes().await?;
    let revision = rig.put("/third/", 3).await?;
    rig.wait_until_stored(revision).await
}

/// As in a recovery, the steward that has stored the backups of the lost cluster stores those of the new one.
#[tokio::test]
async fn a_cluster_that_the_same_steward_has_restored_is_the_later_one() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::single()).await?;
    let mut claims = Vec::new();
    for restores in 0..3 {
        if restores > 0 {
            rig.members[0].kill_launcher();
            rig.members[0].delete_data_dir()?;
            rig.start_all()?;
            rig.wait_until_ready().await?;
        }
        let revision = rig.put(&format!("/{restores}/"), 3).await?;
        rig.wait_until_stored(revision).await?;
        let newest = rig.full_snapshots()?.pop().context("a full snapshot")?;
        let manifest = rig
            .wait_until("it has its manifest", async || read_manifest(&rig, &newest))
            .await?;
        claims.push(manifest["ownerSince"].as_str().context("a claim")?.to_owned());
    }
    ensure!(
        claims.is_sorted_by(|earlier, later| earlier < later),
        "{claims:?}"
    );
    Ok(())
}

/// Starts an Etcd with this UID and one member, without backups.
async fn start_cluster(uid: &'static str, prefix: &str, keys: usize) -> anyhow::Result<Rig> {
    let mut rig = Rig::new(Setup {
        backup: Value::Null,
        ..Setup::single()
    })?;
    rig.recreate_etcd(uid)?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    if keys > 0 {
        rig.put(prefix, keys).await?;
    }
    // Manifests say in whole seconds since when a cluster uses a prefix.
    sleep(Duration::from_secs(1)).await;
    Ok(rig)
}

fn backup(period: &str) -> Value {
    json!({
        "deltaSnapshotPeriod": period, "fullSnapshotSchedule": "0 0 1 1 *", "maxBackupsLimitBasedGC": 1,
        "garbageCollectionPeriod": "1s", "deltaSnapshotRetentionPeriod": "0s",
    })
}

/// Configures backups into a folder, directly or through a stub of S3.
fn enable_backups(
    rig: &mut Rig,
    folder: &Path,
    stub: Option<&S3Stub>,
    mut backup: Value,
) -> anyhow::Result<()> {
    backup["store"] = match stub {
        Some(stub) => stub.store(),
        None => json!({"provider": "Local", "container": folder, "prefix": ""}),
    };
    rig.change_backup(backup)?;
    for member in &mut rig.members {
        if let Some(stub) = stub {
            member.set_env("AWS_APPLICATION_CREDENTIALS", stub.credentials());
        }
        member.kill_steward();
        member.start_steward()?;
    }
    Ok(())
}

/// Checks that a cluster has begun a new chain beside the snapshots of others, that the reason is logged, and
/// that a restore has all keys.
async fn check_new_chain(rig: &Rig, others: &[String], reason: &str) -> anyhow::Result<()> {
    let last = rig.put("/after/", 5).await?;
    rig.wait_until_stored(last).await?;
    let own: Vec<_> = rig
        .snapshots()?
        .into_iter()
        .filter(|name| !others.contains(name))
        .collect();
    // Of two that end at the same revision, the delta was first.
    let first = own
        .iter()
        .min_by_key(|name| (revisions(name).1, name.starts_with("Full-")));
    let first = first.context("nothing was stored")?;
    ensure!(
        first.starts_with("Full-"),
        "{first} continues the chain of another cluster: {own:?}"
    );
    let log = rig.members[0].steward_log();
    ensure!(log.contains(reason), "{log}");
    let records = restore_and_dump(&rig.store())?;
    let reached = last_revision(&records);
    ensure!(
        reached == Some(last),
        "restored up to {reached:?}, written up to {last}"
    );
    let keys = rig.members[0].count_keys("").await?;
    let restored = testkit::chain::live_keys(&records).len();
    ensure!(
        i64::try_from(restored)? == keys,
        "{restored} keys are restored, the cluster has {keys}"
    );
    println!("{reason}: {} is stored beside {others:?}", own[0]);
    Ok(())
}

/// etcd can't be asked whether an event without a key has happened, so a new chain begins.
#[tokio::test]
async fn a_last_event_without_a_key_does_not_stop_backups() -> anyhow::Result<()> {
    let mut rig = start_cluster("u-1", "/own/", 3).await?;
    let store = rig.store();
    enable_backups(&mut rig, &store, None, Setup::default().backup)?;
    let full = rig.wait_until_full_snapshot_is_reported().await?;
    let event = json!({"key": "", "version": 0, "valueSHA256": ""});
    change_manifest(&store, &full, "lastEvent", event)?;
    rig.restart_stewards()?;
    let revision = rig.put("/later/", 1).await?;
    rig.wait_until_stored(revision).await?;
    ensure!(rig.full_snapshots()?.len() > 1, "{full} was continued");
    Ok(())
}

/// The backups of another cluster, without manifests, end before this cluster's revision 66.
#[tokio::test]
async fn backups_without_manifests_are_not_continued() -> anyhow::Result<()> {
    for with_stub in [false, true] {
        let mut rig = start_cluster("u-1", "/own/", 65).await?;
        let store = rig.store();
        let others = copy_snapshots(&store, Path::new(LEGACY_BACKUPS), |_| true)?;
        let stub = if with_stub {
            Some(S3Stub::start(&store).await?)
        } else {
            None
        };
        enable_backups(&mut rig, &store, stub.as_ref(), Setup::default().backup)?;
        check_new_chain(&rig, &others, "HistoryUnproven").await?;
    }
    Ok(())
}

/// The prefix has only a full snapshot of another cluster, with and without its manifest.
#[tokio::test]
async fn another_clusters_full_snapshot_is_not_continued() -> anyhow::Result<()> {
    let mut other = start_cluster("u-2", "/other/", 20).await?;
    let store = other.store();
    enable_backups(&mut other, &store, None, Setup::default().backup)?;
    other.wait_until_stored(21).await?;
    for with_manifest in [false, true] {
        let mut rig = start_cluster("u-1", "/own/", 65).await?;
        let wanted =
            |name: &str| name.starts_with("Full-") || with_manifest && name.starts_with("Manifest-Full-");
        let others = copy_snapshots(&rig.store(), &store.join("v2"), wanted)?;
        ensure!(others.iter().any(|name| revisions(name).1 == 21), "{others:?}");
        let store = rig.store();
        enable_backups(&mut rig, &store, None, Setup::default().backup)?;
        let reason = if with_manifest {
            "HistoryDiffers"
        } else {
            "HistoryUnproven"
        };
        check_new_chain(&rig, &others, reason).await?;
    }
    Ok(())
}

/// The content of the store is replaced, as if the credentials led to another bucket. A new chain begins.
#[tokio::test]
async fn a_store_that_was_replaced_gets_a_new_chain() -> anyhow::Result<()> {
    for with_stub in [false, true] {
        let mut rig = start_cluster("u-1", "/own/", 65).await?;
        let store = rig.store();
        let stub = if with_stub {
            Some(S3Stub::start(&store).await?)
        } else {
            None
        };
        enable_backups(&mut rig, &store, stub.as_ref(), Setup::default().backup)?;
        rig.put("/kept/", 3).await?;
        rig.wait_until("everything is stored", async || {
            let reported = rig.members[0].backup_status().await?;
            ensure!(
                reported.last_full.is_some() && reported.uncovered_revisions == 0,
                "{reported:?}"
            );
            Ok(())
        })
        .await?;
        fs::rename(store.join("v2"), store.join("v2-aside"))?;
        let others = copy_snapshots(&store, Path::new(LEGACY_BACKUPS), |_| true)?;
        // Their delta is due before a listing shows the change.
        rig.put("/meanwhile/", 3).await?;
        rig.wait_until("the change is noticed", async || {
            ensure!(rig.members[0].steward_log().contains("SnapshotMissing"));
            Ok(())
        })
        .await?;
        rig.wait_until_backups_work().await?;
        check_new_chain(&rig, &others, "HistoryUnproven").await?;
    }
    Ok(())
}

async fn backup_error(member: &Member) -> anyhow::Result<(String, String)> {
    let error = member.backup_status().await?.error.context("no error")?;
    Ok((error.reason, error.message))
}

async fn wait_until_stopped(rig: &Rig) -> anyhow::Result<()> {
    rig.wait_until("the later cluster stops its backups", async || {
        let ready = rig.members[0].condition("BackupReady").await?;
        let error = backup_error(&rig.members[0]).await?;
        ensure!(
            ready.0 == "PrefixInUse" && error.0 == "PrefixInUse",
            "{ready:?} {error:?}"
        );
        ensure!(error.1.contains("spec.backup.store.prefix"), "{error:?}");
        Ok(())
    })
    .await?;
    let counted = rig.members[0]
        .metric("etcdbr_snapshotter_failure{error=\"PrefixInUse\"}")
        .await?;
    ensure!(counted >= 1.0, "{counted}");
    println!("{:?}", backup_error(&rig.members[0]).await?);
    Ok(())
}

/// The first cluster has nothing to store when a second one begins to use its prefix. It claims the prefix,
/// the later one stops, and both can be restored.
#[tokio::test]
async fn the_later_of_two_clusters_with_one_prefix_stops() -> anyhow::Result<()> {
    const PERIOD: Duration = Duration::from_secs(3);
    for with_stub in [false, true] {
        let mut first = start_cluster("u-1", "/first/", 10).await?;
        let store = first.store();
        let stub = if with_stub {
            Some(S3Stub::start(&store).await?)
        } else {
            None
        };
        enable_backups(&mut first, &store, stub.as_ref(), backup("3s"))?;
        first.wait_until_stored(11).await?;
        let of_first = snapshots_in(&store)?;

        let mut later = start_cluster("u-2", "/later/", 50).await?;
        // A snapshot that is younger than the period shows that its cluster is alive.
        sleep(2 * PERIOD).await;
        enable_backups(&mut later, &store, stub.as_ref(), backup("3s"))?;
        later
            .wait_until("the later cluster has stored a snapshot", async || {
                ensure!(snapshots_in(&store)?.iter().any(|name| revisions(name).1 == 51));
                Ok(())
            })
            .await?;
        let begun = Instant::now();
        wait_until_stopped(&later).await?;
        println!(
            "noticed after {:?}, with a delta period of {PERIOD:?}",
            begun.elapsed()
        );
        ensure!(
            first.members[0].steward_log().contains("PrefixShared"),
            "{}",
            first.members[0].steward_log()
        );

        // The first cluster continues, and only its own retention deletes its snapshots.
        let last = first.put("/more/", 5).await?;
        first
            .wait_until("the first cluster stores its revisions", async || {
                let reported = first.members[0].backup_status().await?;
                ensure!(
                    reported.error.is_none() && reported.uncovered_revisions == 0,
                    "{reported:?}"
                );
                ensure!(reported.last_delta.context("a delta")?.end_revision == last);
                Ok(())
            })
            .await?;
        later.put("/unstored/", 5).await?;
        sleep(2 * PERIOD).await;
        let stored = snapshots_in(&store)?;
        let of_later: Vec<_> = stored.iter().filter(|name| revisions(name).1 >= 51).collect();
        ensure!(of_later.len() == 1, "{stored:?} after {of_first:?}");
        wait_until_stopped(&later).await?;

        check_both_restores(&mut first, &store, of_later[0]).await?;
    }
    Ok(())
}

/// Checks that a restore has so many keys with each prefix, in this order, and no other records.
fn check_restored_keys(store: &Path, arguments: &[&str], wanted: &[(&str, usize)]) -> anyhow::Result<()> {
    let mut keys = Vec::new();
    for &(prefix, count) in wanted {
        keys.extend((0..count).map(|number| BASE64_STANDARD.encode(format!("{prefix}{number}"))));
    }
    let records = restore_and_dump_with(store, arguments)?;
    let found = records.iter().map(|record| &record["key"]);
    ensure!(found.eq(&keys), "{arguments:?}: {records:?}");
    Ok(())
}

async fn check_both_restores(first: &mut Rig, store: &Path, of_later: &str) -> anyhow::Result<()> {
    check_restored_keys(store, &["--snapshot", of_later], &[("/later/", 50)])?;
    check_restored_keys(store, &["--etcd-uid=u-1"], &[("/first/", 10), ("/more/", 5)])?;
    let before = first.members[0].count_keys("").await?;
    first.lose_all_volumes().await?;
    let (after, of_later) = (
        first.members[0].count_keys("").await?,
        first.members[0].count_keys("/later/").await?,
    );
    ensure!(
        (after, of_later) == (before, 0),
        "{before} keys were there, {after} are restored, {of_later} of the other cluster"
    );
    Ok(())
}

/// While the first cluster stores snapshots, the later one doesn't store any.
#[tokio::test]
async fn a_prefix_of_another_cluster_is_left_alone() -> anyhow::Result<()> {
    let mut first = start_cluster("u-1", "/first/", 10).await?;
    let store = first.store();
    enable_backups(&mut first, &store, None, Setup::default().backup)?;
    first.wait_until_stored(11).await?;
    let writer = Writer::start(&first, Duration::from_millis(20)).await?;
    let fulls = first.full_snapshots()?;
    let mut later = start_cluster("u-2", "/later/", 50).await?;
    enable_backups(&mut later, &store, None, backup("5s"))?;
    wait_until_stopped(&later).await?;
    let last = writer.stop().await?;
    first.wait_until_stored(last).await?;
    ensure!(first.full_snapshots()? == fulls, "{:?}", snapshots_in(&store)?);
    testkit::chain::check_chain(&first, last).await
}

//! Full snapshots: complete, on schedule, with little memory, and with reports of failures.

use std::{
    fs,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use etcd_client::DeleteOptions;
use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use serde_json::{Value, json};
use testkit::{
    chain::change_manifest,
    machine::free_port,
    member::{MAX_MEMORY, steward_binary},
    proxy::{Proxy, refusing_store},
    rig::{Rig, Setup, revisions},
};
use tokio::time::sleep;

/// The time in a snapshot's name, as seconds since 1970.
fn created(name: &str) -> anyhow::Result<i64> {
    let time = name.split('-').nth(3).context("a time")?;
    Ok(time.split('.').next().unwrap_or(time).parse()?)
}

/// A truncated stream from etcd leaves no object, and is reported. The next snapshot succeeds.
#[tokio::test]
async fn a_truncated_stream_leaves_no_object() -> anyhow::Result<()> {
    const FAILED: &str = "etcdbr_snapshot_duration_seconds_count{kind=\"Full\",succeeded=\"false\"}";
    let mut rig = Rig::new(Setup::single())?;
    let port = free_port()?;
    let target = rig.members[0].set_client_proxy(port);
    rig.resize(1)?;
    let proxy = Proxy::start(port, target).await?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    rig.wait_until_stored(1).await?;
    let revision = rig.fill("/large/", 8).await?;
    rig.wait_until_stored(revision).await?;
    let before = rig.snapshots()?;
    proxy.cut_after(4 << 20);
    let (status, answer) = rig.members[0].call("POST", "/snapshot/full").await?;
    ensure!(
        status == 503 && answer["reason"] == "EtcdUnreachable",
        "{status}: {answer}"
    );
    ensure!(rig.snapshots()? == before, "{:?}", rig.snapshots()?);
    let reported = rig.members[0].backup_status().await?.error.context("an error")?;
    ensure!(reported.reason == "EtcdUnreachable", "{reported:?}");
    ensure!(rig.members[0].metric(FAILED).await? >= 1.0);
    proxy.cut_after(u64::MAX);
    rig.take_full_snapshot().await?;
    ensure!(rig.full_snapshots()?.len() == 2, "{:?}", rig.snapshots()?);
    let error = rig.members[0].backup_status().await?.error;
    ensure!(error.is_none(), "{error:?}");
    let left: Vec<_> = fs::read_dir(rig.members[0].temp())?.collect();
    ensure!(left.is_empty(), "left in the scratch space: {left:?}");
    Ok(())
}

/// A full snapshot that was due while the member was down is taken once, soon after its start.
#[tokio::test]
async fn a_missed_snapshot_is_taken_after_the_start() -> anyhow::Result<()> {
    // Last due two minutes ago. A snapshot that is missed for longer may be delayed for longer.
    let now = Timestamp::now();
    let due = now
        .checked_sub(SignedDuration::from_mins(2))?
        .to_zoned(TimeZone::UTC);
    let mut setup = Setup::single();
    setup.backup["fullSnapshotSchedule"] = json!(format!("{} {} * * *", due.minute(), due.hour()));
    let mut rig = Rig::start(setup).await?;
    let revision = rig.put("/kept/", 5).await?;
    rig.wait_until_stored(revision).await?;
    let full = rig.wait_until_full_snapshot_is_reported().await?;
    rig.kill_all();
    let old = now.checked_sub(SignedDuration::from_hours(2))?.as_second();
    let aged = full.replace(&created(&full)?.to_string(), &old.to_string());
    let folder = rig.store().join("v2");
    for prefix in ["", "Manifest-"] {
        fs::rename(
            folder.join(format!("{prefix}{full}")),
            folder.join(format!("{prefix}{aged}")),
        )?;
    }
    change_manifest(&rig.store(), &aged, "snapshot", aged.as_str().into())?;
    rig.start_all()?;
    rig.wait_until("there is a new full snapshot", async || {
        let fulls = rig.full_snapshots()?;
        ensure!(fulls.len() == 2, "{fulls:?}");
        Ok(())
    })
    .await?;
    sleep(Duration::from_secs(2)).await;
    let fulls = rig.full_snapshots()?;
    let log = rig.members[0].steward_log();
    ensure!(
        fulls.len() == 2 && !log.contains("HistoryUnproven"),
        "{fulls:?}\n{log}"
    );
    Ok(())
}

/// A full database is compacted at its last deletion, and the defragmentation then changes the backup owner.
#[tokio::test]
async fn a_chain_that_ends_with_a_compacted_deletion_is_continued() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::single()).await?;
    let full = rig.wait_until_full_snapshot_is_reported().await?;
    let deletion = rig.put("/junk/", 5).await? + 1;
    let prefix = Some(DeleteOptions::new().with_prefix());
    rig.client().await?.delete("/junk/", prefix).await?;
    rig.wait_until_stored(deletion).await?;
    rig.compact(deletion).await?;
    rig.restart_stewards()?;
    let last = rig.put("/later/", 1).await?;
    rig.wait_until_stored(last).await?;
    let (fulls, log) = (rig.full_snapshots()?, rig.members[0].steward_log());
    ensure!(
        fulls == [full] && !log.contains("HistoryUnproven"),
        "{fulls:?}\n{log}"
    );
    Ok(())
}

/// Without writes nothing is stored, and backups are reported as current all the same.
#[tokio::test]
async fn backups_stay_current_without_writes() -> anyhow::Result<()> {
    const COVERED: &str = "etcdbr_backup_covered_timestamp_seconds";
    let rig = Rig::start(Setup::single()).await?;
    let revision = rig.put("/kept/", 5).await?;
    rig.wait_until_stored(revision).await?;
    let uncovered = async || {
        let revisions = rig.members[0].metric("etcdbr_uncovered_revisions").await?;
        ensure!(revisions < 0.5, "{revisions} revisions aren't covered");
        Ok(())
    };
    rig.wait_until("all revisions are covered", &uncovered).await?;
    let (stored, mut before) = (rig.snapshots()?, rig.members[0].metric(COVERED).await?);
    for _ in 0..3 {
        before = rig
            .wait_until("the time moves on", async || {
                let now = rig.members[0].metric(COVERED).await?;
                ensure!(now > before, "{now}");
                Ok(now)
            })
            .await?;
        uncovered().await?;
    }
    ensure!(rig.snapshots()? == stored, "{:?}", rig.snapshots()?);
    Ok(())
}

/// The memory for a full snapshot doesn't depend on the size of the database.
#[tokio::test]
async fn a_large_database_takes_little_memory() -> anyhow::Result<()> {
    let mut setup = Setup::single();
    // Events that are collected meanwhile have a limit of their own.
    setup.backup["deltaSnapshotMemoryLimit"] = json!("16Mi");
    let rig = Rig::start(setup).await?;
    rig.wait_until_stored(1).await?;
    rig.fill("/large/", 256).await?;
    let filled = rig.members[0].peak_memory()?;
    rig.take_full_snapshot().await?;
    let size = rig.members[0].db_size().await?;
    ensure!(size > 256 << 20, "{size}");
    let peak = rig.members[0].peak_memory()?;
    ensure!(
        peak < MAX_MEMORY,
        "the steward took {} MiB, and {} while the database was filled",
        peak >> 20,
        filled >> 20
    );
    Ok(())
}

/// The fence asks etcd before an upload becomes visible.
#[tokio::test]
async fn the_store_isnt_blamed_for_a_lock_out_during_an_upload() -> anyhow::Result<()> {
    let mut setup = Setup::single();
    // At the end of a period, the backup owner would notice the lock-out by itself.
    setup.backup["deltaSnapshotPeriod"] = json!("1h");
    let rig = Rig::start(setup).await?;
    let member = &rig.members[0];
    rig.wait_until_reported(1).await?;
    let mut client = rig.client().await?;
    client.user_add("root", "unknown to the steward", None).await?;
    client.user_grant_role("root", "root").await?;
    rig.block_store()?;
    rig.put("/pending/", 1).await?;
    let has_failed = async || member.backup_status().await?.error.context("no failure");
    tokio::select! {
        answer = member.call("POST", "/snapshot/delta") => drop(answer?),
        failure = rig.wait_until("the upload fails", has_failed) => drop(failure?),
    }

    client.auth_enable().await?;
    rig.unblock_store()?;
    rig.wait_for_condition("LoginAccepted", "LockedOut").await?;
    let log = member.steward_log();
    ensure!(!log.contains("SourceFailed"), "{log}");
    Ok(())
}

/// Pending delta snapshots are stored unchanged after an outage of the store. Failure and recovery
/// are logged once. Meanwhile requests for snapshots fail with the reason.
#[tokio::test]
async fn pending_snapshots_are_stored_after_an_outage() -> anyhow::Result<()> {
    let rig = Rig::start(Setup::single()).await?;
    let before = rig.put("/before/", 5).await?;
    rig.wait_until_reported(before).await?;
    rig.block_store()?;
    let held = rig.put("/held/", 5).await?;
    let count_in_log = |what: &str| rig.members[0].steward_log().matches(what).count();
    rig.wait_until("the failure is logged", async || {
        ensure!(count_in_log("backups are failing") == 1);
        Ok(())
    })
    .await?;
    rig.put("/later/", 5).await?;
    let (status, answer) = rig.members[0].call("POST", "/snapshot/delta").await?;
    ensure!(status == 503, "{status}: {answer}");
    let reason = answer["reason"].as_str().context("a reason")?.to_owned();
    let error = rig.members[0].backup_status().await?.error.context("an error")?;
    ensure!(error.reason == reason, "{error:?} and {answer}");
    let recovered = Timestamp::now();
    rig.unblock_store()?;
    let last = rig.put("/after/", 1).await?;
    rig.wait_until_stored(last).await?;
    let stored = rig.snapshots()?;
    let first = stored.iter().find(|name| revisions(name).0 == before + 1);
    let first = first.with_context(|| format!("no delta from {before} on: {stored:?}"))?;
    ensure!(revisions(first).1 <= held, "{first} has later revisions");
    ensure!(
        created(first)? < recovered.as_second(),
        "{first} was created again"
    );
    rig.wait_until("the recovery is logged", async || {
        ensure!(count_in_log("backups work again") == 1);
        Ok(())
    })
    .await?;
    ensure!(
        count_in_log("backups are failing") == 1,
        "{}",
        rig.members[0].steward_log()
    );
    Ok(())
}

/// A wrong access key has its own reason, in the status and in responses to requests for snapshots.
#[tokio::test]
async fn a_wrong_access_key_is_reported() -> anyhow::Result<()> {
    let credentials = tempfile::tempdir()?;
    for (name, value) in [
        ("accessKeyID", "unknown"),
        ("secretAccessKey", "wrong-key"),
        ("region", "us-east-1"),
        ("s3ForcePathStyle", "true"),
    ] {
        fs::write(credentials.path().join(name), value)?;
    }
    let mut rig = Rig::start(Setup::single()).await?;
    let revision = rig.put("/kept/", 5).await?;
    rig.wait_until_stored(revision).await?;
    let mut backup = Setup::default().backup;
    backup["store"] = json!({
        "provider": "S3", "container": "backups", "prefix": "lab/t1", "endpointOverride": refusing_store().await?,
    });
    rig.change_backup(backup)?;
    let folder = credentials.path().to_string_lossy().into_owned();
    rig.members[0].set_env("AWS_APPLICATION_CREDENTIALS", folder);
    rig.members[0].kill_steward();
    rig.members[0].start_steward()?;
    rig.wait_until("the refusal is reported", async || {
        let error = rig.members[0].backup_status().await?.error;
        let error = error.context("no error")?;
        ensure!(error.reason == "AccessDenied", "{error:?}");
        Ok(())
    })
    .await?;
    let failures = rig.members[0]
        .metric("etcdbr_snapshotter_failure{error=\"AccessDenied\"}")
        .await?;
    ensure!(failures >= 1.0);
    let (status, answer) = rig.members[0].call("POST", "/snapshot/full").await?;
    ensure!(
        status == 503 && answer["reason"] == "AccessDenied",
        "{status}: {answer}"
    );
    rig.put("/still/", 1).await?;
    let log = rig.members[0].steward_log();
    ensure!(!log.contains("wrong-key"), "the key is in the log");
    Ok(())
}

/// `snapshot --once` exits with 0 and stores one object, or with 1 and one line about the failure.
#[tokio::test]
async fn a_single_snapshot_has_a_meaningful_exit_code() -> anyhow::Result<()> {
    let mut setup = Setup::single();
    setup.backup = Value::Null;
    let rig = Rig::start(setup).await?;
    rig.put("/kept/", 5).await?;
    let snapshot_once = async |endpoint: String| {
        let (store, temp) = (rig.store(), rig.members[0].temp());
        let text = |path: &Path| path.to_string_lossy().into_owned();
        let mut command = Command::new(steward_binary()?);
        command
            .args([
                "snapshot",
                "--once",
                "--store-provider=Local",
                "--store-container",
            ])
            .args([text(&store), "--temp-dir".to_owned(), text(&temp)])
            .args(["--endpoints".to_owned(), endpoint]);
        let output = tokio::task::spawn_blocking(move || command.output()).await??;
        let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        anyhow::Ok((output.status.code(), stderr))
    };
    let (code, stderr) = snapshot_once(rig.members[0].client_url()).await?;
    ensure!(
        code == Some(0) && rig.snapshots()?.len() == 1,
        "{code:?}: {stderr}"
    );
    let aside = rig.store().with_file_name("store-aside");
    fs::rename(rig.store(), &aside)?;
    let begun = Instant::now();
    for endpoint in [
        rig.members[0].client_url(),
        format!("http://127.0.0.1:{}", free_port()?),
    ] {
        let (code, stderr) = snapshot_once(endpoint.clone()).await?;
        ensure!(
            code == Some(1) && stderr.lines().count() == 1,
            "{endpoint}: {code:?}: {stderr}"
        );
    }
    ensure!(begun.elapsed() < Duration::from_secs(30), "{:?}", begun.elapsed());
    fs::rename(&aside, rig.store())?;
    ensure!(rig.snapshots()?.len() == 1);
    Ok(())
}

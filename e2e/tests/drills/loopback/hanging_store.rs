//! A store that hangs, as network file systems do: a folder on a frozen file system.

use std::{
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use serde_json::Value;
use steward_proto::v1::{CreateSnapshotRequest, SnapshotType};
use testkit::{
    chain::check_chain,
    member::Member,
    rig::{Rig, Setup},
};
use tonic::Request;

/// An ext4 file system that is mounted on a folder, and can be frozen. Needs root.
struct FreezableStore(PathBuf);

impl FreezableStore {
    fn mount(over: &Path) -> anyhow::Result<Self> {
        let image = over.with_extension("image");
        std::fs::File::create(&image)?.set_len(64 << 20)?;
        command("mkfs.ext4", &["-q"], &image)?;
        let over = over.to_owned();
        command("mount", &["-o", "loop", &image.to_string_lossy()], &over)?;
        Ok(Self(over))
    }

    /// Blocks all writers until it is unfrozen.
    fn freeze(&self) -> anyhow::Result<()> {
        command("fsfreeze", &["--freeze"], &self.0)
    }

    fn unfreeze(&self) -> anyhow::Result<()> {
        command("fsfreeze", &["--unfreeze"], &self.0)
    }
}

impl Drop for FreezableStore {
    fn drop(&mut self) {
        // It may not be frozen, and processes may still have files open.
        let _ = self.unfreeze();
        let _ = command("umount", &["--lazy"], &self.0);
    }
}

fn command(program: &str, args: &[&str], last: &Path) -> anyhow::Result<()> {
    let output = Command::new(program).args(args).arg(last).output();
    let output = output.with_context(|| program.to_owned())?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "{program} {args:?} {}: {stderr}",
        last.display()
    );
    Ok(())
}

/// Starts a full snapshot, and returns its operation when that has ended. Meanwhile the steward has to answer
/// other requests within two seconds.
async fn take_full_snapshot(member: &Member) -> anyhow::Result<Value> {
    let begun = Instant::now();
    let (_, started) = member.call("POST", "/snapshot/full?async=true").await?;
    let operation = format!("/operations/{}", started["id"].as_str().context("an id")?);
    loop {
        tokio::time::sleep(Duration::from_millis(500)).await;
        let asked_at = Instant::now();
        let (_, now) = member.call("GET", &operation).await?;
        member.get_member().await?;
        member.metric("etcdbr_uncovered_revisions").await?;
        let took = asked_at.elapsed();
        ensure!(
            took < Duration::from_secs(2),
            "the steward took {took:?} to answer"
        );
        ensure!(
            begun.elapsed() < Duration::from_mins(1),
            "the operation doesn't end: {now}"
        );
        if now["state"] != "Running" {
            println!("the snapshot failed after {:?}: {now}", begun.elapsed());
            return Ok(now);
        }
    }
}

/// While the store hangs, requests for snapshots fail with the reason and respect their deadlines, and the
/// steward answers all other requests. Afterwards the pending events are stored.
#[tokio::test]
#[ignore = "needs a quiet machine"]
async fn store_hangs() -> anyhow::Result<()> {
    const DEADLINE: Duration = Duration::from_secs(5);
    let mut rig = Rig::new(Setup::single())?;
    let store = FreezableStore::mount(&rig.store())?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    let before = rig.put("/before/", 5).await?;
    rig.wait_until_stored(before).await?;
    store.freeze()?;
    let held = rig.put("/held/", 5).await?;

    let mut request = Request::new(CreateSnapshotRequest {
        r#type: SnapshotType::Delta.into(),
        ..CreateSnapshotRequest::default()
    });
    request.set_timeout(DEADLINE);
    let begun = Instant::now();
    let refused = rig.members[0]
        .snapshots_client()
        .await?
        .create_snapshot(request)
        .await;
    let status = refused.err().context("a delta was stored")?;
    let took = begun.elapsed();
    ensure!(
        took < DEADLINE + Duration::from_secs(2),
        "{status:?} after {took:?}"
    );

    let ended = take_full_snapshot(&rig.members[0]).await?;
    ensure!(ended["error"]["reason"] == "StoreUnreachable", "{ended}");
    let (reason, message) = rig.members[0].condition("BackupReady").await?;
    ensure!(reason == "StoreUnreachable", "{reason}: {message}");

    store.unfreeze()?;
    rig.wait_until_stored(held).await?;
    let last = rig.put("/after/", 5).await?;
    check_chain(&rig, last).await
}

//! The leadership, and with it the backups, moves to a member that reaches the store.

use std::{fs, time::Duration};

use anyhow::ensure;
use serde_json::json;
use testkit::{
    chain::check_chain,
    machine::free_port,
    proxy::{LinkMode, Proxy},
    rig::{Rig, Setup},
    s3_stub::{S3Fault, S3Stub},
};
use tokio::time::sleep;

/// Longer than a handover takes if the store refuses at once.
const LONG_ENOUGH: Duration = Duration::from_secs(25);

/// Gives one member a store of its own. The others keep theirs.
fn set_store(rig: &mut Rig, ordinal: usize, store: serde_json::Value) -> anyhow::Result<()> {
    for (other, member) in rig.members.iter_mut().enumerate() {
        member.keeps_config = other != ordinal;
    }
    let mut backup = Setup::default().backup;
    backup["store"] = store;
    rig.change_backup(backup)
}

/// Starts the members, of which the first leads and has stored a write.
async fn start(rig: &mut Rig) -> anyhow::Result<()> {
    rig.start_all()?;
    rig.wait_until_ready().await?;
    rig.move_leader_to(0).await?;
    rig.wait_until_reported(rig.put("/before/", 3).await?).await
}

async fn keeps_leading_while_backups_fail(rig: &Rig) -> anyhow::Result<()> {
    let term = rig.term().await?;
    rig.put("/held/", 3).await?;
    rig.wait_until("backups fail", async || {
        ensure!(rig.members[0].backup_status().await?.error.is_some(), "not yet");
        Ok(())
    })
    .await?;
    sleep(LONG_ENOUGH).await;
    ensure!(rig.term().await? == term, "{}", rig.members[0].log_tail());
    Ok(())
}

#[tokio::test]
async fn the_only_member_that_reaches_the_store_takes_the_backups_over() -> anyhow::Result<()> {
    let mut rig = Rig::new(Setup::default().with_steady_leader())?;
    let stub = S3Stub::start_for(&mut rig, Setup::default().backup).await?;
    let gateway = Proxy::start(free_port()?, stub.port).await?;
    for ordinal in [0, 1] {
        set_store(&mut rig, ordinal, S3Stub::store_at(gateway.port))?;
    }
    start(&mut rig).await?;
    let term = rig.term().await?;
    gateway.set(LinkMode::Cut);
    check_chain(&rig, rig.put("/after/", 3).await?).await?;
    ensure!(rig.leader().await? == 2 && rig.term().await? == term + 1);
    Ok(())
}

/// Nobody can list the store, or all can and nobody can write to it.
#[tokio::test]
async fn a_fault_that_all_members_share_moves_nothing() -> anyhow::Result<()> {
    let share = async |fault| {
        let mut rig = Rig::new(Setup::default().with_steady_leader())?;
        let stub = S3Stub::start_for(&mut rig, Setup::default().backup).await?;
        start(&mut rig).await?;
        stub.set(fault);
        keeps_leading_while_backups_fail(&rig).await
    };
    tokio::try_join!(share(S3Fault::NotFound), share(S3Fault::PartialUploadError)).map(drop)
}

/// A wrong Secret may reach the leader's pod a minute before the others.
#[tokio::test]
async fn a_refusal_that_reaches_the_leader_first_moves_nothing() -> anyhow::Result<()> {
    let mut rig = Rig::new(Setup::default().with_steady_leader())?;
    let of_leader = S3Stub::start_for(&mut rig, Setup::default().backup).await?;
    let _of_others = S3Stub::start_for(&mut rig, Setup::default().backup).await?;
    set_store(&mut rig, 0, of_leader.store())?;
    start(&mut rig).await?;
    of_leader.set(S3Fault::NotFound);
    keeps_leading_while_backups_fail(&rig).await
}

/// Each node has a folder of its own, so a successor would store the backups elsewhere.
#[tokio::test]
async fn a_local_store_is_not_handed_over() -> anyhow::Result<()> {
    let mut rig = Rig::new(Setup::default().with_steady_leader())?;
    let node = tempfile::tempdir()?;
    let folder = node.path().join("backups");
    fs::create_dir(&folder)?;
    let store = json!({"provider": "Local", "container": folder, "prefix": ""});
    set_store(&mut rig, 0, store)?;
    start(&mut rig).await?;
    fs::rename(&folder, node.path().join("aside"))?;
    fs::write(&folder, "")?;
    keeps_leading_while_backups_fail(&rig).await
}

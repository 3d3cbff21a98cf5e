//! Volumes that are put back to an earlier state: from a snapshot of the storage, or by a mistake.

mod blame;
mod namespace_backup;
mod peer_scheme;
mod scale_out;
mod support;

use std::net::TcpListener;

use anyhow::{Context as _, ensure};
use tempfile::TempDir;
use testkit::{
    member::Member,
    rig::{Rig, Setup},
    steps::install_fake_etcd,
};

use self::support::{
    NEW_KEYS, copy_volume, put_new_keys, raft_index, roll_back_volume, wait_until_recorded,
    wait_until_rejoined, with_leases,
};

/// Ordinal of a follower.
async fn follower(rig: &Rig) -> anyhow::Result<usize> {
    Ok((rig.leader().await? + 1) % rig.members.len())
}

async fn raft_term(member: &Member) -> anyhow::Result<u64> {
    Ok(member.client().await?.status().await?.raft_term())
}

/// Puts a member's volume back while it is down. A leader that was elected meanwhile doesn't notice it: then it is done
/// again.
async fn restart_with(rig: &mut Rig, member: usize, copy: &TempDir) -> anyhow::Result<()> {
    let other = (member + 1) % rig.members.len();
    loop {
        let term = raft_term(&rig.members[other]).await?;
        rig.members[member].kill();
        // After a second heartbeat it would show that the volume is old, before etcd is started.
        rig.api.reset_lease(&rig.members[member].name);
        roll_back_volume(&rig.members[member], copy)?;
        rig.members[member].start()?;
        rig.wait_until_ready().await?;
        if raft_term(&rig.members[other]).await? == term {
            return Ok(());
        }
    }
}

/// A follower's volume is put back to its state of 1,000 writes ago, copied while etcd was stopped.
/// etcd panics, the member joins again, and the old data is set aside.
async fn rejoins_after_rollback(etcd: &'static str) -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(3, etcd)).await?;
    rig.put("/kept/", 10).await?;
    let member = follower(&rig).await?;
    let before = rig.members[member].id().await?;
    rig.members[member].stop_launcher()?;
    rig.members[member].kill();
    let copy = copy_volume(&rig.members[member])?;
    rig.members[member].start()?;
    rig.wait_until_ready().await?;
    put_new_keys(rig.client().await?).await?;
    restart_with(&mut rig, member, &copy).await?;
    wait_until_rejoined(&rig, member, before).await?;
    let member = &rig.members[member];
    let log = member.steward_log();
    let line = log
        .lines()
        .find(|line| line.contains("DataBehind") && line.contains("outdated data"));
    let line = line.context("no reason is logged")?;
    ensure!(line.contains("the Raft log ends at index"), "{line}");
    ensure!(
        member.launcher_log().contains("out of range"),
        "it hasn't panicked"
    );
    ensure!(member.set_aside()?.len() == 1, "{:?}", member.set_aside()?);
    Ok(())
}

#[tokio::test]
async fn a_member_rejoins_after_its_volume_was_put_back_3_5() -> anyhow::Result<()> {
    rejoins_after_rollback("3.5").await
}

#[tokio::test]
async fn a_member_rejoins_after_its_volume_was_put_back_3_6() -> anyhow::Result<()> {
    rejoins_after_rollback("3.6").await
}

#[tokio::test]
async fn a_member_rejoins_after_its_volume_was_put_back_3_7() -> anyhow::Result<()> {
    rejoins_after_rollback("3.7").await
}

/// A copy of a running etcd's volume may be inconsistent.
#[tokio::test]
async fn a_member_rejoins_after_its_running_volume_was_put_back() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(3, "3.6")).await?;
    rig.put("/kept/", 10).await?;
    let member = follower(&rig).await?;
    let before = rig.members[member].id().await?;
    // The steward writes there at the start.
    testkit::steps::wait_until_recorded(&rig).await?;
    let copy = copy_volume(&rig.members[member])?;
    put_new_keys(rig.client().await?).await?;
    restart_with(&mut rig, member, &copy).await?;
    wait_until_rejoined(&rig, member, before).await
}

/// The volume is from before the member joined again. The votes that it has cast with its newer ID
/// are lost, so that it must use neither ID again.
#[tokio::test]
async fn a_member_rejoins_with_a_volume_of_a_former_member_id() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(3, "3.6")).await?;
    rig.put("/kept/", 10).await?;
    let first = rig.members[2].id().await?;
    rig.members[2].stop_launcher()?;
    rig.members[2].kill();
    let copy = copy_volume(&rig.members[2])?;
    rig.members[2].wipe_volume()?;
    rig.members[2].start()?;
    rig.wait_until_rejoined(2, first, 10).await?;
    rig.wait_until_all_vote().await?;
    let second = rig.members[2].id().await?;
    rig.members[2].kill();
    roll_back_volume(&rig.members[2], &copy)?;
    rig.members[2].start()?;
    rig.wait_until_rejoined(2, second, 10).await?;
    ensure!(rig.members[2].id().await? != first, "it has its first ID again");
    rig.wait_until_all_vote().await
}

/// An etcd that exits repeatedly because its port is in use keeps its data, although it is behind the
/// others.
#[tokio::test]
async fn a_port_in_use_is_not_damage() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(3, "3.6")).await?;
    rig.put("/kept/", 10).await?;
    let member = follower(&rig).await?;
    let before = rig.members[member].id().await?;
    rig.members[member].kill();
    put_new_keys(rig.members[(member + 1) % 3].client().await?).await?;
    let address = rig.members[member].client_url().replace("http://", "");
    let listener = TcpListener::bind(&address)?;
    rig.members[member].start()?;
    rig.wait_until("etcd has exited several times", async || {
        let (reason, message) = rig.members[member].condition("Ready").await?;
        // Each call waits for the listener, longer than the first pauses between two starts take.
        let count = message.split(' ').find_map(|word| word.parse::<u32>().ok());
        ensure!(
            reason == "NotServing" && count >= Some(4) && message.contains("exit code 1"),
            "{reason}: {message}"
        );
        Ok(())
    })
    .await?;
    ensure!(
        rig.members[member].set_aside()?.is_empty(),
        "its data was set aside"
    );
    drop(listener);
    rig.wait_until_ready().await?;
    ensure!(rig.members[member].id().await? == before, "it is another member");
    Ok(())
}

/// The volume of a single member is put back. The backups have newer revisions, which is reported.
#[tokio::test]
async fn a_single_members_volume_put_back_is_reported() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::single()).await?;
    rig.put("/kept/", 10).await?;
    rig.members[0].stop_launcher()?;
    rig.members[0].kill();
    let copy = copy_volume(&rig.members[0])?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    let newest = rig.put("/more/", 20).await?;
    rig.wait_until_stored(newest).await?;
    rig.kill_all();
    // After a second heartbeat it would show that the volume is old, and etcd wouldn't be started.
    rig.api.reset_lease("t1-0");
    roll_back_volume(&rig.members[0], &copy)?;
    rig.start_all()?;
    rig.wait_until("it is reported", async || {
        let (reason, message) = rig.members[0].condition("BackupReady").await?;
        ensure!(reason == "StoreAhead", "{reason}: {message}");
        Ok(())
    })
    .await
}

/// Puts a member's volume back to the state before some writes. Its Lease has at least the index that `other` had after
/// them, which is returned.
async fn roll_back_after_report(rig: &mut Rig, member: usize, other: usize) -> anyhow::Result<u64> {
    rig.members[member].stop_launcher()?;
    rig.members[member].kill();
    let copy = copy_volume(&rig.members[member])?;
    rig.members[member].start()?;
    rig.wait_until_ready().await?;
    put_new_keys(rig.client().await?).await?;
    let index = raft_index(&rig.members[other]).await?;
    wait_until_recorded(rig, member, index).await?;
    rig.members[member].kill();
    roll_back_volume(&rig.members[member], &copy)?;
    Ok(index)
}

/// The leader has changed, and Raft doesn't notice that the member lacks entries which it has
/// acknowledged. The steward finds out from the Lease, before it starts etcd.
#[tokio::test]
async fn a_former_leader_rejoins_after_its_volume_was_put_back() -> anyhow::Result<()> {
    let mut rig = with_leases(3).await?;
    rig.put("/kept/", 10).await?;
    let leader = rig.leader().await?;
    let member = (leader + 1) % 3;
    let before = rig.members[member].id().await?;
    roll_back_after_report(&mut rig, member, leader).await?;
    let now = rig.leader().await?;
    let next = (0..3).find(|ordinal| ![member, now].contains(ordinal));
    rig.move_leader_to(next.context("another member")?).await?;
    let panics = rig.members[member].launcher_log().matches("out of range").count();
    rig.members[member].start()?;
    wait_until_rejoined(&rig, member, before).await?;
    let log = rig.members[member].launcher_log();
    ensure!(
        log.matches("out of range").count() == panics,
        "etcd was started with the old data"
    );
    let events = rig.api.events(&rig.members[member].name);
    ensure!(events.iter().any(|reason| reason == "DataBehind"), "{events:?}");
    Ok(())
}

/// Only the Lease shows that the data is stale. It does so until the member has joined again, since the steward
/// may die before the cluster has removed the old member.
#[tokio::test]
async fn the_lease_keeps_its_index_until_the_member_has_rejoined() -> anyhow::Result<()> {
    let mut rig = with_leases(3).await?;
    rig.put("/kept/", 10).await?;
    let member = follower(&rig).await?;
    let index = roll_back_after_report(&mut rig, member, member).await?;
    // The new member's etcd doesn't start, so that nothing replaces the index.
    let folder = tempfile::tempdir()?;
    install_fake_etcd(
        folder.path(),
        "if [ \"$1\" = --config-file ]; then exit 1; fi\nPATH=${PATH#*:} exec etcd \"$@\"",
    )?;
    rig.members[member].path_prefix = Some(folder.path().to_owned());
    rig.members[member].start()?;
    rig.wait_until("the cluster has added the new member", async || {
        let log = rig.members[member].steward_log();
        ensure!(log.contains("added as a learner"), "not yet");
        Ok(())
    })
    .await?;
    let recorded = rig.api.raft_index(&rig.members[member].name)?;
    ensure!(recorded >= index, "{recorded} of {index}");
    Ok(())
}

/// The volumes of a majority are put back. These members wait and report why, and the third one has
/// no quorum. After a person has deleted one of the Leases the cluster recovers, and nothing is lost.
#[tokio::test]
async fn a_majority_put_back_needs_a_person() -> anyhow::Result<()> {
    let mut rig = with_leases(3).await?;
    rig.put("/kept/", 10).await?;
    for member in &mut rig.members[1..] {
        member.stop_launcher()?;
        member.kill();
    }
    let copies = [copy_volume(&rig.members[1])?, copy_volume(&rig.members[2])?];
    rig.start_all()?;
    rig.wait_until_ready().await?;
    put_new_keys(rig.client().await?).await?;
    let index = raft_index(&rig.members[0]).await?;
    for member in [1, 2] {
        wait_until_recorded(&rig, member, index).await?;
    }
    rig.kill_all();
    for (member, copy) in rig.members[1..].iter_mut().zip(&copies) {
        roll_back_volume(member, copy)?;
    }
    rig.start_all()?;
    for member in [1, 2] {
        rig.wait_until("it refuses to start", async || {
            let (reason, message) = rig.members[member].condition("Initialized").await?;
            ensure!(reason == "DataStale", "{reason}: {message}");
            ensure!(
                message.contains("raft index") && message.contains("Lease"),
                "{message}"
            );
            Ok(())
        })
        .await?;
        ensure!(
            rig.members[member].set_aside()?.is_empty(),
            "its data was set aside"
        );
    }
    // The member with the newest data becomes the leader, and the third one joins again.
    rig.api.reset_lease("t1-1");
    rig.wait_until_ready().await?;
    for member in &rig.members {
        ensure!(
            member.count_keys("/more/").await? == i64::try_from(NEW_KEYS)?,
            "{} lacks keys",
            member.name
        );
    }
    rig.wait_until_all_vote().await
}

/// The volume of a single member is put back. The member waits, and reports why and what to do.
#[tokio::test]
async fn a_single_members_volume_put_back_needs_a_person() -> anyhow::Result<()> {
    let mut rig = with_leases(1).await?;
    rig.put("/kept/", 10).await?;
    rig.members[0].stop_launcher()?;
    rig.members[0].kill();
    let copy = copy_volume(&rig.members[0])?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    rig.put("/more/", 20).await?;
    let index = raft_index(&rig.members[0]).await?;
    wait_until_recorded(&rig, 0, index).await?;
    rig.kill_all();
    roll_back_volume(&rig.members[0], &copy)?;
    rig.start_all()?;
    rig.wait_until("it refuses to start", async || {
        let (reason, message) = rig.members[0].condition("Initialized").await?;
        ensure!(reason == "DataStale", "{reason}: {message}");
        Ok(())
    })
    .await?;
    ensure!(rig.members[0].etcd_pid().is_none(), "etcd runs");
    rig.api.reset_lease("t1-0");
    rig.wait_until_ready().await?;
    ensure!(
        rig.members[0].count_keys("/kept/").await? == 10,
        "keys are missing"
    );
    Ok(())
}

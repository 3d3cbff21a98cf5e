//! An etcd that hangs is restarted, and one that is busy or lacks a quorum isn't.

use std::{fs, time::Duration};

use anyhow::{Context as _, ensure};
use etcd_client::GetOptions;
use nix::{
    sys::stat::Mode,
    unistd::{Pid, mkfifo},
};
use serde_json::json;
use testkit::{
    member::Member,
    rig::{Rig, Setup},
};
use tokio::time::{sleep, timeout};

const HANG_TIMEOUT: Duration = Duration::from_secs(3);
/// An etcd that is taken for hung has ended by then.
const LONG_ENOUGH: Duration = Duration::from_secs(12);

async fn start(setup: Setup) -> anyhow::Result<Rig> {
    let mut rig = Rig::new(setup)?;
    for member in &mut rig.members {
        member.hang_timeout = Some(HANG_TIMEOUT);
    }
    rig.start_all()?;
    rig.wait_until_ready().await?;
    rig.put("/kept/", 5).await?;
    Ok(rig)
}

/// Waits until the member serves its old data again, and checks that its log has the goroutines.
async fn wait_until_healed(rig: &Rig, member: &Member) -> anyhow::Result<()> {
    rig.wait_until("the steward logs the hang", async || {
        ensure!(member.steward_log().contains("hung=true"), "not yet");
        Ok(())
    })
    .await?;
    rig.wait_until_ready().await?;
    let log = member.launcher_log();
    ensure!(
        log.contains("SIGQUIT: quit") && log.contains("etcdserver.(*EtcdServer).run"),
        "no goroutines: {log}"
    );
    ensure!(member.count_keys("/kept/").await? == 5, "keys are missing");
    ensure!(member.set_aside()?.is_empty(), "its data was given up");
    Ok(())
}

async fn stays_running(member: &Member, pid: Option<Pid>) -> anyhow::Result<()> {
    sleep(LONG_ENOUGH).await;
    ensure!(pid.is_some() && member.etcd_pid() == pid, "{}", member.log_tail());
    Ok(())
}

#[tokio::test]
async fn a_stopped_leader_is_restarted_and_the_others_are_not() -> anyhow::Result<()> {
    let rig = start(Setup::without_backups(3, "3.6")).await?;
    let leader = rig.leader().await?;
    let before: Vec<_> = rig.members.iter().map(Member::etcd_pid).collect();
    let _stopped = rig.members[leader].pause_etcd().context("an etcd")?;
    wait_until_healed(&rig, &rig.members[leader]).await?;
    for (ordinal, member) in rig.members.iter().enumerate() {
        ensure!((member.etcd_pid() == before[ordinal]) == (ordinal != leader));
    }
    Ok(())
}

#[tokio::test]
async fn members_that_are_all_stopped_come_back() -> anyhow::Result<()> {
    let rig = start(Setup::without_backups(3, "3.5")).await?;
    let _stopped: Vec<_> = rig.members.iter().map(Member::pause_etcd).collect();
    for member in &rig.members {
        wait_until_healed(&rig, member).await?;
    }
    Ok(())
}

/// The launcher needs no steward to end etcd. Go's exit code after SIGQUIT is that of a panic, but the data isn't suspected.
#[tokio::test]
async fn a_single_member_is_ended_also_while_its_steward_is_paused() -> anyhow::Result<()> {
    let rig = start(Setup::without_backups(1, "3.7")).await?;
    let member = &rig.members[0];
    let (steward, _etcd) = (member.pause_steward(), member.pause_etcd());
    rig.wait_until("the exit is recorded", async || {
        let record = member.exit_record()?;
        ensure!(record["state"] == "Unclean" && record["signal"] == 3, "{record}");
        Ok(())
    })
    .await?;
    drop(steward);
    wait_until_healed(&rig, member).await
}

/// etcd 3.6 saves Raft snapshots in the goroutine that applies entries. With pipes in place of the files, that blocks for good.
#[tokio::test]
async fn a_deadlock_is_ended_although_reads_and_metrics_answer() -> anyhow::Result<()> {
    let rig = start(Setup {
        options: json!({"snapshot-count": 20}),
        ..Setup::without_backups(1, "3.6")
    })
    .await?;
    let member = &rig.members[0];
    let mut client = member.client().await?;
    let status = client.status().await?;
    let (folder, term) = (member.data_dir().join("member/snap"), status.raft_term());
    let pipes: Vec<_> = (1..=25)
        .map(|ahead| folder.join(format!("{term:016x}-{:016x}.snap", status.raft_index() + ahead)))
        .collect();
    pipes.iter().try_for_each(|pipe| mkfifo(pipe, Mode::S_IRWXU))?;
    let steward = member.pause_steward();
    while let Ok(Ok(_)) = timeout(HANG_TIMEOUT / 2, client.put("/more", "", None)).await {}
    pipes.iter().try_for_each(fs::remove_file)?;
    drop(steward);
    let local = GetOptions::new().with_serializable();
    client.get("/kept/0", Some(local)).await?;
    let applied = member.etcd_metric("etcd_server_proposals_applied_total").await?;
    ensure!(
        applied
            < member
                .etcd_metric("etcd_server_proposals_committed_total")
                .await?
    );
    wait_until_healed(&rig, member).await
}

/// A client's defragmentation waits for another client's snapshot: etcd neither reads nor works.
#[tokio::test]
async fn a_defragmentation_is_never_taken_for_a_hang() -> anyhow::Result<()> {
    let defragment = async |version| {
        let rig = start(Setup::without_backups(1, version)).await?;
        rig.fill("/large/", 24).await?;
        let (member, pid) = (&rig.members[0], rig.members[0].etcd_pid());
        let unread = member.client().await?.snapshot().await?;
        let mut client = member.client().await?;
        let defragmenting = tokio::spawn(async move { client.defragment().await });
        stays_running(member, pid).await?;
        ensure!(!defragmenting.is_finished(), "etcd {version} hasn't waited");
        drop(unread);
        defragmenting.await??;
        Ok(())
    };
    tokio::try_join!(defragment("3.5"), defragment("3.6")).map(drop)
}

#[tokio::test]
async fn a_member_without_a_quorum_is_not_restarted() -> anyhow::Result<()> {
    let lose_quorum = async |version| {
        let mut rig = start(Setup::without_backups(3, version)).await?;
        rig.members[1..].iter_mut().for_each(Member::kill);
        stays_running(&rig.members[0], rig.members[0].etcd_pid()).await?;
        // After a start, it waits for the others before it serves.
        rig.members[0].kill();
        rig.members[0].start()?;
        let started = async || rig.members[0].etcd_pid().context("an etcd");
        let pid = rig.wait_until("etcd runs", started).await?;
        stays_running(&rig.members[0], Some(pid)).await
    };
    tokio::try_join!(lose_quorum("3.5"), lose_quorum("3.6")).map(drop)
}

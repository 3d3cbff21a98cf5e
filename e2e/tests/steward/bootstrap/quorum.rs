//! What a member does without a quorum.

use std::{
    fs,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use nix::sys::signal::{Signal, kill};
use steward_proto::v1::ListSnapshotsRequest;
use testkit::{
    member::Member,
    rig::{Rig, Setup},
};
use tokio::time::sleep;

/// A member without a quorum stays alive, and serves again when the others return.
#[tokio::test]
async fn members_wait_without_a_quorum() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::default()).await?;
    rig.put("/kept/", 10).await?;
    let leader = rig.leader().await?;
    let survivor = (leader + 1) % 3;
    let others: Vec<_> = (0..3).filter(|index| *index != survivor).collect();
    for index in &others {
        rig.members[*index].kill();
    }
    rig.wait_until("it has no leader", async || {
        let status = rig.members[survivor].client().await?.status().await?;
        ensure!(status.leader() == 0, "it still has a leader");
        Ok(())
    })
    .await?;
    for index in others {
        rig.members[index].start()?;
    }
    rig.wait_until_ready().await?;
    for member in &rig.members {
        ensure!(
            member.count_keys("/kept/").await? == 10,
            "{} lacks keys",
            member.name
        );
    }
    Ok(())
}

/// All volumes are lost. The first member restores the backups, and the others join it.
#[tokio::test]
async fn lost_volumes_are_restored_from_backups() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::default()).await?;
    let revision = rig.put("/kept/", 50).await?;
    rig.wait_until_stored(revision).await?;
    rig.kill_all();
    for member in &rig.members {
        member.wipe_volume()?;
    }
    rig.start_all()?;
    rig.wait_until_ready().await?;
    for member in &rig.members {
        ensure!(
            member.count_keys("/kept/").await? == 50,
            "{} lacks keys",
            member.name
        );
    }
    // Backups continue.
    let revision = rig.put("/more/", 5).await?;
    rig.wait_until_stored(revision).await?;
    Ok(())
}

/// Waits until the first member reports its revision, that it has no leader, and that the two others don't
/// answer.
async fn wait_until_survivor_is_reported(rig: &Rig, revision: i64) -> anyhow::Result<()> {
    rig.wait_until("the survivor's revision is reported", async || {
        let all = rig.members[0].list_members().await?;
        let own = all
            .iter()
            .find(|member| member.name == "t1-0")
            .context("the survivor")?;
        ensure!(own.revision == revision, "at {}, not {revision}", own.revision);
        let (reason, message) = rig.members[0].condition("Ready").await?;
        ensure!(reason == "NoLeader", "{reason}: {message}");
        let silent = all.iter().filter(|member| !member.error.is_empty()).count();
        ensure!(silent == 2, "{all:?}");
        Ok(())
    })
    .await
}

/// Without a quorum the survivor's revision and that of the newest backup are reported. A person
/// decides which one is used.
#[tokio::test]
async fn both_recovery_sources_are_reported_and_none_is_used() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::default()).await?;
    let covered = rig.put("/kept/", 20).await?;
    rig.wait_until_stored(covered).await?;
    // From here on the backups lack revisions.
    let store = rig.store();
    rig.members.iter_mut().for_each(Member::kill_steward);
    let ahead = rig.put("/more/", 7).await?;
    rig.wait_until("all members have the keys", async || {
        for member in &rig.members {
            ensure!(
                member.count_keys("/more/").await? == 7,
                "{} lacks keys",
                member.name
            );
        }
        Ok(())
    })
    .await?;
    let (survivor, lost) = rig.members.split_at_mut(1);
    let id = survivor[0].id().await?;
    lost.iter_mut().for_each(Member::kill);
    survivor[0].start_steward()?;
    wait_until_survivor_is_reported(&rig, ahead).await?;
    let mut snapshots = rig.members[0].snapshots_client().await?;
    let listed = snapshots
        .list_snapshots(ListSnapshotsRequest {})
        .await?
        .into_inner();
    let newest = listed
        .snapshots
        .iter()
        .map(|snapshot| snapshot.end_revision)
        .max();
    ensure!(
        newest >= Some(covered) && newest < Some(ahead),
        "the newest backup is at {newest:?}"
    );
    // No recovery begins automatically.
    let before = rig.snapshots()?;
    sleep(Duration::from_secs(5)).await;
    let mut client = rig.members[0].client().await?;
    ensure!(client.status().await?.leader() == 0, "it is the leader");
    ensure!(rig.members[0].id().await? == id, "it is another member");
    ensure!(
        client.member_list().await?.members().len() == 3,
        "members were removed"
    );
    ensure!(
        rig.snapshots()? == before && store.exists(),
        "the store has changed"
    );
    Ok(())
}

/// Kills members and wipes their volumes. Returns their former IDs.
async fn lose_volumes(rig: &mut Rig, lost: &[usize]) -> anyhow::Result<Vec<u64>> {
    let mut ids = Vec::new();
    for member in lost {
        ids.push(rig.members[*member].id().await?);
    }
    for member in lost {
        rig.members[*member].kill();
        rig.members[*member].wipe_volume()?;
    }
    Ok(ids)
}

/// Two of five volumes are lost. Both members join again, since the other three are a quorum.
#[tokio::test]
async fn two_of_five_members_rejoin() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(5, "3.6")).await?;
    rig.put("/kept/", 10).await?;
    let before = lose_volumes(&mut rig, &[3, 4]).await?;
    rig.start_all()?;
    rig.wait_until_rejoined(3, before[0], 10).await?;
    rig.wait_until_rejoined(4, before[1], 10).await?;
    rig.wait_until_all_vote().await
}

/// One of five members is down, and another one's data is damaged. The damaged one joins the
/// remaining three again.
#[tokio::test]
async fn a_damaged_member_rejoins_while_another_is_down() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(5, "3.6")).await?;
    rig.put("/kept/", 10).await?;
    let (down, damaged) = (rig.members[3].id().await?, rig.members[4].id().await?);
    rig.members[3].kill();
    rig.members[4].kill();
    let db = rig.members[4].data_dir().join("member/snap/db");
    fs::File::options().write(true).open(db)?.set_len(4096)?;
    rig.members[4].start()?;
    rig.wait_until("the damaged member is a voter again", async || {
        let id = rig.members[4].id().await?;
        ensure!(id != damaged, "it still has its old ID");
        let listed = rig.members[0].client().await?.member_list().await?;
        let voter = |id| {
            let mut members = listed.members().iter();
            members.any(|member| member.id() == id && !member.is_learner())
        };
        ensure!(voter(id) && voter(down), "{listed:?}");
        ensure!(listed.members().len() == 5, "{listed:?}");
        ensure!(
            rig.members[4].count_keys("/kept/").await? == 10,
            "keys are missing"
        );
        Ok(())
    })
    .await?;
    // The member that was down wasn't removed, and returns with its ID.
    rig.start_all()?;
    rig.wait_until_ready().await?;
    ensure!(rig.members[3].id().await? == down, "it is another member");
    Ok(())
}

/// One of three members is down, and another one's volume is lost. Without a quorum nobody can be
/// removed. The member without data reports that it waits, and joins when there is a quorum.
#[tokio::test]
async fn no_member_is_removed_without_a_quorum() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(3, "3.6")).await?;
    rig.put("/kept/", 10).await?;
    rig.members[1].kill();
    let before = lose_volumes(&mut rig, &[2]).await?;
    rig.members[2].start()?;
    rig.wait_until("it waits for a quorum", async || {
        let (reason, message) = rig.members[2].condition("Initialized").await?;
        ensure!(reason == "PeersUnreachable", "{reason}: {message}");
        ensure!(message.contains("quorum"), "{message}");
        Ok(())
    })
    .await?;
    let listed = rig.members[0].client().await?.member_list().await?;
    ensure!(listed.members().len() == 3, "{listed:?}");
    ensure!(!rig.members[2].data_dir().exists(), "it started all the same");
    rig.members[1].start()?;
    rig.wait_until_rejoined(2, before[0], 10).await?;
    rig.wait_until_all_vote().await
}

/// An Etcd with one replica has the data of a cluster of three, which can't get a quorum. The member reports
/// that, and what to do.
#[tokio::test]
async fn quo_an_impossible_quorum_is_reported() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(3, "3.6")).await?;
    rig.put("/kept/", 10).await?;
    // etcd writes its database a moment after its log.
    rig.wait_until("the database lists the members", async || {
        let database = fs::read(rig.members[0].data_dir().join("member/snap/db"))?;
        ensure!(String::from_utf8_lossy(&database).contains("\"name\":\"t1-2\""));
        Ok(())
    })
    .await?;
    rig.kill_all();
    let others = rig.members.split_off(1);
    rig.reconfigure()?;
    rig.start_all()?;
    rig.wait_until("it reports which members are missing", async || {
        let (reason, message) = rig.members[0].condition("Ready").await?;
        ensure!(reason == "QuorumMissing", "{reason}: {message}");
        ensure!(
            message.contains("t1-1, t1-2") && message.contains("replicas to 3"),
            "{message}"
        );
        Ok(())
    })
    .await?;
    // As the message advises.
    rig.kill_all();
    rig.members.extend(others);
    rig.reconfigure()?;
    rig.members[0].start()?;
    rig.wait_until("it reports which members don't answer", async || {
        let (reason, message) = rig.members[0].condition("Ready").await?;
        ensure!(
            reason == "QuorumMissing" && message.contains("the peer port of t1-1, t1-2"),
            "{reason}: {message}"
        );
        Ok(())
    })
    .await?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    ensure!(
        rig.members[0].count_keys("/kept/").await? == 10,
        "keys are missing"
    );
    Ok(())
}

/// etcd still names a leader that it has lost. The steward reports within seconds that the member
/// doesn't serve, and that it serves again when the others are back.
#[tokio::test]
async fn a_lost_quorum_is_reported_within_seconds() -> anyhow::Result<()> {
    for etcd in ["3.5", "3.6"] {
        let rig = Rig::start(Setup {
            etcd,
            backup: serde_json::json!(null),
            ..Setup::default()
        })
        .await?;
        let leader = rig.leader().await?;
        let survivor = &rig.members[(leader + 1) % 3];
        let others: Vec<_> = (0..3).filter(|index| *index != (leader + 1) % 3).collect();
        let signal = |signal| {
            others.iter().try_for_each(|index| {
                let pid = rig.members[*index].etcd_pid().context("an etcd")?;
                Ok::<_, anyhow::Error>(kill(pid, signal)?)
            })
        };
        let ready = async |wanted: &[&str]| {
            let (reason, message) = survivor.condition("Ready").await?;
            ensure!(wanted.contains(&reason.as_str()), "{reason}: {message}");
            Ok(reason)
        };
        rig.wait_until("it serves", || ready(&["Serving"])).await?;
        // Connections stay open, but nobody answers.
        signal(Signal::SIGSTOP)?;
        let begun = Instant::now();
        let reason = rig
            .wait_until("the lost quorum is reported", || ready(&["NoQuorum", "NoLeader"]))
            .await;
        let took = begun.elapsed();
        signal(Signal::SIGCONT)?;
        let reason = reason?;
        ensure!(took < Duration::from_secs(20), "after {took:?}");
        rig.wait_until("it serves again", || ready(&["Serving"])).await?;
        eprintln!("etcd {etcd}: {reason} after {took:.1?}");
    }
    Ok(())
}

#[tokio::test]
async fn the_alarm_corrupt_is_no_loss_of_the_quorum() -> anyhow::Result<()> {
    use etcd_client::{AlarmAction, AlarmType};
    let rig = Rig::start(Setup::without_backups(1, "3.6")).await?;
    let member = &rig.members[0];
    let mut options = etcd_client::AlarmOptions::new();
    options.with_member(member.id().await?);
    member
        .client()
        .await?
        .alarm(AlarmAction::Activate, AlarmType::Corrupt, Some(options))
        .await?;
    let reads = r#"etcd_server_healthchecks_total{name="linearizable_read",status="success",type="readyz"}"#;
    let before = rig
        .wait_until("etcd was probed", async || member.etcd_metric(reads).await)
        .await?;
    rig.wait_until("the steward has probed etcd several times", async || {
        ensure!(member.etcd_metric(reads).await? > before + 5.0);
        let (reason, message) = member.condition("Ready").await?;
        ensure!(reason == "CorruptAlarm", "{reason}: {message}");
        Ok(())
    })
    .await
}

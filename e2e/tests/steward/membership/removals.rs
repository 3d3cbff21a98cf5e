//! Members are removed on request, when an Etcd is scaled in.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use testkit::rig::{Rig, Setup, put_key};

async fn names(rig: &Rig, asked: usize) -> anyhow::Result<Vec<String>> {
    let listed = rig.members[asked].client().await?.member_list().await?;
    let mut names: Vec<_> = listed
        .members()
        .iter()
        .map(|member| member.name().to_owned())
        .collect();
    names.sort();
    Ok(names)
}

/// The last member leads. Without the handover, writes would wait for an election.
#[tokio::test]
async fn a_leader_hands_over_before_it_leaves() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(3, "3.6").with_steady_leader()).await?;
    rig.move_leader_to(2).await?;
    // Without its steward it can't join again: here no order says that it leaves for good.
    rig.members[2].kill_steward();
    // etcd removes no member before all have been connected for five seconds.
    rig.wait_until("it is removed", async || {
        rig.members[0].remove_member("t1-2").await??;
        Ok(())
    })
    .await?;
    ensure!(names(&rig, 0).await? == ["t1-0", "t1-1"]);
    let again = rig.wait_until("it is asked again", async || {
        Ok(rig.members[0].remove_member("t1-2").await??)
    });
    ensure!(!again.await?, "it was removed twice");
    let log = rig.members[2].launcher_log();
    let handover = log.find("leadership transfer finished");
    let removal = log.find("removed member").unwrap_or(log.len());
    ensure!(handover.is_some_and(|handover| handover < removal), "{log}");
    rig.members[2].kill();

    // Two members that vote need each other.
    rig.members[1].kill();
    let refused = rig.members[0]
        .remove_member("t1-1")
        .await?
        .err()
        .context("it was removed")?;
    ensure!(
        refused
            .message()
            .contains("confirm that the cluster has a quorum"),
        "{refused:?}"
    );
    rig.members[1].start()?;
    rig.wait_until("the other one can be removed", async || {
        rig.members[0].remove_member("t1-1").await??;
        Ok(())
    })
    .await?;
    rig.members[1].kill();
    put_key(&mut rig.members[0].client().await?, "/alone", "1").await?;
    Ok(())
}

#[tokio::test]
async fn a_member_that_the_others_need_is_not_removed() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(3, "3.6")).await?;
    let own = rig.members[0]
        .remove_member("t1-0")
        .await?
        .err()
        .context("it removed itself")?;
    ensure!(own.message().contains("name of another member"), "{own:?}");
    rig.members[1].kill();
    // It may have led: then the others elect a leader first.
    rig.wait_until("it is refused", async || {
        let refused = rig.members[0]
            .remove_member("t1-2")
            .await?
            .err()
            .context("it was removed")?;
        let expected = "the number of serving voters is 1 of 2, and a quorum needs 2";
        ensure!(refused.message().contains(expected), "{refused:?}");
        Ok(())
    })
    .await?;
    ensure!(names(&rig, 0).await? == ["t1-0", "t1-1", "t1-2"]);
    // The member that is down can be removed: the others have a quorum without it.
    rig.wait_until("the member that is down is removed", async || {
        rig.members[0].remove_member("t1-1").await??;
        Ok(())
    })
    .await?;
    put_key(&mut rig.members[0].client().await?, "/kept", "1").await?;
    Ok(())
}

/// An etcd refuses a removal unless its own peers have been connected for five seconds, so one that has just started refuses
/// although all members serve.
#[tokio::test]
async fn the_leaving_member_is_asked_if_the_own_etcd_refuses() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(4, "3.6").with_steady_leader()).await?;
    rig.move_leader_to(1).await?;
    rig.members[3].kill_steward();
    tokio::time::sleep(Duration::from_secs(6)).await;
    rig.members[0].kill_etcd()?;
    let answer = rig.wait_until("it has asked for the removal", async || {
        match rig.members[0].remove_member("t1-3").await? {
            Err(status) if !status.message().contains("unhealthy cluster") => Err(status.into()),
            answer => Ok(answer),
        }
    });
    answer.await??;
    // Another member has carried out the removal, so this one may apply it later.
    rig.wait_until("the member is gone", async || {
        ensure!(names(&rig, 0).await? == ["t1-0", "t1-1", "t1-2"]);
        Ok(())
    })
    .await
}

/// A member that is still learning, and one that has never started, have no name in the cluster.
#[tokio::test]
async fn a_learner_that_has_never_started_is_removed_by_its_name() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(1, "3.6")).await?;
    rig.resize(2)?;
    rig.members[0].kill_steward();
    rig.members[0].start()?;
    let learner = Some(etcd_client::MemberAddOptions::new().with_is_learner());
    let mut client = rig.members[0].client().await?;
    client.member_add([rig.members[1].peer_url()], learner).await?;
    rig.wait_until("it is removed", async || {
        // A removal that took too long for its caller isn't repeated.
        let removed = rig.members[0].remove_member("t1-1").await??;
        ensure!(removed || names(&rig, 0).await? == ["t1-0"], "it isn't known yet");
        Ok(())
    })
    .await?;
    ensure!(names(&rig, 0).await? == ["t1-0"]);
    Ok(())
}

//! Members that join, are removed, or change their peer URLs.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use etcd_client::{Member, MemberAddOptions};
use serde_json::json;
use testkit::{
    rig::{Rig, Setup},
    steps::{expect_error, kill_and_remove_third},
    writer::Writer,
};
use tokio::time::{Instant, timeout};

/// Members join as learners, and writes continue while they do.
#[tokio::test]
async fn writes_go_on_while_members_join() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::single().with_steady_leader()).await?;
    rig.put("/kept/", 20).await?;
    let term = rig.term().await?;
    let writer = Writer::start(&rig, Duration::from_millis(50)).await?;
    rig.resize(3)?;
    // Stewards start again when their configuration changes. This is faster.
    rig.members[0].kill_steward();
    rig.start_all()?;
    rig.wait_until_ready().await?;
    rig.wait_until("all three are voters", async || {
        let list = rig.client().await?.member_list().await?;
        let voters = list
            .members()
            .iter()
            .filter(|member| !member.is_learner())
            .count();
        ensure!(voters == 3 && list.members().len() == 3, "{list:?}");
        for member in &rig.members {
            ensure!(
                !member.client().await?.status().await?.is_learner(),
                "{} is a learner",
                member.name
            );
        }
        Ok(())
    })
    .await?;
    for member in &rig.members {
        ensure!(
            member.count_keys("/kept/").await? == 20,
            "{} lacks keys",
            member.name
        );
    }
    ensure!(rig.term().await? == term, "there was an election");
    let promoted = rig.members[0]
        .etcd_metric("etcd_server_learner_promote_successes")
        .await?;
    ensure!(promoted >= 2.0, "only {promoted} members joined as learners");
    writer.stop_and_check().await
}

/// A learner that never starts is removed after a timeout, which is logged. Others can join then.
#[tokio::test]
async fn a_learner_that_never_starts_is_removed() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup {
        size: 1,
        backup: json!(null),
        steward: json!({"learnerTimeout": "5s"}),
        ..Setup::default()
    })
    .await?;
    let mut client = rig.members[0].client().await?;
    let begun = Instant::now();
    let learner = Some(MemberAddOptions::new().with_is_learner());
    let added = client.member_add(["http://127.0.0.1:1"], learner).await?;
    let id = added.member().context("a member")?.id();
    // etcd accepts only one learner at a time.
    let learner = Some(MemberAddOptions::new().with_is_learner());
    let refused = client.member_add(["http://127.0.0.1:2"], learner).await;
    expect_error(refused, "too many learner members")?;
    rig.wait_until("it is removed", async || {
        let listed = client.clone().member_list().await?;
        ensure!(listed.members().len() == 1, "{listed:?}");
        Ok(())
    })
    .await?;
    ensure!(
        begun.elapsed() >= Duration::from_secs(1),
        "it got no time to start"
    );
    rig.wait_until("the removal is logged", async || {
        let log = rig.members[0].steward_log();
        let line = log
            .lines()
            .find(|line| line.contains("removed a learner that never started"));
        let line = line.context("no such line")?;
        ensure!(
            line.contains(&format!("{id:x}")) && line.contains("127.0.0.1:1"),
            "{line}"
        );
        Ok(())
    })
    .await?;
    // Other members can join now. They may take longer to start.
    rig.change_steward(json!({}))?;
    rig.resize(3)?;
    rig.members[0].kill_steward();
    rig.start_all()?;
    rig.wait_until_ready().await?;
    rig.wait_until_all_vote().await
}

/// A configured member that was removed while it was down joins again. Its old data can't be used any
/// more.
#[tokio::test]
async fn a_removed_member_rejoins() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup {
        backup: json!(null),
        ..Setup::default()
    })
    .await?;
    rig.put("/kept/", 10).await?;
    let removed = kill_and_remove_third(&mut rig).await?;
    rig.members[2].start()?;
    rig.wait_until_rejoined(2, removed, 10).await?;
    rig.wait_until_all_vote().await
}

/// Adds a member that doesn't run. etcd refuses until the others have been connected for some seconds.
async fn add_member(rig: &Rig, peer_url: &str, is_learner: bool) -> anyhow::Result<()> {
    rig.wait_until("the member is added", async || {
        let mut client = rig.members[0].client().await?;
        let listed = client.member_list().await?;
        let has_url = |member: &Member| member.peer_urls().iter().any(|url| url == peer_url);
        if !listed.members().iter().any(has_url) {
            let options = is_learner.then(|| MemberAddOptions::new().with_is_learner());
            timeout(Duration::from_secs(8), client.member_add([peer_url], options)).await??;
        }
        Ok(())
    })
    .await
}

/// A voter starts for the first time when the cluster has other members than the configuration names.
#[tokio::test]
async fn a_voter_that_starts_late_is_in_the_same_cluster() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(3, "3.6")).await?;
    rig.put("/kept/", 10).await?;
    rig.resize(4)?;
    add_member(&rig, &rig.members[3].peer_url(), false).await?;
    rig.members[3].start()?;
    rig.wait_until_ready().await?;
    ensure!(
        rig.members[3].count_keys("/kept/").await? == 10,
        "keys are missing"
    );
    Ok(())
}

/// etcd lists voters that have never started without names. Other members join all the same.
#[tokio::test]
async fn a_member_joins_while_two_voters_have_never_started() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(3, "3.6")).await?;
    rig.resize(4)?;
    // First, since etcd adds no member that could cost the quorum.
    add_member(&rig, &rig.members[3].peer_url(), true).await?;
    for peer_url in ["http://127.0.0.1:1", "http://127.0.0.1:2"] {
        add_member(&rig, peer_url, false).await?;
    }
    rig.members[3].start()?;
    rig.wait_until("its etcd answers", async || rig.members[3].id().await)
        .await?;
    Ok(())
}

/// A single member updates its own peer URL. Otherwise nobody could join it.
#[tokio::test]
async fn a_single_member_updates_its_peer_url() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup {
        backup: json!(null),
        ..Setup::single()
    })
    .await?;
    rig.members[0].kill();
    rig.members[0].change_peer_port()?;
    rig.reconfigure()?;
    rig.start_all()?;
    let moved = rig.members[0].peer_url();
    rig.wait_until("it lists the new URL", async || {
        let listed = rig.members[0].client().await?.member_list().await?;
        let urls = listed.members()[0].peer_urls();
        ensure!(*urls == [moved.clone()], "{urls:?}");
        Ok(())
    })
    .await
}

/// A member's new peer URL is updated in the cluster.
#[tokio::test]
async fn a_changed_peer_url_reaches_the_peers() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup {
        backup: json!(null),
        ..Setup::default()
    })
    .await?;
    rig.put("/kept/", 10).await?;
    let id = rig.members[2].id().await?;
    rig.members[2].kill();
    rig.members[2].change_peer_port()?;
    rig.reconfigure()?;
    // Stewards start again when their configuration changes. This is faster.
    rig.members[0].kill_steward();
    rig.members[1].kill_steward();
    rig.start_all()?;
    let moved = rig.members[2].peer_url();
    rig.wait_until("all list the new URL", async || {
        for member in &rig.members {
            let listed = member.client().await?.member_list().await?;
            let own = listed.members().iter().find(|listed| listed.id() == id);
            let urls = own.context("it isn't listed")?.peer_urls();
            ensure!(*urls == [moved.clone()], "{} lists {urls:?}", member.name);
        }
        Ok(())
    })
    .await?;
    // The members use the new URL.
    rig.members[0].kill();
    let client = rig.members[1].client().await?;
    rig.wait_until("the two of them have a quorum", async || {
        let mut client = client.clone();
        let written = client.put("/kept/after", "x", None);
        Ok(timeout(Duration::from_secs(2), written).await??)
    })
    .await?;
    ensure!(
        rig.members[1].count_keys("/kept/after").await? == 1,
        "the key is missing"
    );
    Ok(())
}

/// A promotion is complete when the member itself and all member lists say so.
#[tokio::test]
async fn a_promotion_is_confirmed_by_all_members() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup {
        size: 1,
        backup: json!(null),
        ..Setup::default()
    })
    .await?;
    rig.resize(2)?;
    rig.members[0].kill_steward();
    rig.start_all()?;
    rig.wait_until("the promotion is logged as complete", async || {
        let log = rig.members[1].steward_log();
        ensure!(log.contains("the promotion is confirmed"), "not yet");
        Ok(())
    })
    .await?;
    // At this moment, not some time later.
    let id = rig.members[1].id().await?;
    for member in &rig.members {
        let mut client = member.client().await?;
        ensure!(
            !client.status().await?.is_learner(),
            "{} is a learner",
            member.name
        );
        let listed = client.member_list().await?;
        let own = listed.members().iter().find(|listed| listed.id() == id);
        ensure!(
            !own.context("it isn't listed")?.is_learner(),
            "{} lists a learner",
            member.name
        );
    }
    Ok(())
}

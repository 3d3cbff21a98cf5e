//! Peer TLS that is switched on or off in the configuration of a formed cluster. etcd is never started with another
//! scheme than its cluster has recorded.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use api::labels::annotation::WANTED_CONFIG_HASH;
use etcd_client::MemberAddOptions;
use serde_json::json;
use testkit::{
    peer_tls::listens_for_peers,
    rig::{Rig, Setup},
};
use tokio::time::sleep;

/// Neither etcd nor the pod restarts with another scheme, at which the peers wouldn't find the
/// member, and the change can be reverted.
#[tokio::test]
async fn a_member_never_starts_on_another_scheme() -> anyhow::Result<()> {
    for (size, etcd) in [(3, "3.6"), (3, "3.5"), (1, "3.7")] {
        for recorded in [false, true] {
            refuses_another_scheme(size, etcd, recorded).await?;
        }
    }
    Ok(())
}

async fn refuses_another_scheme(size: usize, etcd: &'static str, recorded: bool) -> anyhow::Result<()> {
    let mut rig = Rig::new(Setup {
        size,
        etcd,
        backup: json!(null),
        ..Setup::default()
    })?;
    for member in &mut rig.members {
        member.peer_tls = recorded;
    }
    rig.reconfigure()?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    rig.put("/kept/", 5).await?;
    let last = size - 1;
    let running = rig.members[last].etcd_pid().context("an etcd")?;

    rig.switch_peer_tls(!recorded)?;
    // Running etcds continue.
    rig.wait_until_refused(last, "Restarting").await?;
    sleep(Duration::from_secs(5)).await;
    ensure!(
        rig.members[last].etcd_pid() == Some(running),
        "etcd was restarted"
    );
    // A restarted member waits.
    rig.members[last].kill();
    rig.members[last].start()?;
    rig.wait_until_refused(last, "Initialized").await?;
    ensure!(rig.members[last].etcd_pid().is_none(), "etcd runs");
    if size > 1 {
        // A member that lost its data waits as well, and isn't removed.
        rig.members[last].kill();
        rig.members[last].wipe_volume()?;
        rig.members[last].start()?;
        rig.wait_until_refused(last, "Initialized").await?;
        let listed = rig.members[0].client().await?.member_list().await?;
        ensure!(listed.members().len() == 3, "it was removed: {listed:?}");
        ensure!(
            rig.members[0].count_keys("/kept/").await? == 5,
            "the quorum is lost"
        );
    }
    ensure!(rig.members[last].etcd_pid().is_none(), "etcd runs");

    rig.switch_peer_tls(recorded)?;
    rig.wait_until_ready().await?;
    ensure!(
        rig.members[0].count_keys("/kept/4").await? == 1,
        "keys are missing"
    );
    eprintln!(
        "etcd {etcd}, {size} members, https {recorded}: refused, and ready after the change was reverted"
    );
    Ok(())
}

/// The change is reverted, and the steward reads the new file of etcd before it has noticed its own.
#[tokio::test]
async fn a_member_never_joins_with_a_reverted_scheme() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(3, "3.6")).await?;
    rig.members[2].kill();
    rig.members[2].wipe_volume()?;
    rig.revert_peer_tls_only_for_etcd(2)?;
    rig.restart_stewards()?;
    rig.wait_until_refused(2, "Initialized").await?;
    let listed = rig.members[0].client().await?.member_list().await?;
    let mut urls = listed.members().iter().flat_map(etcd_client::Member::peer_urls);
    ensure!(urls.all(|url| url.starts_with("http://")), "{listed:?}");
    rig.reconfigure()?;
    rig.restart_stewards()?;
    rig.wait_until_ready().await?;
    rig.wait_until_all_vote().await
}

/// A change of peer TLS is reverted while all members reach both kinds of peers. The member must serve the URL that it added.
#[tokio::test]
async fn a_member_serves_the_scheme_with_which_it_joins() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(1, "3.6")).await?;
    rig.resize(2)?;
    for member in &mut rig.members {
        member.mixed_peer_schemes = true;
    }
    rig.revert_peer_tls_only_for_etcd(1)?;
    rig.members[0].kill();
    rig.start_all()?;
    let started_with = rig.wait_until("its etcd is started", async || rig.members[1].running_config());
    let started_with = started_with.await?;
    let url = rig.members[1].listen_peer_url().replace("http://", "https://");
    ensure!(listens_for_peers(&started_with, &url), "{started_with}");
    rig.wait_until_all_vote().await
}

/// A member whose peers reach both schemes has the cluster record the new one, then restarts etcd with it. If
/// etcd is started for another reason before, it keeps the recorded one.
#[tokio::test]
async fn the_record_changes_with_the_scheme() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup {
        backup: json!(null),
        ..Setup::single()
    })
    .await?;
    rig.put("/kept/", 5).await?;
    let id = rig.members[0].id().await?;
    rig.members[0].mixed_peer_schemes = true;
    for https in [true, false] {
        // The steward is down, so that etcd starts on the old record.
        rig.members[0].kill();
        rig.members[0].peer_tls = https;
        rig.reconfigure()?;
        rig.start_all()?;
        rig.wait_until("the new URL is recorded, and etcd serves it", async || {
            let (log, url) = (rig.members[0].launcher_log(), rig.members[0].listen_peer_url());
            let served = log.rsplit(r#""listen-peer-urls":[""#).next().unwrap_or_default();
            ensure!(served.starts_with(&url), "etcd doesn't listen on {url}");
            let listed = rig.members[0].client().await?.member_list().await?;
            let own = listed.members().first().context("a member")?;
            ensure!(*own.peer_urls() == [rig.members[0].peer_url()], "{listed:?}");
            let own = rig.members[0].get_member().await?;
            ensure!(own.error.is_empty(), "{own:?}");
            Ok(())
        })
        .await?;
    }
    ensure!(rig.members[0].id().await? == id, "it is another member");
    ensure!(
        rig.members[0].count_keys("/kept/").await? == 5,
        "keys are missing"
    );
    Ok(())
}

/// The switch was taken back, and the kubelet still delivers the configuration with it. The other members may be about to
/// give up their certificates.
#[tokio::test]
async fn an_outdated_configuration_switches_no_scheme() -> anyhow::Result<()> {
    let mut rig = Rig::new(Setup::without_backups(1, "3.6"))?;
    rig.members[0].mixed_peer_schemes = true;
    rig.reconfigure()?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    rig.api
        .annotate("t1-0", &json!({WANTED_CONFIG_HASH: "another"}))?;
    rig.switch_peer_tls(true)?;
    let member = &rig.members[0];
    let is_switched = async || {
        let listed = member.client().await?.member_list().await?;
        anyhow::Ok(*listed.members()[0].peer_urls() == [member.peer_url()])
    };
    rig.wait_until("it has decided", async || {
        ensure!(is_switched().await? || member.condition("Restarting").await?.1.contains("outdated"));
        Ok(())
    })
    .await?;
    ensure!(!is_switched().await?, "the new scheme was recorded");
    rig.api.annotate("t1-0", &json!({WANTED_CONFIG_HASH: null}))?;
    rig.wait_until("it is switched", async || {
        ensure!(is_switched().await?);
        Ok(())
    })
    .await
}

/// A member added itself just before its configuration was switched. etcd takes no second learner.
#[tokio::test]
async fn a_learner_that_was_added_with_the_other_scheme_joins() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(1, "3.6")).await?;
    rig.resize(2)?;
    let earlier_url = rig.members[1].peer_url().replace("http://", "https://");
    let as_learner = MemberAddOptions::new().with_is_learner();
    let mut client = rig.members[0].client().await?;
    client.member_add([earlier_url], Some(as_learner)).await?;
    rig.members[0].kill_steward();
    rig.start_all()?;
    rig.wait_until_all_vote().await
}

//! How a joining member becomes a voter, and what happens to its old data.

use std::{fs, time::Duration};

use anyhow::{Context as _, ensure};
use etcd_client::MemberAddOptions;
use serde_json::json;
use testkit::{
    machine::free_port,
    proxy::Proxy,
    rig::{Rig, Setup},
    steps::install_fake_etcd,
};
use tokio::time::sleep;

fn without_store(size: usize) -> Setup {
    Setup {
        size,
        backup: json!(null),
        ..Setup::default()
    }
}

/// etcd promotes every learner that has received the log. The steward doesn't ask for that while its
/// member doesn't serve: as a voter it could cost the cluster its quorum.
#[tokio::test]
async fn a_learner_that_does_not_serve_is_not_promoted() -> anyhow::Result<()> {
    let mut rig = Rig::start(without_store(1)).await?;
    rig.put("/kept/", 10).await?;
    rig.resize(2)?;
    // Its etcd serves, but its steward can't connect to it.
    let port = free_port()?;
    let etcd = rig.members[1].set_client_proxy(port);
    rig.reconfigure()?;
    rig.members[0].kill_steward();
    rig.start_all()?;
    rig.wait_until("the learner has caught up", async || {
        let own = rig.members[1].client().await?.status().await?;
        let leader = rig.members[0].client().await?.status().await?;
        ensure!(
            own.is_learner() && own.raft_applied_index() >= leader.raft_index(),
            "{own:?} {leader:?}"
        );
        Ok(())
    })
    .await?;
    sleep(Duration::from_secs(6)).await;
    let listed = rig.members[0].client().await?.member_list().await?;
    ensure!(
        listed
            .members()
            .iter()
            .filter(|member| member.is_learner())
            .count()
            == 1,
        "{listed:?}"
    );
    let _proxy = Proxy::start(port, etcd).await?;
    rig.wait_until_all_vote().await
}

/// With authentication, a learner answers neither whether it is enabled nor how far it has come. It is
/// promoted all the same.
#[tokio::test]
async fn a_learner_is_promoted_with_authentication_on() -> anyhow::Result<()> {
    let mut rig = Rig::start_with_authentication(without_store(1)).await?;
    rig.resize(2)?;
    rig.members[1].set_etcd_user("root", "secret")?;
    rig.members[0].kill_steward();
    rig.start_all()?;
    rig.wait_until("it is a voter", async || {
        let (reason, message) = rig.members[1].condition("Ready").await?;
        ensure!(reason == "Serving", "{reason}: {message}");
        Ok(())
    })
    .await
}

/// Its own steward and the one of the new member have to wait for the answer, not give up and connect again.
#[tokio::test]
async fn a_member_joins_an_etcd_that_answers_new_connections_late() -> anyhow::Result<()> {
    let mut rig = Rig::start(without_store(1)).await?;
    rig.resize(2)?;
    let _proxy = Proxy::answering_late_for(&mut rig.members[0]).await?;
    rig.reconfigure()?;
    rig.members[0].kill_steward();
    rig.start_all()?;
    rig.wait_until("both stewards report a voter", async || {
        for member in &rig.members {
            // A new steward begins with the conditions of the last one, but without its role.
            let (_, status) = member.call("GET", "/member").await?;
            ensure!(status["role"].is_string(), "{}: {status}", member.name);
            let (reason, message) = member.condition("Ready").await?;
            ensure!(reason == "Serving", "{}: {reason}: {message}", member.name);
        }
        Ok(())
    })
    .await
}

/// Has etcd list the last member of the rig as a learner or as a voter, without starting it. Returns its ID.
async fn list_last_member(rig: &Rig, as_learner: bool) -> anyhow::Result<u64> {
    let url = rig.members.last().context("a member")?.peer_url();
    // etcd refuses changes until its members have been connected for some seconds.
    rig.wait_until("the member is listed", async || {
        let mut client = rig.members[0].client().await?;
        let listed = client.member_list().await?;
        match listed
            .members()
            .iter()
            .find(|member| member.peer_urls().contains(&url))
        {
            Some(member) if member.is_learner() == as_learner => return Ok(member.id()),
            Some(member) => drop(client.member_remove(member.id()).await?),
            None => {}
        }
        let options = as_learner.then(|| MemberAddOptions::new().with_is_learner());
        let added = client.member_add([url.clone()], options).await?;
        Ok(added.member().context("the member")?.id())
    })
    .await
}

/// Only a quorum knows that the learner hasn't been promoted since.
#[tokio::test]
async fn a_learner_does_not_trust_a_member_list_without_a_quorum() -> anyhow::Result<()> {
    let mut rig = Rig::start(without_store(2)).await?;
    rig.resize(3)?;
    let id = list_last_member(&rig, true).await?;
    rig.members[1].kill();
    rig.members[2].start()?;
    let decided = rig
        .wait_until("it has decided", async || {
            let log = rig.members[2].steward_log();
            let decided = log.lines().find(|line| line.contains("decided"));
            Ok(decided.context("no decision")?.to_owned())
        })
        .await?;
    ensure!(decided.contains("listed_as: NoQuorum"), "{decided}");
    ensure!(!rig.members[2].data_dir().exists(), "it started all the same");
    rig.members[1].start()?;
    rig.wait_until_ready().await?;
    ensure!(rig.members[2].id().await? == id, "it is another member");
    Ok(())
}

/// The cluster lists a voter by the time the member acts on its decision. A voter may have voted, so it needs a new ID.
#[tokio::test]
async fn a_learner_that_became_a_voter_does_not_start_without_data() -> anyhow::Result<()> {
    let mut rig = Rig::start(without_store(2)).await?;
    rig.put("/kept/", 10).await?;
    rig.resize(3)?;
    list_last_member(&rig, true).await?;
    let held = rig.api.hold_decisions().await;
    rig.members[2].start()?;
    rig.wait_until("it has decided", async || {
        ensure!(rig.members[2].steward_log().contains("decision=StartAsLearner"));
        Ok(())
    })
    .await?;
    // etcd promotes no learner that is down, so a voter with the same URL takes its place.
    let voter = list_last_member(&rig, false).await?;
    drop(held);
    rig.wait_until_rejoined(2, voter, 10).await?;
    rig.wait_until_all_vote().await
}

/// A first start fails. Its data directory must not replace the old data that was set aside.
#[tokio::test]
async fn old_data_stays_while_a_rejoin_fails() -> anyhow::Result<()> {
    let mut rig = Rig::start(without_store(3)).await?;
    rig.put("/kept/", 10).await?;
    rig.members[1].kill();
    let damaged = rig.members[1].data_dir().join("member/snap/db");
    fs::File::options().write(true).open(damaged)?.set_len(4096)?;
    // At the first start etcd reaches no peer, and exits.
    let folder = tempfile::tempdir()?;
    let failed = folder.path().join("failed");
    let mut script = format!(
        "if [ \"$1\" = --config-file ] && [ ! -e {0} ]; then touch {0}",
        failed.display()
    );
    for (port, other) in [(1, 0), (2, 2)] {
        let url = rig.members[other].peer_url();
        script = format!("{script}; sed -i 's#{url}#http://127.0.0.1:{port}#' \"$2\"");
    }
    install_fake_etcd(
        folder.path(),
        &format!("{script}; fi\nPATH=${{PATH#*:}} exec etcd \"$@\""),
    )?;
    rig.members[1].path_prefix = Some(folder.path().to_owned());
    rig.members[1].start()?;
    rig.wait_until_ready().await?;
    rig.wait_until_all_vote().await?;
    ensure!(failed.exists(), "no start failed");
    let log = rig.members[1].launcher_log();
    ensure!(log.contains("cannot fetch cluster info"), "{log}");
    let mut sizes = Vec::new();
    for data_dir in rig.members[1].set_aside()? {
        sizes.push(fs::metadata(data_dir.join("member/snap/db"))?.len());
    }
    ensure!(
        sizes.len() == 2 && sizes.contains(&4096),
        "the databases that were set aside have {sizes:?} bytes"
    );
    ensure!(
        rig.members[1].count_keys("/kept/").await? == 10,
        "keys are missing"
    );
    // The next rejoin may replace what was set aside.
    rig.wait_until("the rejoin is complete", async || {
        let marker = rig.members[1].volume().join("new.kept");
        ensure!(
            !marker.exists(),
            "{}",
            fs::read_to_string(marker).context("the marker")?
        );
        Ok(())
    })
    .await
}

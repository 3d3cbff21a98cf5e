//! Learners that receive their data: how they are reported, and when their peer URLs are updated.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use parking_lot::Mutex;
use serde_json::json;
use steward_proto::v1::MemberRole;
use testkit::{
    proxy::Proxy,
    rig::{Rig, Setup},
    steps::expect_error,
};

/// Starts a member with this much data, and a learner that receives it at `rate` bytes a second.
async fn slow_learner(setup: Setup, mebibytes: u64, rate: u64) -> anyhow::Result<(Rig, Proxy)> {
    let mut rig = Rig::start(Setup {
        backup: json!(null),
        // Few entries are kept, so that the leader sends a snapshot of the database.
        options: json!({"snapshot-count": 10, "snapshot-catchup-entries": 1, "max-request-bytes": 4 << 20}),
        ..setup
    })
    .await?;
    let mut client = rig.members[0].client().await?;
    for number in 0..mebibytes {
        client
            .put(format!("/big/{number}"), incompressible(1 << 20, number), None)
            .await?;
    }
    rig.resize(2)?;
    let proxy = Proxy::start(0, rig.members[1].peer_port()).await?;
    proxy.limit_upload(rate);
    rig.members[1].set_peer_proxy(proxy.port);
    // An etcd that waits for a snapshot is idle and not ready, but doesn't hang.
    rig.members[1].hang_timeout = Some(Duration::from_secs(3));
    rig.reconfigure()?;
    rig.members[0].kill_steward();
    rig.start_all()?;
    Ok((rig, proxy))
}

/// The learner that the first member lists.
async fn learner(rig: &Rig) -> anyhow::Result<etcd_client::Member> {
    let listed = rig.members[0].client().await?.member_list().await?;
    let learner = listed.members().iter().find(|member| member.is_learner());
    Ok(learner.context("no learner")?.clone())
}

/// This version lists a learner as a voter after an update of its peer URLs, so that the steward
/// doesn't update them.
#[tokio::test]
async fn learners_are_not_updated_on_affected_versions() -> anyhow::Result<()> {
    let old = Setup {
        etcd: "3.5.16",
        ..Setup::single()
    };
    // Slow enough that it is still a learner when its peer URL changes.
    let (mut rig, _proxy) = slow_learner(old, 24, 256 << 10).await?;
    let listed = rig
        .wait_until("it is a learner", async || learner(&rig).await)
        .await?;
    rig.wait_until("it has begun to receive data", async || {
        let reported = rig.members[1].get_member().await?;
        ensure!(reported.role() == MemberRole::Learner, "{reported:?}");
        // Without data it would only join again with its new URL.
        let files = rig.members[1].data_dir().join("member/snap").read_dir()?;
        let mut names = files.flatten().map(|file| file.file_name());
        ensure!(
            names.any(|name| name.as_encoded_bytes().starts_with(b"tmp")),
            "no snapshot is arriving"
        );
        Ok(())
    })
    .await?;
    rig.members[1].kill();
    let moved = Proxy::start(0, rig.members[1].peer_port()).await?;
    rig.members[1].set_peer_proxy(moved.port);
    rig.reconfigure()?;
    rig.members[0].kill_steward();
    rig.start_all()?;
    rig.wait_until("the change is refused", async || {
        let log = rig.members[1].steward_log();
        let line = log
            .lines()
            .rfind(|line| line.contains("not updating this member's peer URLs"));
        let line = line.context("no refusal is logged")?;
        ensure!(
            line.contains("3.5.16") && line.contains("mistakes a learner for a voter"),
            "{line}"
        );
        Ok(())
    })
    .await?;
    let now = learner(&rig).await?;
    ensure!(now.peer_urls() == listed.peer_urls(), "{now:?}");
    // Shows the bug in etcd.
    let wanted = vec![rig.members[1].peer_url()];
    let mut client = rig.members[0].client().await?;
    client.member_update(now.id(), wanted).await?;
    let forgotten = learner(&rig).await;
    expect_error(forgotten, "no learner")?;
    Ok(())
}

/// While a learner receives its data, it is reported as a learner that catches up, with its
/// progress.
#[tokio::test]
async fn a_learner_reports_its_progress() -> anyhow::Result<()> {
    let (rig, proxy) = slow_learner(Setup::single(), 32, 1 << 20).await?;
    let shares = Mutex::new(Vec::new());
    rig.wait_until("its progress grows", async || {
        let reported = rig.members[1].get_member().await?;
        ensure!(reported.role() == MemberRole::Learner, "{reported:?}");
        let progress = reported.progress.context("progress")?;
        ensure!(
            progress.message.starts_with("learner, catching up") && reported.behind > 0,
            "{progress:?}"
        );
        let (reason, message) = rig.members[1].condition("Ready").await?;
        let has_figure = message.contains("MiB received")
            || message.contains(" behind")
            || message.contains("1 entry behind");
        ensure!(reason == "LearnerCatchingUp" && has_figure, "{reason}: {message}");
        let mut shares = shares.lock();
        shares.push(progress.done);
        shares.dedup();
        ensure!(
            shares.iter().filter(|share| (1..100).contains(*share)).count() >= 3,
            "{shares:?}"
        );
        Ok(())
    })
    .await?;
    let shares = shares.into_inner();
    ensure!(shares.is_sorted(), "the progress goes back: {shares:?}");
    rig.wait_until("all APIs report it", async || check_all_apis(&rig).await)
        .await?;
    proxy.limit_upload(1 << 30);
    rig.wait_until_ready().await?;
    rig.wait_until("it is a voter", async || {
        let reported = rig.members[1].get_member().await?;
        ensure!(
            reported.role() == MemberRole::Follower && reported.progress.is_none(),
            "{reported:?}"
        );
        ensure!(
            rig.members[1].metric("etcdbr_member_caught_up_ratio").await? >= 1.0,
            "the metric doesn't say so"
        );
        Ok(())
    })
    .await?;
    ensure!(
        rig.members[1].count_keys("/big/").await? == 32,
        "keys are missing"
    );
    ensure!(!rig.members[1].launcher_log().contains("etcd hangs"));
    Ok(())
}

/// The HTTP API, the metrics and the other stewards report the learner's progress as well.
async fn check_all_apis(rig: &Rig) -> anyhow::Result<()> {
    let (_, status) = rig.members[1].call("GET", "/member").await?;
    ensure!(
        status["role"] == "Learner" && status["initialization"]["progressPercent"].as_i64() > Some(0),
        "{status}"
    );
    let ratio = rig.members[1].metric("etcdbr_member_caught_up_ratio").await?;
    ensure!(ratio > 0.0 && ratio < 1.0, "{ratio}");
    ensure!(
        rig.members[1].metric("etcdbr_member_behind").await? > 0.0,
        "not behind"
    );
    let all = rig.members[0].list_members().await?;
    let learner = all
        .iter()
        .find(|member| member.name == "t1-1")
        .context("the learner")?;
    ensure!(
        learner.role() == MemberRole::Learner && learner.behind > 0,
        "{learner:?}"
    );
    Ok(())
}

/// Pseudorandom bytes, which don't compress.
fn incompressible(size: usize, seed: u64) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    };
    (0..size / 8).flat_map(|_| next()).collect()
}

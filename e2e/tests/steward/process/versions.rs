//! The members change to other minor versions of etcd, one after the other.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use etcd_client::{DowngradeInfo, StatusResponse};
use serde_json::{Value, json};
use testkit::rig::{Rig, Setup};
use tonic::Code;

/// Replaces the etcd of all members, the leader's last, while clients write.
async fn change_all(rig: &mut Rig, version: &'static str) -> anyhow::Result<()> {
    let leader = rig.leader().await?;
    let followers = (0..rig.members.len()).filter(|ordinal| *ordinal != leader);
    for ordinal in followers.chain([leader]).collect::<Vec<_>>() {
        rig.members[ordinal].change_etcd(version)?;
        rig.wait_until_ready()
            .await
            .with_context(|| format!("t1-{ordinal} with etcd {version}"))?;
        rig.put(&format!("/{version}/{ordinal}/"), 1).await?;
    }
    Ok(())
}

async fn statuses(rig: &Rig) -> anyhow::Result<Vec<StatusResponse>> {
    let mut statuses = Vec::new();
    for member in &rig.members {
        statuses.push(member.client().await?.status().await?);
    }
    Ok(statuses)
}

/// Waits until all members have the data of a version, and no downgrade is enabled. etcd 3.5 reports neither.
async fn wait_for_data_of(rig: &Rig, version: &str) -> anyhow::Result<()> {
    rig.wait_until(&format!("the data is that of etcd {version}"), async || {
        for status in statuses(rig).await? {
            let is_downgraded = status.downgrade_info().is_some_and(DowngradeInfo::enabled);
            ensure!(
                status.storage_version().starts_with(version) && !is_downgraded,
                "{status:?}"
            );
        }
        Ok(())
    })
    .await
}

async fn wait_until_converted(rig: &Rig, version: &str) -> anyhow::Result<()> {
    rig.wait_until(&format!("the data is converted for etcd {version}"), async || {
        let unconverted = rig.members[0].enable_downgrade(version).await??;
        ensure!(unconverted.is_empty(), "{unconverted:?}");
        Ok(())
    })
    .await
}

async fn cancel_downgrade(rig: &Rig, member: usize) -> anyhow::Result<()> {
    rig.wait_until("the downgrade is cancelled", async || {
        rig.members[member].cancel_downgrade().await
    })
    .await
}

/// The logs still have entries of etcd 3.5, which 3.7 can't read. A downgrade has all members store a snapshot, after which
/// they don't read them again.
async fn store_raft_snapshots(rig: &Rig) -> anyhow::Result<()> {
    wait_until_converted(rig, "3.5").await?;
    cancel_downgrade(rig, 0).await?;
    wait_for_data_of(rig, "3.6").await
}

/// IDs of the voters.
async fn voters(rig: &Rig) -> anyhow::Result<BTreeSet<u64>> {
    let listed = rig.members[0].client().await?.member_list().await?;
    let voters = listed.members().iter().filter(|member| !member.is_learner());
    Ok(voters.map(etcd_client::Member::id).collect())
}

/// A cluster with this release of etcd 3.5 that has grown from one member. The release stores promotions of learners only
/// in its old database, which 3.6 doesn't read.
async fn start_and_grow(options: Value, size: usize) -> anyhow::Result<Rig> {
    let mut rig = Rig::start(Setup {
        options,
        ..Setup::without_backups(1, "3.5.16")
    })
    .await?;
    rig.resize(size)?;
    rig.members[0].kill_steward();
    rig.start_all()?;
    rig.wait_until_all_vote().await?;
    Ok(rig)
}

/// etcd 3.6 would refuse to start with more than one learner. Before, the stewards have 3.5 store that they were promoted.
#[tokio::test]
async fn promoted_members_stay_voters() -> anyhow::Result<()> {
    keeps_its_members(start_and_grow(json!({}), 3).await?).await
}

/// Its database lists the others as learners, and they go on without it.
#[tokio::test]
async fn the_first_member_keeps_its_data() -> anyhow::Result<()> {
    let mut rig = start_and_grow(json!({}), 3).await?;
    let before = voters(&rig).await?;
    rig.members[0].stop_launcher()?;
    rig.members[0].kill_steward();
    rig.wait_until("the others accept a write", async || {
        rig.members[1].client().await?.put("/missed", "1", None).await?;
        Ok(())
    })
    .await?;
    rig.members[0].start()?;
    rig.wait_until_all_vote().await?;
    let after = voters(&rig).await?;
    ensure!(after == before, "{before:?} became {after:?}");
    Ok(())
}

/// A cluster with etcd 3.5.16 whose peer TLS was switched off. That release leaves the former URLs in its database.
async fn start_and_switch_peer_tls(options: Value, size: usize) -> anyhow::Result<Rig> {
    let setup = Setup {
        options,
        ..Setup::without_backups(size, "3.5.16")
    };
    let mut rig = Rig::start_with_mixed_schemes(setup, true).await?;
    rig.switch_peer_tls(false)?;
    rig.wait_until_switched().await?;
    rig.put("/kept/", 30).await?;
    Ok(rig)
}

/// No other member can say which URLs the cluster has. The switch is in a `.snap` file, or only in the log.
#[tokio::test]
async fn a_stopped_cluster_starts_with_urls_that_only_raft_has() -> anyhow::Result<()> {
    for options in [json!({"snapshot-count": 10}), json!({})] {
        let mut rig = start_and_switch_peer_tls(options, 1).await?;
        rig.kill_all();
        rig.members[0].mixed_peer_schemes = false;
        rig.reconfigure()?;
        rig.start_all()?;
        rig.wait_until_ready().await?;
        ensure!(
            rig.members[0].count_keys("/kept/").await? == 30,
            "keys are missing"
        );
    }
    Ok(())
}

/// etcd 3.6 takes the URLs from its database.
#[tokio::test]
async fn changed_peer_urls_stay_changed() -> anyhow::Result<()> {
    let mut rig = start_and_switch_peer_tls(json!({"snapshot-count": 10}), 3).await?;
    for version in ["3.5", "3.6"] {
        change_all(&mut rig, version).await?;
    }
    for member in &rig.members {
        let listed = member.client().await?.member_list().await?;
        let mut urls = listed.members().iter().flat_map(etcd_client::Member::peer_urls);
        ensure!(urls.all(|url| url.starts_with("http://")), "{listed:?}");
    }
    Ok(())
}

#[tokio::test]
async fn removed_members_stay_away() -> anyhow::Result<()> {
    let mut rig = start_and_grow(json!({"snapshot-count": 10}), 4).await?;
    rig.members[3].kill();
    rig.wait_until("a member is removed", async || {
        rig.members[0].remove_member("t1-3").await??;
        Ok(())
    })
    .await?;
    rig.members.truncate(3);
    rig.reconfigure()?;
    keeps_its_members(rig).await
}

/// From 3.5 to 3.7.
async fn keeps_its_members(mut rig: Rig) -> anyhow::Result<()> {
    rig.put("/kept/", 10).await?;
    let before = voters(&rig).await?;
    ensure!(before.len() == 3, "{before:?}");

    for version in ["3.5", "3.6", "3.7"] {
        if version == "3.7" {
            store_raft_snapshots(&rig).await?;
        }
        change_all(&mut rig, version).await?;
        if version != "3.5" {
            wait_for_data_of(&rig, version).await?;
        }
        rig.wait_until(&format!("etcd {version} has the same voters"), async || {
            let current = voters(&rig).await?;
            ensure!(current == before, "{current:?}");
            Ok(())
        })
        .await?;
    }
    ensure!(
        rig.members[2].count_keys("/kept/").await? == 10,
        "keys are missing"
    );
    Ok(())
}

/// The members go back and forth between two versions.
async fn go_back_and_forth(later: &'static str, earlier: &'static str) -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(3, later)).await?;
    rig.put("/kept/", 10).await?;
    wait_for_data_of(&rig, later).await?;

    wait_until_converted(&rig, earlier).await?;
    cancel_downgrade(&rig, 1).await?;
    cancel_downgrade(&rig, 1).await?;
    wait_for_data_of(&rig, later).await?;

    // It is taken back after one member has followed.
    wait_until_converted(&rig, earlier).await?;
    rig.members[2].change_etcd(earlier)?;
    rig.wait_until_ready().await?;
    cancel_downgrade(&rig, 1).await?;
    rig.members[2].change_etcd(later)?;
    rig.wait_until_ready().await?;
    wait_for_data_of(&rig, later).await?;

    wait_until_converted(&rig, earlier).await?;
    change_all(&mut rig, earlier).await?;
    let statuses = statuses(&rig).await?;
    ensure!(
        statuses
            .iter()
            .all(|status| status.version().starts_with(earlier)),
        "{statuses:?}"
    );
    // etcd does this itself some seconds later.
    cancel_downgrade(&rig, 0).await?;
    change_all(&mut rig, later).await?;
    wait_for_data_of(&rig, later).await?;
    ensure!(
        rig.members[2].count_keys("/kept/").await? == 10,
        "keys are missing"
    );
    ensure!(
        rig.members[0].count_keys(&format!("/{earlier}/")).await? == 3,
        "keys are missing that were written meanwhile"
    );
    Ok(())
}

#[tokio::test]
async fn members_go_back_from_3_6_and_return() -> anyhow::Result<()> {
    go_back_and_forth("3.6", "3.5").await
}

#[tokio::test]
async fn members_go_back_from_3_7_and_return() -> anyhow::Result<()> {
    go_back_and_forth("3.7", "3.6").await
}

#[tokio::test]
async fn a_downgrade_needs_all_members_and_the_minor_version_before() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(3, "3.7")).await?;
    wait_for_data_of(&rig, "3.7").await?;
    for (version, code, text) in [
        ("3.5", Code::FailedPrecondition, "one minor version at a time"),
        ("3.4", Code::InvalidArgument, "unsupported etcd version"),
    ] {
        let refused = rig.members[0].enable_downgrade(version).await?;
        let status = refused
            .err()
            .with_context(|| format!("{version} isn't refused"))?;
        ensure!(
            status.code() == code && status.message().contains(text),
            "{status:?}"
        );
    }
    rig.members[1].kill();
    rig.wait_until("it is refused because a member is missing", async || {
        let refused = rig.members[0].enable_downgrade("3.6").await?;
        let status = refused.err().context("it isn't refused")?;
        ensure!(status.message().contains("member t1-1"), "{status:?}");
        Ok(())
    })
    .await?;

    // An update that has reached only some members is taken back without a downgrade, also while one is broken.
    let mut rig = Rig::start(Setup::without_backups(3, "3.5")).await?;
    rig.members[2].change_etcd("3.6")?;
    rig.wait_until_ready().await?;
    rig.members[1].kill();
    wait_until_converted(&rig, "3.5").await?;
    rig.members[2].change_etcd("3.5")?;
    rig.members[1].start()?;
    rig.wait_until_ready().await
}

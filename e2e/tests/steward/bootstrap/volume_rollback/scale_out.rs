//! A volume from before a scale-out, by which its member is the only voter. It would elect itself, under the cluster's ID.

use anyhow::{Context as _, ensure};
use tempfile::TempDir;
use testkit::rig::{Rig, Setup};

use super::support::{
    copy_volume, put_new_keys, raft_index, roll_back_volume, wait_until_recorded, wait_until_rejoined,
    with_leases,
};

async fn wait_until_cluster_recorded(rig: &Rig, member: &str) -> anyhow::Result<String> {
    rig.wait_until("the cluster is recorded", async || {
        let status = rig.api.member(member).and_then(|member| member.status);
        status.and_then(|status| status.cluster_id).context("not yet")
    })
    .await
}

/// Adds two members to a single one. Returns its earlier volume.
async fn scale_out(rig: &mut Rig) -> anyhow::Result<TempDir> {
    rig.put("/kept/", 10).await?;
    rig.members[0].stop_launcher()?;
    rig.members[0].kill();
    let earlier = copy_volume(&rig.members[0])?;
    rig.resize(3)?;
    rig.start_all()?;
    rig.wait_until_all_vote().await?;
    put_new_keys(rig.client().await?).await?;
    Ok(earlier)
}

async fn rejoins_after(stop: fn(&mut Rig)) -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::without_backups(1, "3.6")).await?;
    let before = rig.members[0].id().await?;
    let earlier = scale_out(&mut rig).await?;
    stop(&mut rig);
    roll_back_volume(&rig.members[0], &earlier)?;
    rig.start_all()?;
    let id = rig
        .wait_until("it serves", async || rig.members[0].id().await)
        .await?;
    ensure!(id != before, "it serves the old data beside the others");
    wait_until_rejoined(&rig, 0, before).await
}

#[tokio::test]
async fn the_only_voter_rejoins_while_the_others_run() -> anyhow::Result<()> {
    rejoins_after(|rig| rig.members[0].kill()).await
}

#[tokio::test]
async fn the_only_voter_rejoins_while_the_others_start() -> anyhow::Result<()> {
    rejoins_after(Rig::kill_all).await
}

/// Its own Lease says nothing, as after a rejoin with another ID.
#[tokio::test]
async fn the_only_voter_waits_while_the_others_are_down() -> anyhow::Result<()> {
    let mut rig = with_leases(1).await?;
    let earlier = scale_out(&mut rig).await?;
    wait_until_recorded(&rig, 1, raft_index(&rig.members[0]).await?).await?;
    rig.kill_all();
    rig.api.reset_lease("t1-0");
    waits_with(&mut rig, &earlier).await
}

/// The Etcd was created again, so the Leases have no index. Another member has recorded the cluster, and is down again.
#[tokio::test]
async fn the_only_voter_waits_if_only_a_record_is_ahead() -> anyhow::Result<()> {
    let mut rig = with_leases(1).await?;
    let earlier = scale_out(&mut rig).await?;
    rig.members[1].stop_launcher()?;
    rig.kill_all();
    rig.recreate_etcd_members()?;
    rig.members[1].start()?;
    wait_until_cluster_recorded(&rig, "t1-1").await?;
    rig.members[1].kill();
    waits_with(&mut rig, &earlier).await
}

async fn waits_with(rig: &mut Rig, earlier: &TempDir) -> anyhow::Result<()> {
    roll_back_volume(&rig.members[0], earlier)?;
    rig.members[0].start()?;
    let first = &rig.members[0];
    rig.wait_until("it has decided", async || {
        ensure!(first.etcd_pid().is_some() || first.condition("Initialized").await?.0 == "DataStale");
        Ok(())
    })
    .await?;
    ensure!(first.etcd_pid().is_none(), "it has started on the old data");
    Ok(())
}

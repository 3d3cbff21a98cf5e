//! A member that joins a cluster which isn't its Etcd's.

use anyhow::ensure;
use serde_json::json;
use testkit::{
    member::Member,
    rig::{Rig, Setup},
};

fn start_joining(rig: &mut Rig, existing: &Member, peer_url: &str) -> anyhow::Result<()> {
    let spec = json!({"members": [{"name": existing.name, "peerUrls": [peer_url]}], "clientEndpoints": [existing.client_url()]});
    rig.kill_all();
    rig.members[0].set_env("DRUID_EXISTING_CLUSTER", spec.to_string());
    rig.start_all()
}

#[tokio::test]
async fn an_only_member_joins_the_named_cluster_and_makes_no_other() -> anyhow::Result<()> {
    let mut old = Rig::start(Setup::without_backups(2, "3.5")).await?;
    old.put("/kept/", 3).await?;
    // This Etcd has inherited another cluster's data, and its member has the name of an existing one.
    let mut rig = Rig::start(Setup::without_backups(1, "3.5")).await?;
    rig.put("/stale/", 1).await?;
    rig.kill_all();
    rig.recreate_etcd("u-3")?;
    for cause in [
        "doesn't belong to the cluster that this Etcd is to join",
        "WrongCluster",
    ] {
        start_joining(&mut rig, &old.members[1], &old.members[1].peer_url())?;
        rig.wait_for_condition("Initialized", cause).await?;
        rig.kill_all();
        rig.members[0].wipe_volume()?;
    }
    "new-0".clone_into(&mut rig.members[0].name);
    rig.recreate_etcd("u-2")?;

    start_joining(&mut rig, &old.members[0], &old.members[1].peer_url())?;
    rig.wait_for_condition("Initialized", "belongs to another cluster, with")
        .await?;
    start_joining(&mut rig, &old.members[0], &old.members[0].peer_url())?;
    rig.wait_until_ready().await?;
    ensure!(rig.members[0].cluster_id().await? == old.members[0].cluster_id().await?);

    let id = rig.members[0].id().await?;
    rig.kill_all();
    rig.start_all()?;
    rig.wait_until_ready().await?;
    ensure!(rig.members[0].id().await? == id, "it has given up its data");
    rig.lose_all_volumes().await?;
    rig.wait_until_rejoined(0, id, 3).await?;

    old.kill_all();
    rig.kill_all();
    rig.members[0].wipe_volume()?;
    rig.start_all()?;
    rig.wait_for_condition("Initialized", "ExistingClusterNotFound")
        .await
}

/// Nothing in the old Etcd's spec says that others have joined its cluster.
#[tokio::test]
async fn a_member_that_others_have_joined_rejoins_them_instead_of_restoring() -> anyhow::Result<()> {
    let mut old = Rig::start(Setup::single()).await?;
    old.wait_until_stored(old.put("/kept/", 3).await?).await?;
    let mut joined = Vec::new();
    for name in ["second-0", "third-0"] {
        let mut rig = Rig::new(Setup {
            backup: json!(null),
            ..Setup::single()
        })?;
        name.clone_into(&mut rig.members[0].name);
        rig.recreate_etcd(name)?;
        start_joining(&mut rig, &old.members[0], &old.members[0].peer_url())?;
        rig.wait_until_ready().await?;
        joined.push(rig);
    }
    old.wait_until("it has recorded both", async || {
        let status = old.api.member("t1-0").and_then(|member| member.status);
        let voters = status.unwrap_or_default().foreign_voters;
        ensure!(voters.len() == 2, "{voters:?}");
        Ok(())
    })
    .await?;
    let id = old.members[0].id().await?;
    old.lose_all_volumes().await?;
    old.wait_until_rejoined(0, id, 3).await?;
    ensure!(old.members[0].cluster_id().await? == joined[0].members[0].cluster_id().await?);
    Ok(())
}

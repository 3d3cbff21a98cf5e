//! Members whose etcds have run, but never reached each other. No cluster has formed, so nothing can be lost.

use std::fs;

use anyhow::ensure;
use etcd_client::Member;
use serde_json::json;
use testkit::rig::{Rig, Setup};

/// Three members, of which only the first one still has what its etcd has stored. None runs, and their configuration is
/// correct now.
async fn unformed() -> anyhow::Result<Rig> {
    let mut rig = Rig::new(Setup {
        backup: json!(null),
        // Each listens on a peer port that the others don't know.
        options: json!({"listen-peer-urls": "http://127.0.0.1:0"}),
        ..Setup::default()
    })?;
    rig.start_all()?;
    // By then, they have stored the list of members.
    rig.wait_until("all etcds look for a leader", async || {
        for member in &rig.members {
            let looks_for_leader = member.launcher_log().contains("is starting a new election");
            ensure!(looks_for_leader, "{} is still starting", member.name);
        }
        Ok(())
    })
    .await?;
    rig.kill_all();
    rig.members[1].wipe_volume()?;
    rig.members[2].wipe_volume()?;
    rig.change_options(json!({}))?;
    Ok(rig)
}

/// With other peer URLs, the members form another cluster than the one in the data.
#[tokio::test]
async fn members_start_over_with_corrected_peer_urls() -> anyhow::Result<()> {
    let mut rig = unformed().await?;
    for member in &mut rig.members {
        member.peer_tls = true;
    }
    rig.reconfigure()?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    let listed = rig.members[0].client().await?.member_list().await?;
    let uses_tls = |member: &Member| member.peer_urls().iter().all(|url| url.starts_with("https://"));
    ensure!(
        listed.members().len() == 3 && listed.members().iter().all(uses_tls),
        "{listed:?}"
    );
    let aside = rig.members[0].set_aside()?;
    ensure!(!aside.is_empty(), "nothing was left of the first start");
    Ok(())
}

/// The others must not wait for it as for a member with data: it waits for them.
#[tokio::test]
async fn a_member_that_restarts_before_the_cluster_has_formed_holds_up_no_other() -> anyhow::Result<()> {
    let mut rig = unformed().await?;
    rig.start_all()?;
    rig.wait_until_ready().await
}

/// The store is corrected to one with backups. The first member restores them, although its etcd has run before.
#[tokio::test]
async fn backups_are_restored_instead_of_forming_an_empty_cluster() -> anyhow::Result<()> {
    let mut source = Rig::start(Setup::single()).await?;
    source.wait_until_reported(source.put("/kept/", 5).await?).await?;
    source.kill_all();
    let mut rig = unformed().await?;
    fs::create_dir_all(rig.store())?;
    fs::rename(source.store().join("v2"), rig.store().join("v2"))?;
    rig.change_backup(Setup::default().backup)?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    ensure!(
        rig.members[0].count_keys("/kept/4").await? == 1,
        "the cluster is empty"
    );
    Ok(())
}

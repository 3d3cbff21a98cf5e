//! Users, roles and authentication come back with a restore.

use std::{fs, time::Duration};

use anyhow::{Context as _, ensure};
use etcd_client::{Client, ConnectOptions};
use serde_json::json;
use steward_proto::v1::{GetRecoveryStateRequest, members_service_client::MembersServiceClient};
use testkit::{
    chain::read_manifest,
    member::run_steward,
    rig::{Rig, Setup, put_key, restore_and_dump, restore_and_dump_with},
    steps::expect_error,
};
use tokio::time::sleep;

async fn sign_in(rig: &Rig, user: &str) -> anyhow::Result<Client> {
    let options = ConnectOptions::new().with_user(user, "secret");
    Ok(Client::connect([rig.members[0].client_url()], Some(options)).await?)
}

/// A member with a full snapshot from before its authentication.
async fn start() -> anyhow::Result<Rig> {
    let mut rig = Rig::new(Setup::single())?;
    rig.members[0].set_etcd_user("root", "secret")?;
    rig.start_all()?;
    rig.wait_until_reported(1).await?;
    Ok(rig)
}

/// Enables authentication, and waits until a write after it is stored.
async fn protect(rig: &Rig) -> anyhow::Result<()> {
    let mut client = rig.client().await?;
    client.user_add("root", "secret", None).await?;
    client.user_grant_role("root", "root").await?;
    client.user_add("app", "secret", None).await?;
    client.auth_enable().await?;
    let revision = put_key(&mut sign_in(rig, "root").await?, "/hidden", "x").await?;
    rig.wait_until_stored(revision).await
}

fn lose_volume(rig: &mut Rig) -> anyhow::Result<()> {
    rig.kill_all();
    rig.members[0].wipe_volume()?;
    rig.start_all()
}

#[tokio::test]
async fn a_change_of_authentication_causes_a_full_snapshot() -> anyhow::Result<()> {
    let mut rig = start().await?;
    let first = rig.full_snapshots()?.pop().context("a snapshot")?;
    protect(&rig).await?;
    rig.wait_until("the backups have the authentication", async || {
        restore_and_dump(&rig.store())
    })
    .await?;
    let earlier = restore_and_dump_with(&rig.store(), &["--snapshot", &first]);
    expect_error(earlier, "add --without-authentication")?;

    lose_volume(&mut rig)?;
    rig.wait_until("the user is back", async || sign_in(&rig, "app").await)
        .await?;
    ensure!(sign_in(&rig, "root").await?.get("/hidden", None).await?.count() == 1);
    expect_error(
        rig.client().await?.get("/hidden", None).await,
        "user name is empty",
    )?;
    Ok(())
}

#[tokio::test]
async fn a_burst_of_roles_takes_one_snapshot() -> anyhow::Result<()> {
    let rig = start().await?;
    let mut client = rig.client().await?;
    for number in 0..200 {
        client.role_add(format!("role-{number}")).await?;
        if number % 50 == 0 {
            sleep(Duration::from_secs(2)).await;
        }
    }
    rig.wait_until("the roles are stored", async || {
        let fulls = rig.full_snapshots()?;
        let manifest = read_manifest(&rig, fulls.last().context("a snapshot")?)?;
        ensure!(manifest["authState"]["revision"] == 201, "{manifest}");
        Ok(())
    })
    .await?;
    ensure!(rig.full_snapshots()?.len() == 2, "{:?}", rig.full_snapshots()?);
    Ok(())
}

#[tokio::test]
async fn data_comes_back_open_only_with_consent() -> anyhow::Result<()> {
    let mut rig = start().await?;
    // Without scratch space, only deltas are stored.
    let temp = rig.members[0].temp();
    fs::remove_dir_all(&temp)?;
    fs::write(&temp, "no folder")?;
    protect(&rig).await?;
    lose_volume(&mut rig)?;
    rig.wait_for_condition("Initialized", "AuthenticationLost")
        .await?;
    rig.wait_until("a recovery wouldn't offer the backups", async || {
        let request = GetRecoveryStateRequest {
            check_backups: true,
            ..GetRecoveryStateRequest::default()
        };
        let mut steward = MembersServiceClient::connect(rig.members[0].api_url()).await?;
        let state = steward.get_recovery_state(request).await?.into_inner();
        let check = state.backups_check.context("a check")?;
        ensure!(check.authentication_lost && check.revision == 0, "{check:?}");
        Ok(())
    })
    .await?;

    // A compaction doesn't hide it.
    let (store, work) = (rig.store(), tempfile::tempdir()?);
    let container = format!("--store-container={}", store.display());
    let work_dir = format!("--temp-dir={}", work.path().display());
    run_steward(&["compact", "--store-provider=Local", &container, &work_dir])?;
    let refusal = restore_and_dump(&store).err().context("it was restored")?;
    ensure!(
        refusal.to_string().contains("--without-authentication"),
        "{refusal}"
    );
    ensure!(restore_and_dump_with(&store, &["--without-authentication"])?.len() == 1);

    rig.change_backup(json!({"restoreWithoutAuthentication": true}))?;
    rig.wait_until_ready().await?;
    ensure!(rig.members[0].count_keys("/hidden").await? == 1);
    Ok(())
}

#[tokio::test]
async fn authentication_that_no_snapshot_has_seen_is_not_dropped() -> anyhow::Result<()> {
    let mut rig = start().await?;
    let mut client = rig.client().await?;
    client.user_add("root", "secret", None).await?;
    client.user_grant_role("root", "root").await?;
    rig.take_full_snapshot().await?;
    rig.members[0].kill_steward();
    client.auth_enable().await?;
    lose_volume(&mut rig)?;
    rig.wait_for_condition("Initialized", "AuthenticationLost").await
}

//! TLS for clients that is switched in the same edit as the number of members. New members join those that still serve
//! the old way, because these restart only when all members vote. And clients with TLS that leave a member,
//! or that etcd refuses.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use api::{names, steward::tls, v1alpha1::MemberRole};
use etcd_backup::etcd::{CALL_TIMEOUT, Tls, call, connect, options};
use etcd_controller::pki::{Authority, CertificateSpec, Usage};
use k8s_openapi::ByteString;
use serde_json::json;
use steward_proto::v1::{
    DefragmentRequest, DrainState, OperationState, maintenance_service_client::MaintenanceServiceClient,
};
use testkit::{
    client_service::ClientService,
    clients::Clients,
    rig::{Rig, Setup},
};

/// A certificate for etcd and its clients, under the keys of the Secret that the etcd-controller applies.
fn certificates() -> anyhow::Result<BTreeMap<String, ByteString>> {
    let authority = Authority::create()?;
    let certified = authority.issue(&CertificateSpec {
        common_name: "etcd".to_owned(),
        names: vec![names::local_host("t1"), "127.0.0.1".to_owned()],
        usage: Usage::Server,
    })?;
    let files = [
        (tls::CLIENT_CA, &authority.certified_key().certificate),
        (tls::CLIENT_SERVER_CERT, &certified.certificate),
        (tls::CLIENT_SERVER_KEY, &certified.key),
        (tls::CLIENT_CERT, &certified.certificate),
        (tls::CLIENT_KEY, &certified.key),
    ];
    let files = files.into_iter();
    Ok(files
        .map(|(key, text)| (key.to_owned(), ByteString(text.as_bytes().to_vec())))
        .collect())
}

/// Configures all members to serve clients with TLS or without, and starts those that don't run.
fn start_with(
    rig: &mut Rig,
    certificates: &BTreeMap<String, ByteString>,
    client_tls: bool,
) -> anyhow::Result<()> {
    for member in &mut rig.members {
        member.client_tls = client_tls;
        member.write_etcd_certificates(certificates)?;
    }
    rig.reconfigure()?;
    rig.start_all()
}

/// Waits until all members vote, and serve clients with TLS or without.
async fn wait_until_served(rig: &Rig, client_tls: bool) -> anyhow::Result<()> {
    let what = format!("all members vote, and serve clients with TLS: {client_tls}");
    rig.wait_until(&what, async || {
        for member in &rig.members {
            let record = rig.api.member(&member.name).context("no record")?;
            let status = record.status.context("no status")?;
            let votes = matches!(status.role, Some(MemberRole::Leader | MemberRole::Follower));
            ensure!(
                votes && status.client_tls_enabled == Some(client_tls),
                "{}: {status:?}",
                member.name
            );
        }
        Ok(())
    })
    .await
}

async fn switch_and_scale_out(client_tls: bool) -> anyhow::Result<()> {
    let certificates = certificates()?;
    let mut rig = Rig::new(Setup::without_backups(1, "3.6"))?;
    start_with(&mut rig, &certificates, !client_tls)?;
    wait_until_served(&rig, !client_tls).await?;
    // Stewards start again when their configuration changes. This is faster.
    rig.members[0].kill_steward();
    rig.resize(3)?;
    start_with(&mut rig, &certificates, client_tls)?;
    wait_until_served(&rig, client_tls).await
}

#[tokio::test]
async fn members_join_while_tls_for_clients_is_switched_on() -> anyhow::Result<()> {
    switch_and_scale_out(true).await
}

#[tokio::test]
async fn members_join_while_tls_for_clients_is_switched_off() -> anyhow::Result<()> {
    switch_and_scale_out(false).await
}

/// A connection from before authentication has no token, so etcd takes its certificate's common name for the user. The
/// steward logs in again only if it recognizes the refusal, whose text depends on etcd's version.
#[tokio::test]
async fn a_snapshot_on_a_connection_from_before_authentication_is_a_refused_login() -> anyhow::Result<()> {
    let (certificates, folder) = (certificates()?, tempfile::tempdir()?);
    for (file, content) in &certificates {
        std::fs::write(folder.path().join(file), &content.0)?;
    }
    let [ca, certificate, key] =
        [tls::CLIENT_CA, tls::CLIENT_CERT, tls::CLIENT_KEY].map(|file| folder.path().join(file));
    let tls = Tls::read(&ca, Some((&certificate, &key))).await?;
    for (etcd, user) in [
        ("3.5", "etcd"),
        ("3.5", "other"),
        ("3.6", "etcd"),
        ("3.6", "other"),
    ] {
        let mut rig = Rig::new(Setup::without_backups(1, etcd))?;
        start_with(&mut rig, &certificates, true)?;
        wait_until_served(&rig, true).await?;
        let mut client = connect(&[&rig.members[0].client_url()], options(), Some(&tls)).await?;
        client.user_add(user, "password", None).await?;
        client.user_add("root", "password", None).await?;
        client.user_grant_role("root", "root").await?;
        client.auth_enable().await?;

        let snapshot = async { client.snapshot().await?.message().await };
        let answer = call("take a snapshot", CALL_TIMEOUT, snapshot).await;
        let refusal = answer.err().context("etcd has sent a snapshot")?;
        ensure!(
            refusal.is_login_refused(),
            "{etcd} with the user {user}: {refusal}"
        );
    }
    Ok(())
}

/// With TLS, only the gateway makes etcd wait for the requests that are under way.
#[tokio::test(flavor = "multi_thread")]
async fn with_the_gateway_no_write_fails_while_a_follower_is_drained() -> anyhow::Result<()> {
    let certificates = certificates()?;
    let setup = Setup {
        options: json!({"enable-grpc-gateway": true}),
        ..Setup::without_backups(3, "3.6")
    };
    let mut rig = Rig::new(setup.with_steady_leader())?;
    start_with(&mut rig, &certificates, true)?;
    let service = ClientService::start(&rig).await?;
    let files = format!("-tls={}", rig.members[0].temp().with_file_name("tls").display());
    let clients = Clients::start(&service.url, &["-pause=5ms", &files]).await?;
    let leads = rig.members[0].etcd_metric("etcd_server_is_leader").await? > 0.0;
    let follower = &rig.members[usize::from(leads)];
    rig.wait_until("the follower is drained", async || {
        let state = follower.drain(false).await?;
        ensure!(state == DrainState::Drained, "{state:?}");
        Ok(())
    })
    .await?;
    follower.drain(true).await?;
    service.wait_for_all(&rig).await?;
    clients.stop().await?.check(0)
}

/// Whether the etcd of a member with a large database is restarted for its defragmentation. `steward` has further fields of
/// `steward.yaml`.
async fn restarts_for_defragmentation(client_tls: bool, steward: serde_json::Value) -> anyhow::Result<bool> {
    let certificates = certificates()?;
    let setup = Setup {
        options: json!({"enable-grpc-gateway": false}),
        steward,
        ..Setup::without_backups(3, "3.6")
    };
    let mut rig = Rig::new(setup.with_steady_leader())?;
    start_with(&mut rig, &certificates, false)?;
    rig.wait_until_ready().await?;
    rig.fill("/large/", 130).await?;
    rig.kill_all();
    start_with(&mut rig, &certificates, client_tls)?;
    wait_until_served(&rig, client_tls).await?;
    let _service = ClientService::start(&rig).await?;

    let (member, others) = rig.members.split_first().context("a member")?;
    let process = member.etcd_pid();
    let request = DefragmentRequest {
        exclude_members: others.iter().map(|other| other.name.clone()).collect(),
        ..DefragmentRequest::default()
    };
    let mut steward = MaintenanceServiceClient::connect(member.api_url()).await?;
    let operation = steward.defragment(request).await?.into_inner().operation;
    let operation = operation.context("an operation")?;
    ensure!(operation.state() == OperationState::Succeeded, "{operation:?}");
    ensure!(member.launcher_log().contains("finished defragment"));
    Ok(member.etcd_pid() != process)
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_gateway_a_large_database_is_defragmented_without_a_restart() -> anyhow::Result<()> {
    ensure!(!restarts_for_defragmentation(true, json!({})).await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_setting_decides_on_the_restart_to_defragment_a_large_database() -> anyhow::Result<()> {
    // Each is the opposite of the default.
    for restarts in [true, false] {
        let setting = json!({"defragmentationRestart": restarts});
        ensure!(restarts_for_defragmentation(restarts, setting).await? == restarts);
    }
    Ok(())
}

//! Clients that keep their connections leave a member before it pauses, and none of their writes fails.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::json;
use steward_proto::v1::{
    DefragmentRequest, DrainState, OperationState, maintenance_service_client::MaintenanceServiceClient,
};
use testkit::{
    client_service::ClientService,
    clients::Clients,
    rig::{Rig, Setup},
};
use tokio::{task::block_in_place, time::sleep};

/// With this pause, each member has a write under way at most times.
const BUSY: &str = "-pause=5ms";
const PUTS: &str =
    r#"grpc_server_started_total{grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"}"#;

/// Without the gateway, as Druid's default is, etcd doesn't wait for requests by itself.
fn options() -> serde_json::Value {
    json!({"enable-grpc-gateway": false, "election-timeout": 5000})
}

fn setup(size: usize, etcd: &'static str) -> Setup {
    Setup {
        options: options(),
        ..Setup::without_backups(size, etcd)
    }
}

/// Repeats the request until the steward has an answer.
async fn drain(rig: &Rig, member: usize) -> anyhow::Result<DrainState> {
    rig.wait_until("the drain has ended", async || {
        let state = rig.members[member].drain(false).await?;
        ensure!(state != DrainState::Draining, "{state:?}");
        Ok(state)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_fails_while_the_pod_of_a_follower_is_replaced() -> anyhow::Result<()> {
    for etcd in ["3.5", "3.6", "3.7"] {
        let mut rig = Rig::start(setup(3, etcd)).await?;
        let (service, leader) = (ClientService::start(&rig).await?, rig.leader().await?);
        let clients = Clients::start(&service.url, &[BUSY]).await?;
        for follower in [(leader + 1) % 3, (leader + 2) % 3] {
            service.drop_endpoint(follower);
            block_in_place(|| rig.members[follower].change_etcd(etcd))?;
            service.wait_for_all(&rig).await?;
        }
        clients.stop().await?.check(0).context(etcd)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_handover_loses_writes_while_all_restart_for_a_new_option() -> anyhow::Result<()> {
    let mut rig = Rig::new(setup(3, "3.6"))?;
    rig.start_all()?;
    let service = ClientService::start(&rig).await?;
    let clients = Clients::start(&service.url, &[BUSY]).await?;
    let mut changed = options();
    changed["max-txn-ops"] = json!(200);
    rig.change_options(changed)?;
    rig.wait_until("all have restarted", async || {
        for member in &rig.members {
            ensure!(rig.runs_options(member)?, "{}", member.name);
        }
        Ok(())
    })
    .await?;
    service.wait_for_all(&rig).await?;
    clients.stop().await?.check(1)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_database_is_defragmented_without_clients() -> anyhow::Result<()> {
    let rig = Rig::start(setup(3, "3.6")).await?;
    rig.fill("/large/", 130).await?;
    let (service, leader) = (ClientService::start(&rig).await?, rig.leader().await?);
    let mut steward = MaintenanceServiceClient::connect(rig.members[leader].api_url()).await?;
    for (ordinal, handovers) in [((leader + 1) % 3, 0), (leader, 1)] {
        let (member, term) = (&rig.members[ordinal], rig.term().await?);
        let clients = Clients::start(&service.url, &[BUSY]).await?;
        ensure!(member.etcd_metric(PUTS).await? > 0.0, "it has no clients");

        let others = rig.members.iter().filter(|other| other.name != member.name);
        let request = DefragmentRequest {
            exclude_members: others.map(|other| other.name.clone()).collect(),
            ..DefragmentRequest::default()
        };
        let operation = steward.defragment(request).await?.into_inner().operation;
        let operation = operation.context("an operation")?;
        ensure!(operation.state() == OperationState::Succeeded, "{operation:?}");
        ensure!(member.launcher_log().contains("finished defragment"));
        ensure!(
            member.etcd_metric(PUTS).await? < 1.0,
            "it has kept clients: {}",
            member.log_tail()
        );
        service.wait_for_all(&rig).await?;
        clients.stop().await?.check(handovers)?;
        ensure!(rig.term().await? == term + handovers);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_fails_while_a_drained_member_pauses_and_is_removed() -> anyhow::Result<()> {
    let rig = Rig::start_with_authentication(setup(3, "3.6")).await?;
    for member in &rig.members {
        member.set_etcd_user("root", "secret")?;
    }
    let service = ClientService::start(&rig).await?;
    let clients = Clients::start(&service.url, &[BUSY, "-password=secret"]).await?;
    let mut leads = Vec::new();
    for member in &rig.members {
        leads.push(member.etcd_metric("etcd_server_is_leader").await? > 0.0);
    }
    let follower = leads.iter().position(|leads| !leads).context("a follower")?;
    let (leaving, other) = (&rig.members[follower], &rig.members[(follower + 1) % 3]);
    ensure!(drain(&rig, follower).await? == DrainState::Drained);
    ensure!(!service.leads_to(follower));

    let paused = leaving.pause_etcd().context("an etcd")?;
    sleep(Duration::from_secs(6)).await;
    drop(paused);
    rig.wait_until("the member is removed", async || {
        Ok(other.remove_member(&leaving.name).await??)
    })
    .await?;
    clients.stop().await?.check(0)
}

/// Its caller may be gone, or its steward.
#[tokio::test(flavor = "multi_thread")]
async fn a_drained_leader_hands_over_and_gets_clients_again_without_its_steward() -> anyhow::Result<()> {
    let mut rig = Rig::start(setup(3, "3.6")).await?;
    let (service, leader) = (ClientService::start(&rig).await?, rig.leader().await?);
    ensure!(drain(&rig, leader).await? == DrainState::Drained);
    ensure!(rig.leader().await? != leader && !service.leads_to(leader));
    rig.members[leader].kill_steward();
    service.wait_for_all(&rig).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_gets_clients_again_wherever_its_drain_is_interrupted() -> anyhow::Result<()> {
    let mut rig = Rig::new(setup(5, "3.6"))?;
    rig.start_all()?;
    let service = ClientService::start(&rig).await?;
    // The steward is killed when the pod has left the Service, or its launcher logs the line. At last, only the caller is gone.
    for (ordinal, line) in [None, Some("stopping etcd"), Some("etcd stopped"), None]
        .into_iter()
        .enumerate()
    {
        let member = &rig.members[ordinal];
        rig.wait_until("the drain has got so far", async || {
            member.drain(false).await?;
            ensure!(
                !service.leads_to(ordinal) && line.is_none_or(|line| member.launcher_log().contains(line))
            );
            Ok(())
        })
        .await?;
        if ordinal < 3 {
            rig.members[ordinal].kill_steward();
            rig.members[ordinal].start_steward()?;
        }
        service.wait_for_all(&rig).await?;
    }
    // No member is still reported as restarting, or this one would give way.
    ensure!(drain(&rig, 4).await? == DrainState::Drained);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_the_quorum_needs_isnt_restarted() -> anyhow::Result<()> {
    for (size, loses_one) in [(1, false), (2, false), (3, true)] {
        let mut rig = Rig::start(setup(size, "3.6")).await?;
        let (service, leader) = (ClientService::start(&rig).await?, rig.leader().await?);
        if loses_one {
            rig.members[(leader + 1) % 3].kill();
        }
        let process = rig.members[leader].etcd_pid();
        ensure!(
            drain(&rig, leader).await? == DrainState::Skipped,
            "{size} members"
        );
        ensure!(service.leads_to(leader) && rig.members[leader].etcd_pid() == process);
    }
    Ok(())
}

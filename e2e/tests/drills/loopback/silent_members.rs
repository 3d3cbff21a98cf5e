//! How soon the custodian reports members whose heartbeats have stopped.

use std::time::Duration;

use api::v1alpha1::Etcd;
use e2e::{
    TestNamespace,
    api_server::{ApiServer, install_crds},
    audit::NAMESPACE,
    controllers::{CONTROLLERS, Controllers},
    simulation::{self, ETCD},
};

/// Twice the duration of the members' Leases.
const LIMIT: Duration = Duration::from_secs(80);

#[tokio::test]
#[ignore = "needs a quiet machine and kube-apiserver"]
async fn a_lost_quorum_is_reported_soon_after_the_leases_expire() -> anyhow::Result<()> {
    let api = ApiServer::start(&CONTROLLERS).await?;
    let client = api.client().await?;
    install_crds(&client).await?;
    TestNamespace::create(&client, NAMESPACE).await?;
    let settings = [
        ("custodian", "controller.unknownThreshold=1s"),
        ("custodian", "controller.notReadyThreshold=5s"),
    ];
    let _controllers = Controllers::start(&api, &settings)?;
    let ns = TestNamespace::create(&client, "silent").await?;
    simulation::create(&ns).await?;
    simulation::start(&ns).await?;
    tokio::select! {
        ready = ns.wait_until_ready(ETCD) => ready.map(drop)?,
        failure = simulation::send_heartbeats(vec![ns.clone()]) => failure?,
    }
    let is_lost = |etcd: &Etcd| {
        etcd.condition("Ready")
            .is_some_and(|ready| ready.reason == "QuorumLost")
    };
    ns.wait_long_until(ETCD, "lose its quorum", LIMIT, is_lost)
        .await
        .map(drop)
}

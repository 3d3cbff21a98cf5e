//! Planned work is unnoticed by clients that keep their connections to the client Service.

use anyhow::Context as _;
use e2e::{
    client::client_address,
    edits::{Edit, TestEtcd},
    quiet::run_quietly,
};
use testkit::clients::Clients;

/// With TLS between the peers, which accept a new pod only when they know its address.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn only_handovers_lose_writes_in_a_rollout_and_in_scaling() -> anyhow::Result<()> {
    run_quietly("clients", |ns| async move {
        let mut etcd = TestEtcd::new(ns.clone()).await?;
        etcd.start(&[Edit::Replicas(3), Edit::PeerTls(true)]).await?;
        let url = format!("http://{}:2379", client_address(&ns, "t1").await?);
        let term = async || anyhow::Ok(ns.etcd_client().await?.status().await?.raft_term());
        for edit in [Edit::Label(1), Edit::Replicas(5), Edit::Replicas(3)] {
            let (clients, before) = (Clients::start(&url, &["-pause=40ms"]).await?, term().await?);
            etcd.change(&[edit]).await?;
            let outcome = clients.stop().await?;
            outcome
                .check(term().await? - before)
                .with_context(|| format!("{edit:?}"))?;
        }
        Ok(())
    })
    .await
}

//! A client that writes a new key again and again. Like a kube-apiserver, it keeps its connection as long as that works.

use std::time::Duration;

use e2e::{
    TestNamespace,
    probe::{client_address, connect},
};
use etcd_client::Client;
use tokio::time::{sleep, timeout};

use crate::{ETCD, history::History};

pub(crate) const PREFIX: &str = "/shaker/";
const PAUSE: Duration = Duration::from_millis(100);
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Writes until the future is dropped.
pub(crate) async fn write(ns: &TestNamespace, history: &History) {
    let mut client = None;
    for number in 0..u64::MAX {
        let put = put(ns, client.take(), format!("{PREFIX}{number}"), history);
        client = timeout(RESPONSE_TIMEOUT, put).await.ok().and_then(Result::ok);
        sleep(if client.is_some() { PAUSE } else { RECONNECT_PAUSE }).await;
    }
}

#[expect(clippy::disallowed_methods, reason = "the member has just applied a write, so its list is current")]
async fn put(
    ns: &TestNamespace,
    client: Option<Client>,
    key: String,
    history: &History,
) -> anyhow::Result<Client> {
    let mut client = match client {
        Some(client) => client,
        None => connect_to(&client_address(ns, ETCD).await?).await?,
    };
    client.put(key.as_str(), "", None).await?;
    history.records().acknowledged.push(key);
    let list = client.member_list().await?;
    let voters = list.members().iter().filter(|member| !member.is_learner());
    history.records().voters = voters.map(|voter| voter.name().to_owned()).collect();
    Ok(client)
}

pub(crate) async fn connect_to(address: &str) -> anyhow::Result<Client> {
    connect(&[format!("http://{address}:2379")], None).await
}

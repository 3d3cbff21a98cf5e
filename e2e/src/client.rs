//! Addresses of Services and pods, and connections to the etcd behind them.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use etcd_client::{Client, ConnectOptions, TlsOptions};
use k8s_openapi::api::core::v1::{Pod, Service};
use tokio::time::sleep;

use crate::{TestNamespace, namespace::WAIT_TIMEOUT};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The address of the client Service, as the host of a URL.
pub async fn client_address(ns: &TestNamespace, etcd: &str) -> anyhow::Result<String> {
    let service = ns.api::<Service>().get(&format!("{etcd}-client")).await?;
    let address = service.spec.and_then(|spec| spec.cluster_ip);
    address.as_deref().map(url_host).context("no address")
}

/// The address of a pod that has one, as the host of a URL.
pub fn pod_address(pod: &Pod) -> Option<String> {
    pod.status.as_ref()?.pod_ip.as_deref().map(url_host)
}

fn url_host(address: &str) -> String {
    if address.contains(':') {
        format!("[{address}]")
    } else {
        address.to_owned()
    }
}

/// Connects to members by their URLs.
pub async fn connect(urls: &[String], tls: Option<TlsOptions>) -> anyhow::Result<Client> {
    let mut options = ConnectOptions::new().with_connect_timeout(CONNECT_TIMEOUT);
    if let Some(tls) = tls {
        options = options.with_tls(tls);
    }
    Ok(Client::connect(urls, Some(options)).await?)
}

/// Connects, and returns as soon as a read succeeds. The nodes send requests to new pods some time after these are ready.
pub async fn connect_when_served(urls: &[String], tls: Option<TlsOptions>) -> anyhow::Result<Client> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let mut client = connect(urls, tls.clone()).await?;
        match client.get("/probe", None).await {
            Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(500)).await,
            answer => return answer.map(|_| client).map_err(Into::into),
        }
    }
}

//! How a writer reaches a cluster.

use std::{
    io::ErrorKind,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use anyhow::Result;
use async_trait::async_trait;
use etcd_client::{Client, ConnectOptions, Member};
use tokio::{net::TcpStream, time::timeout};

use crate::{member, rig::Rig};

const REFUSAL_TIMEOUT: Duration = Duration::from_millis(50);

#[async_trait]
pub trait Target: Send + Sync + 'static {
    /// Is called again after each failure.
    async fn connect(&self, options: ConnectOptions) -> Result<Client>;

    /// Whether a member is down for sure.
    async fn is_down(&self, member: &Member) -> bool;
}

/// The members of a rig. Each connection goes to the next one.
pub(super) struct Loopback {
    urls: Vec<String>,
    connections: AtomicUsize,
}

impl Loopback {
    pub(super) fn new(rig: &Rig) -> Self {
        Self {
            urls: rig.members.iter().map(member::Member::client_url).collect(),
            connections: AtomicUsize::new(0),
        }
    }
}

#[async_trait]
impl Target for Loopback {
    async fn connect(&self, options: ConnectOptions) -> Result<Client> {
        let next = self.connections.fetch_add(1, Ordering::Relaxed) % self.urls.len();
        Ok(Client::connect([self.urls[next].clone()], Some(options)).await?)
    }

    async fn is_down(&self, member: &Member) -> bool {
        match member.client_urls().first().and_then(|url| url.split_once("://")) {
            Some((_, address)) => refuses_connections(address).await,
            None => false,
        }
    }
}

/// Whether a port is closed. The kernel accepts connections for a process that is only slow.
pub async fn refuses_connections(address: &str) -> bool {
    let connected = timeout(REFUSAL_TIMEOUT, TcpStream::connect(address)).await;
    matches!(connected, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

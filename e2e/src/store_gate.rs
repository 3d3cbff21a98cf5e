//! An object store that pods reach through a proxy, so that it can be down, or hang.

use std::net::SocketAddr;

use anyhow::Context as _;
use serde_json::{Value, json};
use testkit::proxy::{LinkMode, Proxy};
use tokio::time::timeout;

use crate::{TestNamespace, namespace::WAIT_TIMEOUT, store::Store};

pub struct Gate {
    /// The spec of the store, with the address of the proxy.
    pub store: Value,
    proxy: Proxy,
}

impl Gate {
    pub async fn open(ns: &TestNamespace, store: Store) -> anyhow::Result<Self> {
        let server = store.server().context("a server")?.address()?;
        let proxy = Proxy::listen(SocketAddr::new(server.ip(), 0), server).await?;
        let mut store = ns.store(store, "behind-gate").await?;
        store["endpointOverride"] = json!(format!("http://{}", SocketAddr::new(server.ip(), proxy.port)));
        Ok(Self { store, proxy })
    }

    pub fn set(&self, mode: LinkMode) {
        self.proxy.set(mode);
    }

    pub async fn wait_until_hanging(&self) -> anyhow::Result<()> {
        Ok(timeout(WAIT_TIMEOUT, self.proxy.stalled()).await?)
    }
}

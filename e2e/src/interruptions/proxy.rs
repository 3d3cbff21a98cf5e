//! A proxy of the API server for one process, with one of two kinds of faults.

use std::{future::pending, io, path::Path, sync::Arc};

use axum::{
    Router,
    extract::{Request, State},
    response::Response,
};
use kube::Client;
use tempfile::NamedTempFile;
use testkit::machine::write_kubeconfig;
use tokio::{net::TcpListener, task::JoinSet};

use super::{crash::Crash, lag::Lag};

#[derive(Clone)]
pub(super) enum Fault {
    Crash(Arc<Crash>),
    Lag(Lag),
}

impl Fault {
    /// Never ends if the fault lets the process live.
    pub(super) async fn fatal_write(&self) -> &str {
        match self {
            Self::Crash(crash) => crash.fatal_write().await,
            Self::Lag(_) => pending().await,
        }
    }
}

/// Listens on loopback until it is dropped.
pub struct ApiProxy {
    kubeconfig: NamedTempFile,
    _server: JoinSet<io::Result<()>>,
}

impl ApiProxy {
    /// Each `process` gets other delays, as if it had its own replica of the API server.
    pub async fn lagging(client: &Client, process: &str, lag: &Lag) -> anyhow::Result<Self> {
        Self::start(client, process, Fault::Lag(lag.clone())).await
    }

    pub(super) async fn start(client: &Client, process: &str, fault: Fault) -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let kubeconfig = NamedTempFile::new()?;
        write_kubeconfig(&format!("http://{}", listener.local_addr()?), kubeconfig.path())?;
        let link = Link {
            client: client.clone(),
            process: process.to_owned(),
            fault,
        };
        let router = Router::new().fallback(forward).with_state(Arc::new(link));
        let mut server = JoinSet::new();
        server.spawn(async move { axum::serve(listener, router).await });
        Ok(Self {
            kubeconfig,
            _server: server,
        })
    }

    pub fn kubeconfig(&self) -> &Path {
        self.kubeconfig.path()
    }
}

struct Link {
    client: Client,
    process: String,
    fault: Fault,
}

async fn forward(State(link): State<Arc<Link>>, request: Request) -> Response {
    match &link.fault {
        Fault::Crash(crash) => crash.forward(&link.client, request).await,
        Fault::Lag(lag) => lag.forward(&link.client, &link.process, request).await,
    }
}

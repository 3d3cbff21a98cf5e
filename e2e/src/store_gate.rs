//! A proxy between pods and an object store, which can be down, or hang.

use std::{io, net::SocketAddr};

use anyhow::Context as _;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
};

use crate::{TestNamespace, store::Store};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    Open,
    /// Connections are closed.
    Down,
    /// So many more bytes reach the store, and then requests hang.
    HangsAfter(usize),
}

pub struct Gate {
    /// The spec of the store, with the address of the proxy.
    pub store: Value,
    state: watch::Sender<State>,
    _task: JoinSet<()>,
}

impl Gate {
    pub async fn open(ns: &TestNamespace, store: Store) -> anyhow::Result<Self> {
        let server = store.server().context("a server")?.address()?;
        let listener = TcpListener::bind((server.ip(), 0)).await?;
        let mut store = ns.store(store, "behind-gate").await?;
        store["endpointOverride"] = json!(format!("http://{}", listener.local_addr()?));
        let (state, mut task) = (watch::Sender::new(State::Open), JoinSet::new());
        let shared = state.clone();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(forward(client, server, shared.clone()));
            }
        });
        Ok(Self {
            store,
            state,
            _task: task,
        })
    }

    pub fn set(&self, state: State) {
        self.state.send_replace(state);
    }

    pub async fn wait_until_hanging(&self) -> anyhow::Result<()> {
        let mut state = self.state.subscribe();
        let hangs = state.wait_for(|state| *state == State::HangsAfter(0));
        tokio::time::timeout(crate::namespace::WAIT_TIMEOUT, hangs).await??;
        Ok(())
    }
}

async fn forward(client: TcpStream, server: SocketAddr, state: watch::Sender<State>) -> io::Result<()> {
    let (mut from_client, mut to_client) = client.into_split();
    let (mut from_server, mut to_server) = TcpStream::connect(server).await?.into_split();
    let requests = async {
        let (mut buffer, mut changes) = (vec![0; 8 << 10], state.subscribe());
        loop {
            let count = from_client.read(&mut buffer).await?;
            let passes = changes
                .wait_for(|state| *state != State::HangsAfter(0))
                .await
                .is_ok_and(|state| *state != State::Down);
            if count == 0 || !passes {
                return Ok(());
            }
            state.send_modify(|state| {
                if let State::HangsAfter(left) = state {
                    *left = left.saturating_sub(count);
                }
            });
            to_server.write_all(&buffer[..count]).await?;
        }
    };
    tokio::select! {
        ended = requests => ended,
        ended = tokio::io::copy(&mut from_server, &mut to_client) => ended.map(drop),
    }
}

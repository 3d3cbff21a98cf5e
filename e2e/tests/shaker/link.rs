//! A TCP proxy in front of a member, the store or the API server, which delays or stalls data, or closes
//! connections.

use std::{net::Ipv4Addr, time::Duration};

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinHandle,
    time::sleep,
};

/// How a link treats its connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkMode {
    Open,
    /// Every chunk of data is delayed.
    Slow(Duration),
    /// No data reaches the server, while its own data gets out.
    StallInbound,
    /// No data gets back from the server.
    StallOutbound,
    /// All connections are closed, and new ones too.
    Cut,
}

/// A proxy to a port of this machine, until it is dropped.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) port: u16,
    mode: watch::Sender<LinkMode>,
    task: JoinHandle<()>,
}

impl Link {
    pub(crate) async fn open(target: u16) -> anyhow::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let port = listener.local_addr()?.port();
        let (mode, modes) = watch::channel(LinkMode::Open);
        let task = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let modes = modes.clone();
                tokio::spawn(async move { serve(client, target, modes).await });
            }
        });
        Ok(Self { port, mode, task })
    }

    pub(crate) fn set(&self, mode: LinkMode) {
        self.mode.send_replace(mode);
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
        self.mode.send_replace(LinkMode::Cut);
    }
}

async fn serve(client: TcpStream, target: u16, mut modes: watch::Receiver<LinkMode>) {
    if *modes.borrow() == LinkMode::Cut {
        return;
    }
    let Ok(server) = TcpStream::connect((Ipv4Addr::LOCALHOST, target)).await else {
        return;
    };
    let ((from_client, to_client), (from_server, to_server)) = (client.into_split(), server.into_split());
    let (inbound, outbound) = (modes.clone(), modes.clone());
    tokio::select! {
        () = forward(from_client, to_server, inbound, LinkMode::StallInbound) => {}
        () = forward(from_server, to_client, outbound, LinkMode::StallOutbound) => {}
        _ = modes.wait_for(|mode| *mode == LinkMode::Cut) => {}
    }
}

/// Forwards data in one direction, which the mode `stalled` stops.
async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut modes: watch::Receiver<LinkMode>,
    stalled: LinkMode,
) {
    let mut buffer = vec![0; 16 << 10];
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        if modes.wait_for(|mode| *mode != stalled).await.is_err() {
            return;
        }
        let mode = *modes.borrow();
        if let LinkMode::Slow(delay) = mode {
            sleep(delay).await;
        }
        if to.write_all(&buffer[..count]).await.is_err() {
            return;
        }
    }
}

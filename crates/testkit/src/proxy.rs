//! A TCP proxy that slows, stalls and cuts connections, and an object store that refuses every request.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::{Mutex, watch},
    task::JoinHandle,
    time::sleep,
};

use crate::{machine::free_port, member::Member};

const CHUNK: usize = 16 << 10;

/// How a proxy treats its connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkMode {
    Open,
    /// Every chunk of data is delayed.
    Slow(Duration),
    /// No data reaches the server, while its own data gets out.
    StallInbound,
    /// Turns into `StallInbound` when this number of bytes has reached the server.
    StallInboundAfter(usize),
    /// No data gets back from the server.
    StallOutbound,
    /// All connections are closed, and new ones too.
    Cut,
}

/// Forwards connections to a server, until it is dropped.
#[derive(Debug)]
pub struct Proxy {
    pub port: u16,
    limits: Arc<Limits>,
    task: JoinHandle<()>,
}

/// Limits for each connection. At first there are none.
#[derive(Debug)]
struct Limits {
    /// Bytes a second from the client to the server.
    rate: AtomicU64,
    /// Bytes a second from the server to the client.
    rate_back: AtomicU64,
    /// Bytes from the server to the client after which the connection is closed.
    cut_after: AtomicU64,
    /// Milliseconds until the server's first byte is passed on.
    delay: AtomicU64,
    shared: SharedLimit,
    mode: watch::Sender<LinkMode>,
}

impl Limits {
    async fn wait_for(&self, is_wanted: impl FnMut(&LinkMode) -> bool) -> LinkMode {
        let mut modes = self.mode.subscribe();
        *modes.wait_for(is_wanted).await.unwrap()
    }

    /// Holds a chunk back while the link is slow, or has the mode in which the chunk's direction is `stalled`.
    async fn hold_back(&self, stalled: LinkMode) {
        let mode = self
            .wait_for(|mode| ![stalled, LinkMode::Cut].contains(mode))
            .await;
        if let LinkMode::Slow(delay) = mode {
            sleep(delay).await;
        }
    }

    fn count_inbound(&self, count: usize) {
        self.mode.send_if_modified(|mode| {
            *mode = match *mode {
                LinkMode::StallInboundAfter(left) if left > count => {
                    LinkMode::StallInboundAfter(left - count)
                }
                LinkMode::StallInboundAfter(_) => LinkMode::StallInbound,
                _ => return false,
            };
            true
        });
    }
}

/// A limit for all connections together, in bytes a second from the clients to the server.
#[derive(Debug)]
struct SharedLimit {
    rate: AtomicU64,
    lock: Mutex<()>,
}

impl SharedLimit {
    /// Delays this connection and all others for the time that `count` bytes take.
    async fn throttle(&self, count: usize) {
        if self.rate.load(Ordering::Relaxed) < u64::MAX {
            let _guard = self.lock.lock().await;
            pace(count, &self.rate).await;
        }
    }
}

impl Proxy {
    /// Listens on a port, or on any free one if it is 0, and forwards to another port of this machine.
    pub async fn start(port: u16, target: u16) -> anyhow::Result<Self> {
        Self::start_for(port, (Ipv4Addr::LOCALHOST, target).into()).await
    }

    /// Like [`Proxy::start`], to a server anywhere.
    pub async fn start_for(port: u16, target: SocketAddr) -> anyhow::Result<Self> {
        Self::listen((Ipv4Addr::LOCALHOST, port).into(), target).await
    }

    /// Like [`Proxy::start_for`], for clients that can't reach this machine's loopback.
    pub async fn listen(address: SocketAddr, target: SocketAddr) -> anyhow::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        let port = listener.local_addr()?.port();
        let limits = Arc::new(Limits {
            rate: AtomicU64::new(u64::MAX),
            rate_back: AtomicU64::new(u64::MAX),
            cut_after: AtomicU64::new(u64::MAX),
            delay: AtomicU64::new(0),
            mode: watch::Sender::new(LinkMode::Open),
            shared: SharedLimit {
                rate: AtomicU64::new(u64::MAX),
                lock: Mutex::default(),
            },
        });
        let task = tokio::spawn({
            let limits = Arc::clone(&limits);
            async move {
                while let Ok((client, _)) = listener.accept().await {
                    tokio::spawn(forward(client, target, Arc::clone(&limits)));
                }
            }
        });
        Ok(Self { port, limits, task })
    }

    /// Has the stewards, once they are configured again, reach a member's etcd with a first answer that takes 1.5 s. A
    /// busy etcd takes as long to check the password of a new connection.
    pub async fn answering_late_for(member: &mut Member) -> anyhow::Result<Self> {
        let port = free_port()?;
        let proxy = Self::start(port, member.set_client_proxy(port)).await?;
        proxy.limits.delay.store(1500, Ordering::Relaxed);
        Ok(proxy)
    }

    pub fn set(&self, mode: LinkMode) {
        self.limits.mode.send_replace(mode);
    }

    /// Waits until [`LinkMode::StallInboundAfter`] has let all its bytes pass.
    pub async fn stalled(&self) {
        self.limits.wait_for(|mode| *mode == LinkMode::StallInbound).await;
    }

    /// Limits each connection to so many bytes a second from the client to the server.
    pub fn limit_upload(&self, rate: u64) {
        self.limits.rate.store(rate, Ordering::Relaxed);
    }

    /// Limits all connections together to so many bytes a second from the clients to the server.
    pub fn limit_total_upload(&self, rate: u64) {
        self.limits.shared.rate.store(rate, Ordering::Relaxed);
    }

    /// Limits each connection to so many bytes a second from the server to the client.
    pub fn limit_download(&self, rate: u64) {
        self.limits.rate_back.store(rate, Ordering::Relaxed);
    }

    /// Closes each connection after so many bytes from the server.
    pub fn cut_after(&self, bytes: u64) {
        self.limits.cut_after.store(bytes, Ordering::Relaxed);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
        self.set(LinkMode::Cut);
    }
}

async fn forward(client: TcpStream, target: SocketAddr, limits: Arc<Limits>) {
    let Ok(server) = TcpStream::connect(target).await else {
        return;
    };
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    // Both connections close when one direction ends.
    tokio::select! {
        () = upload(from_client, to_server, &limits) => {}
        () = download(from_server, to_client, &limits) => {}
        _ = limits.wait_for(|mode| *mode == LinkMode::Cut) => {}
    }
}

async fn upload(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, limits: &Limits) {
    let mut buffer = vec![0; CHUNK];
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        limits.hold_back(LinkMode::StallInbound).await;
        limits.count_inbound(count);
        limits.shared.throttle(count).await;
        if to.write_all(&buffer[..count]).await.is_err() {
            return;
        }
        pace(count, &limits.rate).await;
    }
}

/// Sleeps for the time that `count` bytes take at a rate.
async fn pace(count: usize, rate: &AtomicU64) {
    let pause = count as u64 * 1_000_000 / rate.load(Ordering::Relaxed).max(1);
    if pause > 0 {
        sleep(Duration::from_micros(pause)).await;
    }
}

async fn download(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, limits: &Limits) {
    let (mut buffer, mut passed, mut last_limit) = (vec![0; 64 << 10], 0, 0);
    sleep(Duration::from_millis(limits.delay.load(Ordering::Relaxed))).await;
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        limits.hold_back(LinkMode::StallOutbound).await;
        let limit = limits.cut_after.load(Ordering::Relaxed);
        if limit != last_limit {
            (passed, last_limit) = (0, limit);
        }
        passed += count as u64;
        if passed > limit || to.write_all(&buffer[..count]).await.is_err() {
            return;
        }
        pace(count, &limits.rate_back).await;
    }
}

/// Starts an object store that answers every request as S3 does with a wrong access key. Returns its URL.
pub async fn refusing_store() -> anyhow::Result<String> {
    const BODY: &str =
        "<?xml version=\"1.0\"?><Error><Code>AccessDenied</Code><Message>Access Denied</Message></Error>";
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut request = vec![0; 64 << 10];
                let _ = client.read(&mut request).await;
                let answer = format!(
                    "HTTP/1.1 403 Forbidden\r\ncontent-type: application/xml\r\ncontent-length: {}\r\nconnection: \
                     close\r\n\r\n{BODY}",
                    BODY.len()
                );
                let _ = client.write_all(answer.as_bytes()).await;
            });
        }
    });
    Ok(url)
}

//! Writes to a cluster while something happens to it.

use std::{
    io::ErrorKind,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use etcd_client::{Client, ConnectOptions, Member, PutOptions, TlsOptions};
use futures::future::join_all;
use k8s_openapi::api::core::v1::{Pod, Service};
use tokio::{
    net::TcpStream,
    task::JoinHandle,
    time::{sleep, timeout},
};

use crate::{TestNamespace, namespace::WAIT_TIMEOUT};

/// 20 writes a second.
const PAUSE: Duration = Duration::from_millis(50);
/// How long the first attempts at a write wait for an answer. Later ones wait longer: a slow member isn't down.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(300);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause between attempts at a write grows by this with each refusal.
const BACKOFF: Duration = Duration::from_millis(10);

/// How often one write may be refused: enough for repeated elections. Attempts that time out don't count, so members that
/// wait for a processor don't use this up.
const MAX_REFUSALS: u32 = 35;

/// A write that takes so long hangs.
const SERVES_TIMEOUT: Duration = Duration::from_mins(1);

/// Writes until it is stopped, and records outages and lost writes.
#[derive(Debug)]
pub struct WriteProbe {
    stop: Arc<AtomicBool>,
    task: JoinHandle<Writes>,
}

#[derive(Debug, Default)]
struct Writes {
    acknowledged: u32,
    longest_gap: Duration,
    most_refusals: u32,
    /// The first lost write, hanging write, or majority that was down.
    violation: Option<String>,
}

impl WriteProbe {
    /// Starts to write to an Etcd through its client Service.
    pub async fn start(ns: &TestNamespace, etcd: &str) -> anyhow::Result<Self> {
        let url = format!("http://{}:2379", client_address(ns, etcd).await?);
        Self::with(Some(ns.clone()), move || {
            let url = url.clone();
            async move { connect_writer(&[url], None).await }
        })
        .await
    }

    /// Starts to write to an Etcd that serves clients with TLS. As the stewards do, it reads the certificates again for each
    /// connection.
    pub async fn start_with_tls(ns: &TestNamespace, etcd: &str) -> anyhow::Result<Self> {
        let url = format!("https://{}:2379", client_address(ns, etcd).await?);
        let (ns, etcd) = (ns.clone(), etcd.to_owned());
        Self::with(Some(ns.clone()), move || {
            let (ns, etcd, url) = (ns.clone(), etcd.clone(), url.clone());
            async move { connect_writer(&[url], Some(ns.client_tls(&etcd).await?)).await }
        })
        .await
    }

    /// Starts to write to a URL, with fixed certificates if any.
    pub async fn start_at(ns: &TestNamespace, url: String, tls: Option<TlsOptions>) -> anyhow::Result<Self> {
        Self::with(Some(ns.clone()), move || {
            let (url, tls) = (url.clone(), tls.clone());
            async move { connect_writer(&[url], tls).await }
        })
        .await
    }

    /// Starts to write to a URL with the password of the user `root`.
    pub async fn start_as_root(ns: &TestNamespace, url: String, password: &str) -> anyhow::Result<Self> {
        let options = ConnectOptions::new()
            .with_require_leader(true)
            .with_user("root", password);
        Self::with(Some(ns.clone()), move || {
            let (url, options) = (url.clone(), options.clone());
            async move { connect_with(&[url], None, options).await }
        })
        .await
    }

    /// Starts to write to members on loopback. After a failure it turns to the next of these members.
    pub async fn start_with_members(urls: Vec<String>) -> anyhow::Result<Self> {
        let failures = AtomicUsize::new(0);
        Self::with(None, move || {
            let url = urls[failures.fetch_add(1, Ordering::Relaxed) % urls.len()].clone();
            async move { connect_writer(&[url], None).await }
        })
        .await
    }

    /// Starts to write with a client that `connect` makes, and makes again after each failure. Returns after the first
    /// write.
    async fn with<F, Fut>(ns: Option<TestNamespace>, connect: F) -> anyhow::Result<Self>
    where
        F: Fn() -> Fut + Send + Sync + 'static,
        Fut: Future<Output = anyhow::Result<Client>> + Send + 'static,
    {
        let mut writer = Writer::new(ns, connect);
        writer.write_once().await.context("the first write")?;
        writer.writes = Writes {
            acknowledged: 1,
            ..Writes::default()
        };
        let stop = Arc::new(AtomicBool::new(false));
        let task = tokio::spawn(writer.write_until(Arc::clone(&stop)));
        Ok(Self { stop, task })
    }

    /// Returns how many writes the cluster has acknowledged. They count up from 0 in the key `/probe`.
    pub async fn finish(self) -> anyhow::Result<u32> {
        self.stop.store(true, Ordering::Relaxed);
        Ok(self.task.await?.acknowledged)
    }

    /// Fails if an acknowledged write was lost, most voters were down together, or a write hung or was refused too often.
    pub async fn stop(self) -> anyhow::Result<()> {
        self.stop_and_measure().await.map(drop)
    }

    /// Checks what [`Self::stop`] checks, and returns the longest time without a write, which only drills may assert.
    pub async fn stop_and_measure(self) -> anyhow::Result<Duration> {
        self.stop.store(true, Ordering::Relaxed);
        let writes = self.task.await?;
        eprintln!(
            "{} writes, none for {:.2?} at most, {} refusals in a row",
            writes.acknowledged, writes.longest_gap, writes.most_refusals
        );
        ensure!(
            writes.violation.is_none() && writes.most_refusals <= MAX_REFUSALS,
            "{writes:?}"
        );
        Ok(writes.longest_gap)
    }
}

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

struct Writer<F> {
    /// The namespace of the members' pods, unless they run on loopback.
    ns: Option<TestNamespace>,
    connect: F,
    client: Option<Client>,
    /// The voters at the last acknowledged write.
    voters: Vec<Member>,
    /// The version of the key after the last acknowledged write.
    version: i64,
    last: Instant,
    writes: Writes,
}

impl<F, Fut> Writer<F>
where
    F: Fn() -> Fut,
    Fut: Future<Output = anyhow::Result<Client>>,
{
    fn new(ns: Option<TestNamespace>, connect: F) -> Self {
        Self {
            ns,
            connect,
            client: None,
            voters: Vec::new(),
            version: 0,
            last: Instant::now(),
            writes: Writes::default(),
        }
    }

    /// The last write comes after `stop`: the cluster serves after whatever happened to it.
    async fn write_until(mut self, stop: Arc<AtomicBool>) -> Writes {
        loop {
            let is_last = stop.load(Ordering::Relaxed);
            if let Err(error) = self.write_once().await {
                self.record(error.to_string());
            }
            if is_last {
                return self.writes;
            }
        }
    }

    fn record(&mut self, violation: String) {
        self.writes.violation.get_or_insert(violation);
    }

    async fn write_once(&mut self) -> anyhow::Result<()> {
        timeout(SERVES_TIMEOUT, self.put_until_acknowledged())
            .await
            .context("no write is acknowledged")?;
        self.writes.acknowledged += 1;
        self.writes.longest_gap = self.writes.longest_gap.max(self.last.elapsed());
        self.last = Instant::now();
        let _ = tokio::join!(timeout(RESPONSE_TIMEOUT, self.list_voters()), sleep(PAUSE));
        Ok(())
    }

    async fn put_until_acknowledged(&mut self) {
        let (mut refusals, mut timeouts) = (0_u32, 0_u32);
        loop {
            match timeout(RESPONSE_TIMEOUT * timeouts.clamp(1, 10), self.put()).await {
                Ok(Ok(())) => return,
                Ok(Err(_)) => refusals += 1,
                Err(_) => timeouts += 1,
            }
            self.writes.most_refusals = self.writes.most_refusals.max(refusals);
            // The next connection may lead to another member.
            self.client = None;
            if (refusals + timeouts).is_multiple_of(3) {
                self.check_voters().await;
            }
            sleep(BACKOFF * refusals).await;
        }
    }

    async fn put(&mut self) -> anyhow::Result<()> {
        if self.client.is_none() {
            self.client = Some((self.connect)().await?);
        }
        let client = self.client.as_mut().context("no connection")?;
        let (number, options) = (self.writes.acknowledged, PutOptions::new().with_prev_key());
        let answer = client.put("/probe", number.to_string(), Some(options)).await?;
        let found = answer.prev_key().map_or(0, etcd_client::KeyValue::version);
        if found < self.version {
            self.record(format!(
                "{} writes before number {number} are lost",
                self.version - found
            ));
        }
        self.version = found + 1;
        Ok(())
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the member has just applied a write, so its list is current"
    )]
    async fn list_voters(&mut self) -> anyhow::Result<()> {
        let list = self
            .client
            .as_mut()
            .context("no connection")?
            .member_list()
            .await?;
        self.voters = list.members().to_vec();
        self.voters.retain(|member| !member.is_learner());
        Ok(())
    }

    /// Records if most voters are down. One alone doesn't count: it may have been removed since the last write.
    async fn check_voters(&mut self) {
        let ns = self.ns.as_ref();
        let states = join_all(self.voters.iter().map(|voter| is_down(ns, voter))).await;
        let voters = self.voters.iter().zip(states);
        let down: Vec<_> = voters
            .filter_map(|(voter, is_down)| is_down.then_some(voter.name()))
            .collect();
        if down.len() > (self.voters.len() / 2).max(1) {
            self.record(format!("{down:?} were down together"));
        }
    }
}

/// Whether a member has no pod, or its port is closed. The kernel accepts connections for a member that is only slow.
async fn is_down(ns: Option<&TestNamespace>, member: &Member) -> bool {
    let address = if let Some(ns) = ns {
        let Ok(pod) = ns.api::<Pod>().get_opt(member.name()).await else {
            return false;
        };
        let Some(ip) = pod.as_ref().and_then(pod_address) else {
            return true;
        };
        format!("{ip}:2379")
    } else {
        let url = member.client_urls().first();
        let Some((_, address)) = url.and_then(|url| url.split_once("://")) else {
            return false;
        };
        address.to_owned()
    };
    let connected = timeout(PAUSE, TcpStream::connect(address)).await;
    matches!(connected, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

/// Connects so that a member without a leader refuses requests, instead of letting them wait.
async fn connect_writer(urls: &[String], tls: Option<TlsOptions>) -> anyhow::Result<Client> {
    connect_with(urls, tls, ConnectOptions::new().with_require_leader(true)).await
}

/// Connects to members by their URLs.
pub async fn connect(urls: &[String], tls: Option<TlsOptions>) -> anyhow::Result<Client> {
    connect_with(urls, tls, ConnectOptions::new()).await
}

async fn connect_with(
    urls: &[String],
    tls: Option<TlsOptions>,
    options: ConnectOptions,
) -> anyhow::Result<Client> {
    let mut options = options.with_connect_timeout(CONNECT_TIMEOUT);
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

//! Writes to a cluster while something happens to it.

use std::{
    env, fs,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread::available_parallelism,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use etcd_client::{Client, ConnectOptions, TlsOptions};
use k8s_openapi::api::core::v1::Service;
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};

use crate::{TestNamespace, namespace::WAIT_TIMEOUT};

/// 20 writes a second.
const PAUSE: Duration = Duration::from_millis(50);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(300);
/// The same on a machine with more work than processors, where writes that succeed take longer.
const RESPONSE_TIMEOUT_UNDER_LOAD: Duration = Duration::from_secs(1);

/// The longest time without a write: an election, and a client that turns to another member.
const MAX_GAP: Duration = Duration::from_secs(1);

/// The same on a machine with more work than processors, where elections are repeated. Real outages last longer.
const MAX_GAP_UNDER_LOAD: Duration = Duration::from_secs(5);

/// How long the first write and the last one may take. What comes between them is measured.
const SERVES_TIMEOUT: Duration = Duration::from_mins(1);

/// Writes until it is stopped, and measures the longest time between two writes.
#[derive(Debug)]
pub struct WriteProbe {
    stop: Arc<AtomicBool>,
    task: JoinHandle<Writes>,
}

#[derive(Debug, Default)]
struct Writes {
    acknowledged: u32,
    longest_gap: Duration,
    /// The longest gap that was too long for the load of the machine at that time.
    outage: Option<Duration>,
}

impl WriteProbe {
    /// Starts to write to an Etcd through its client Service.
    pub async fn start(ns: &TestNamespace, etcd: &str) -> anyhow::Result<Self> {
        let url = format!("http://{}:2379", client_address(ns, etcd).await?);
        Self::with(move || {
            let url = url.clone();
            async move { connect(&[url], None).await }
        })
        .await
    }

    /// The same for one that serves clients with TLS. As the stewards do, it reads the certificates again for each
    /// connection.
    pub async fn start_with_tls(ns: &TestNamespace, etcd: &str) -> anyhow::Result<Self> {
        let url = format!("https://{}:2379", client_address(ns, etcd).await?);
        let (ns, etcd) = (ns.clone(), etcd.to_owned());
        Self::with(move || {
            let (ns, etcd, url) = (ns.clone(), etcd.clone(), url.clone());
            async move { connect(&[url], Some(ns.client_tls(&etcd).await?)).await }
        })
        .await
    }

    /// The same without Kubernetes. After a failure it turns to the next of these members.
    pub async fn start_with_members(urls: Vec<String>) -> anyhow::Result<Self> {
        let failures = AtomicUsize::new(0);
        Self::with(move || {
            let url = urls[failures.fetch_add(1, Ordering::Relaxed) % urls.len()].clone();
            async move { connect(&[url], None).await }
        })
        .await
    }

    /// Starts to write with a client that `connect` makes, and makes again after each failure. Returns after the first
    /// write.
    async fn with<F, Fut>(connect: F) -> anyhow::Result<Self>
    where
        F: Fn() -> Fut + Send + Sync + 'static,
        Fut: Future<Output = anyhow::Result<Client>> + Send + 'static,
    {
        let mut writer = Writer::new(connect);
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

    /// Prints the longest time without a write, which must not be longer than an election takes.
    pub async fn stop(self) -> anyhow::Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        let writes = self.task.await?;
        eprintln!(
            "{} writes, none for {:.2?} at most",
            writes.acknowledged, writes.longest_gap
        );
        ensure!(writes.outage.is_none(), "no write for {:?}", writes.outage);
        Ok(())
    }
}

/// The longest time without a write that is accepted: `quiet`, or more on a machine with more work than processors.
pub fn max_gap(quiet: Duration) -> Duration {
    if is_overloaded() {
        quiet.max(MAX_GAP_UNDER_LOAD)
    } else {
        quiet
    }
}

/// Whether more processes wanted to run in the last minute than could, or want to now. Never with
/// `DRUID_E2E_STRICT`, with which the limits of a quiet machine apply whatever the load is.
pub fn is_overloaded() -> bool {
    if env::var_os("DRUID_E2E_STRICT").is_some() {
        return false;
    }
    // "0.20 0.18 0.12 1/80 11206": the averages of 1, 5 and 15 minutes, and those that run of all.
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let mut fields = load.split([' ', '/']).map(|field| field.parse::<f64>().ok());
    let (average, running) = (fields.next().flatten(), fields.nth(2).flatten());
    let processors = available_parallelism().map_or(1, |count| u32::try_from(count.get()).unwrap_or(1));
    let processors = f64::from(processors);
    average.is_none_or(|average| average > processors) || running.is_some_and(|now| now > 2.0 * processors)
}

fn response_timeout() -> Duration {
    if is_overloaded() {
        RESPONSE_TIMEOUT_UNDER_LOAD
    } else {
        RESPONSE_TIMEOUT
    }
}

/// The address of the client Service.
pub async fn client_address(ns: &TestNamespace, etcd: &str) -> anyhow::Result<String> {
    let service = ns.api::<Service>().get(&format!("{etcd}-client")).await?;
    let address = service.spec.and_then(|spec| spec.cluster_ip);
    address.context("no address")
}

struct Writer<F> {
    connect: F,
    client: Option<Client>,
    last: Instant,
    /// Since the last write.
    was_overloaded: bool,
    writes: Writes,
}

impl<F, Fut> Writer<F>
where
    F: Fn() -> Fut,
    Fut: Future<Output = anyhow::Result<Client>>,
{
    fn new(connect: F) -> Self {
        Self {
            connect,
            client: None,
            last: Instant::now(),
            was_overloaded: false,
            writes: Writes::default(),
        }
    }

    /// The last write comes after `stop`: the cluster serves after whatever happened to it.
    async fn write_until(mut self, stop: Arc<AtomicBool>) -> Writes {
        while !stop.load(Ordering::Relaxed) {
            self.try_write().await;
        }
        if self.write_once().await.is_err() {
            self.end_gap();
        }
        self.writes
    }

    fn end_gap(&mut self) {
        let gap = self.last.elapsed();
        let limit = if std::mem::take(&mut self.was_overloaded) {
            MAX_GAP_UNDER_LOAD
        } else {
            MAX_GAP
        };
        self.writes.longest_gap = self.writes.longest_gap.max(gap);
        self.writes.outage = self.writes.outage.max((gap > limit).then_some(gap));
        self.last = Instant::now();
    }

    async fn write_once(&mut self) -> anyhow::Result<()> {
        let written = timeout(SERVES_TIMEOUT, async { while !self.try_write().await {} });
        written.await.context("no write is acknowledged")
    }

    async fn try_write(&mut self) -> bool {
        if self.client.is_none() {
            self.client = (self.connect)().await.ok();
        }
        let put = async {
            let client = self.client.as_mut().context("no connection")?;
            anyhow::Ok(
                client
                    .put("/probe", self.writes.acknowledged.to_string(), None)
                    .await?,
            )
        };
        self.was_overloaded |= is_overloaded();
        let acknowledged = matches!(timeout(response_timeout(), put).await, Ok(Ok(_)));
        if acknowledged {
            self.end_gap();
            self.writes.acknowledged += 1;
            sleep(PAUSE).await;
        } else {
            // The next connection may lead to another member.
            self.client = None;
            sleep(PAUSE / 5).await;
        }
        acknowledged
    }
}

/// Connects to members by their URLs.
pub async fn connect(urls: &[String], tls: Option<TlsOptions>) -> anyhow::Result<Client> {
    let mut options = ConnectOptions::new().with_connect_timeout(response_timeout());
    if let Some(tls) = tls {
        options = options.with_tls(tls);
    }
    Ok(Client::connect(urls, Some(options)).await?)
}

/// The same as soon as a read succeeds. The nodes send requests to new pods some time after these are ready.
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

//! The controllers as processes of the test. Each is killed at one of its first writes, and starts again. So there is a start
//! between any two steps of a controller.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Write as _,
    path::{Path, PathBuf},
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use anyhow::{Context as _, bail};
use axum::{
    Router,
    body::to_bytes,
    extract::{Request, State},
    http::{Method, StatusCode, header::HOST},
    response::{IntoResponse as _, Response},
};
use futures::future::pending;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, Client, client::Body};
use tempfile::TempDir;
use testkit::machine::{built_binary, free_port, write_kubeconfig};
use tokio::{
    net::TcpListener,
    process::{Child, Command},
    sync::{Mutex, Notify},
    task::JoinSet,
};

use crate::{
    audit::NAMESPACE,
    controllers::{CONTROLLERS, scale_installed},
    store::state_dir,
};

/// The controllers, instead of those that are installed.
pub(crate) struct Controllers {
    client: Client,
    folder: TempDir,
    kills: BTreeMap<&'static str, Arc<AtomicUsize>>,
    tasks: JoinSet<anyhow::Result<()>>,
}

impl Controllers {
    pub(crate) async fn start(client: &Client) -> anyhow::Result<Self> {
        let mut controllers = Self {
            client: client.clone(),
            folder: tempfile::Builder::new().prefix("druid-controllers-").tempdir()?,
            kills: BTreeMap::new(),
            tasks: JoinSet::new(),
        };
        let resolver = fs::read_to_string(state_dir().join("node1/resolv.conf"))?;
        let resolver = format!("{resolver}search cluster.local\noptions ndots:5\n");
        fs::write(controllers.folder.path().join("resolv.conf"), resolver)?;
        scale_installed(client, &CONTROLLERS, 0).await?;
        let config_maps = Api::<ConfigMap>::namespaced(client.clone(), NAMESPACE);
        for name in CONTROLLERS {
            let config = config_maps.get(name).await?.data.unwrap_or_default();
            let config = config.get("config.yaml").context("no configuration")?;
            let folder = controllers.folder.path().join(name);
            fs::create_dir(&folder)?;
            fs::write(folder.join("config.yaml"), config)?;
            let kills = Arc::new(AtomicUsize::new(0));
            controllers.kills.insert(name, Arc::clone(&kills));
            let client = client.clone();
            controllers.tasks.spawn(async move {
                loop {
                    let end = End::of_life(kills.load(Ordering::Relaxed));
                    live(name, &folder, &client, end).await?;
                    kills.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        Ok(controllers)
    }

    /// How often each controller was killed.
    pub(crate) fn kills(&self) -> BTreeMap<&'static str, usize> {
        let kills = self.kills.iter();
        kills
            .map(|(name, kills)| (*name, kills.load(Ordering::Relaxed)))
            .collect()
    }

    /// Fails when a controller has ended by itself.
    pub(crate) async fn ended(&mut self) -> anyhow::Error {
        match self.tasks.join_next().await {
            Some(Ok(Err(error))) => error.context(format!("logs: {}", self.folder.path().display())),
            other => anyhow::anyhow!("a controller isn't watched any more: {other:?}"),
        }
    }

    /// Keeps the logs, and returns their folder.
    pub(crate) fn keep_logs(&mut self) -> PathBuf {
        self.folder.disable_cleanup(true);
        self.folder.path().to_owned()
    }

    /// Lets those that are installed take over.
    pub(crate) async fn stop(mut self) -> anyhow::Result<()> {
        self.tasks.shutdown().await;
        scale_installed(&self.client, &CONTROLLERS, 1).await
    }
}

/// When a process is killed.
#[derive(Debug, Clone, Copy)]
struct End {
    /// The number of this write.
    write: usize,
    /// Before the API server gets it, or after it was carried out.
    before: bool,
}

impl End {
    /// Some steps have several writes, such as a note on a member before its pod is deleted, and begin anew after a kill.
    fn of_life(number: usize) -> Self {
        Self {
            write: number / 2 % 3 + 1,
            before: number.is_multiple_of(2),
        }
    }
}

/// From the start of a process until it is killed.
struct Life {
    client: Client,
    end: End,
    writes: Mutex<usize>,
    log: File,
    ended: Notify,
}

/// Runs a controller until it is killed.
async fn live(name: &str, folder: &Path, client: &Client, end: End) -> anyhow::Result<()> {
    let log = File::options()
        .create(true)
        .append(true)
        .open(folder.join("log"))?;
    let life = Arc::new(Life {
        client: client.clone(),
        end,
        writes: Mutex::new(0),
        log: log.try_clone()?,
        ended: Notify::new(),
    });
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    let proxy = Router::new().fallback(forward).with_state(Arc::clone(&life));
    let mut server = JoinSet::new();
    server.spawn(async move { axum::serve(listener, proxy).await });
    let mut process = start(name, folder, log, &url)?;
    tokio::select! {
        () = life.ended.notified() => Ok(process.kill().await?),
        status = process.wait() => bail!("{name} has ended: {}", status?),
    }
}

fn start(name: &str, folder: &Path, log: File, api_server: &str) -> anyhow::Result<Child> {
    let kubeconfig = folder.join("kubeconfig");
    write_kubeconfig(api_server, &kubeconfig)?;
    let program = built_binary(name)?;
    // It finds the stewards as a pod does.
    Command::new("unshare")
        .args([
            "--mount",
            "sh",
            "-c",
            "mount --bind \"$0\" /etc/resolv.conf && exec \"$@\"",
        ])
        .arg(folder.with_file_name("resolv.conf"))
        .arg(&program)
        .arg("--config")
        .arg(folder.join("config.yaml"))
        .args(["--set", "server.bindAddress=127.0.0.1", "--set"])
        .arg(format!("server.port={}", free_port()?))
        // Its Lease would have to run out first.
        .args(["--set", "leaderElection.enabled=false"])
        .env("KUBECONFIG", kubeconfig)
        .env("POD_NAME", format!("{name}-0"))
        .env("POD_NAMESPACE", NAMESPACE)
        .stdin(Stdio::null())
        .stderr(log.try_clone()?)
        .stdout(log)
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("start {}", program.display()))
}

/// Sends a request to the API server. The last write of a life isn't answered, and nothing after it.
async fn forward(State(life): State<Arc<Life>>, request: Request) -> Response {
    // Dry runs prepare steps and Events report them, but neither is one.
    let is_dry_run = request
        .uri()
        .query()
        .is_some_and(|query| query.contains("dryRun="));
    if request.method() == Method::GET || is_dry_run || request.uri().path().contains("/events") {
        return send(&life.client, request).await;
    }
    let mut writes = life.writes.lock().await;
    if *writes == life.end.write {
        return pending().await;
    }
    let write = format!("{} {}", request.method(), request.uri());
    let is_last = *writes + 1 == life.end.write;
    let request = if is_last && life.end.before {
        dry_run(request)
    } else {
        request
    };
    let response = send(&life.client, request).await;
    if !response.status().is_success() {
        return response;
    }
    *writes += 1;
    if !is_last {
        return response;
    }
    let _ = writeln!(&life.log, "killed at {write}: {:?}", life.end);
    life.ended.notify_one();
    drop(writes);
    pending().await
}

/// Shows whether a write would be accepted.
fn dry_run(mut request: Request) -> Request {
    let mut uri = request.uri().to_string();
    uri.push(if uri.contains('?') { '&' } else { '?' });
    uri.push_str("dryRun=All");
    if let Ok(uri) = uri.parse() {
        *request.uri_mut() = uri;
    }
    request
}

async fn send(client: &Client, request: Request) -> Response {
    let sent = async {
        let (mut parts, body) = request.into_parts();
        parts.headers.remove(HOST);
        let body = Body::from(to_bytes(body, usize::MAX).await?);
        let response = client.send(Request::from_parts(parts, body)).await?;
        anyhow::Ok(response.map(axum::body::Body::new))
    };
    sent.await
        .unwrap_or_else(|error| (StatusCode::BAD_GATEWAY, format!("{error:#}")).into_response())
}

//! The controllers as processes of the test, each behind a proxy of the API server. One that is killed starts again.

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

use anyhow::{Context as _, bail, ensure};
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::{Api, Client, ResourceExt as _, api::ListParams};
use tempfile::TempDir;
use testkit::{
    eventually::eventually,
    machine::{built_binary, free_port},
};
use tokio::{
    process::{Child, Command},
    task::JoinSet,
};

use super::proxy::{ApiProxy, Fault};
use crate::{
    audit::NAMESPACE,
    controllers::{CONTROLLERS, scale_installed},
    store::state_dir,
};

/// How often each controller was killed.
pub(super) type Kills = BTreeMap<&'static str, usize>;

/// The controllers, instead of those that are installed.
pub(super) struct Controllers {
    client: Client,
    folder: TempDir,
    kills: BTreeMap<&'static str, Arc<AtomicUsize>>,
    tasks: JoinSet<anyhow::Result<()>>,
}

impl Controllers {
    /// `next_fault` chooses the fault of a process by how often its controller was killed before.
    pub(super) async fn start(
        client: &Client,
        next_fault: impl Fn(usize) -> Fault + Clone + Send + 'static,
    ) -> anyhow::Result<Self> {
        let mut controllers = Self {
            client: client.clone(),
            folder: tempfile::Builder::new().prefix("druid-controllers-").tempdir()?,
            kills: BTreeMap::new(),
            tasks: JoinSet::new(),
        };
        let resolver = fs::read_to_string(state_dir().join("node1/resolv.conf"))?;
        let resolver = format!("{resolver}search cluster.local\noptions ndots:5\n");
        fs::write(controllers.folder.path().join("resolv.conf"), resolver)?;
        stop_installed(client).await?;
        let config_maps = Api::<ConfigMap>::namespaced(client.clone(), NAMESPACE);
        for name in CONTROLLERS {
            let config = config_maps.get(name).await?.data.unwrap_or_default();
            let config = config.get("config.yaml").context("no configuration")?;
            let folder = controllers.folder.path().join(name);
            fs::create_dir(&folder)?;
            fs::write(folder.join("config.yaml"), config)?;
            let kills = Arc::new(AtomicUsize::new(0));
            controllers.kills.insert(name, Arc::clone(&kills));
            let (client, next_fault) = (client.clone(), next_fault.clone());
            controllers.tasks.spawn(async move {
                loop {
                    let fault = next_fault(kills.load(Ordering::Relaxed));
                    live(name, &folder, &client, fault).await?;
                    kills.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        Ok(controllers)
    }

    pub(super) fn kills(&self) -> Kills {
        let kills = self.kills.iter();
        kills
            .map(|(name, kills)| (*name, kills.load(Ordering::Relaxed)))
            .collect()
    }

    /// Fails when a controller has ended by itself.
    pub(super) async fn ended(&mut self) -> anyhow::Error {
        match self.tasks.join_next().await {
            Some(Ok(Err(error))) => error.context(format!("logs: {}", self.folder.path().display())),
            other => anyhow::anyhow!("a controller isn't watched any more: {other:?}"),
        }
    }

    /// Keeps the logs, and returns their folder.
    pub(super) fn keep_logs(&mut self) -> PathBuf {
        self.folder.disable_cleanup(true);
        self.folder.path().to_owned()
    }

    /// Lets those that are installed take over.
    pub(super) async fn stop(mut self) -> anyhow::Result<()> {
        self.tasks.shutdown().await;
        scale_installed(&self.client, &CONTROLLERS, 1).await
    }
}

/// A Deployment doesn't count the pods that terminate, but these still reconcile, and not through the proxy.
async fn stop_installed(client: &Client) -> anyhow::Result<()> {
    scale_installed(client, &CONTROLLERS, 0).await?;
    let pods = Api::<Pod>::namespaced(client.clone(), NAMESPACE);
    eventually(async || {
        for pod in pods.list(&ListParams::default()).await? {
            ensure!(
                pod.metadata.deletion_timestamp.is_none(),
                "{} still terminates",
                pod.name_any()
            );
        }
        Ok(())
    })
    .await
}

/// Runs a controller until it is killed.
async fn live(name: &str, folder: &Path, client: &Client, fault: Fault) -> anyhow::Result<()> {
    let mut log = File::options()
        .create(true)
        .append(true)
        .open(folder.join("log"))?;
    let proxy = ApiProxy::start(client, name, fault.clone()).await?;
    let mut process = start(name, folder, log.try_clone()?, proxy.kubeconfig())?;
    tokio::select! {
        write = fault.fatal_write() => {
            process.kill().await?;
            Ok(writeln!(log, "killed at {write}")?)
        }
        status = process.wait() => bail!("{name} has ended: {}", status?),
    }
}

fn start(name: &str, folder: &Path, log: File, kubeconfig: &Path) -> anyhow::Result<Child> {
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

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

use anyhow::{Context as _, bail};
use api::v1alpha1::{Etcd, EtcdOpsTask};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use tempfile::TempDir;
use testkit::machine::{built_binary, free_port};
use tokio::{
    process::{Child, Command},
    task::JoinSet,
};

use super::proxy::{ApiProxy, Fault};
use crate::{TestNamespace, audit::NAMESPACE, controllers::CONTROLLERS, store::state_dir};

/// The class of the Etcds that these controllers manage.
pub(super) const CLASS: &str = "interrupted";

/// How often each controller was killed. Kills at Secrets don't count: an installation writes its own even without an Etcd.
pub(super) type Kills = BTreeMap<&'static str, usize>;

/// A second installation within the namespace of a scenario, with the configuration of the first.
pub(super) struct Controllers {
    ns: TestNamespace,
    folder: TempDir,
    kills: BTreeMap<&'static str, Arc<AtomicUsize>>,
    tasks: JoinSet<anyhow::Result<()>>,
}

impl Controllers {
    /// `next_fault` chooses the fault of a process by how often its controller was killed before.
    pub(super) async fn start(
        ns: &TestNamespace,
        next_fault: impl Fn(usize) -> Fault + Clone + Send + 'static,
    ) -> anyhow::Result<Self> {
        let mut controllers = Self {
            ns: ns.clone(),
            folder: tempfile::Builder::new().prefix("druid-controllers-").tempdir()?,
            kills: BTreeMap::new(),
            tasks: JoinSet::new(),
        };
        let resolver = fs::read_to_string(state_dir().join("node1/resolv.conf"))?;
        let resolver = format!("{resolver}search cluster.local\noptions ndots:5\n");
        fs::write(controllers.folder.path().join("resolv.conf"), resolver)?;
        let config_maps = Api::<ConfigMap>::namespaced(ns.client.clone(), NAMESPACE);
        for name in CONTROLLERS {
            let config = config_maps.get(name).await?.data.unwrap_or_default();
            let config = config.get("config.yaml").context("no configuration")?;
            let folder = controllers.folder.path().join(name);
            fs::create_dir(&folder)?;
            fs::write(folder.join("config.yaml"), config)?;
            let kills = Arc::new(AtomicUsize::new(0));
            controllers.kills.insert(name, Arc::clone(&kills));
            let (ns, next_fault) = (ns.clone(), next_fault.clone());
            controllers.tasks.spawn(async move {
                let mut restarts = 0;
                loop {
                    let write = live(name, &folder, &ns, next_fault(restarts)).await?;
                    restarts += 1;
                    if !write.contains("/secrets") {
                        kills.fetch_add(1, Ordering::Relaxed);
                    }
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

    /// Lets the installed controllers take over, or finalizers would block the deletion of the namespace.
    pub(super) async fn stop(mut self) -> anyhow::Result<()> {
        self.tasks.shutdown().await;
        self.ns.move_to_class::<Etcd>("").await?;
        self.ns.move_to_class::<EtcdOpsTask>("").await
    }
}

/// Runs a controller until it is killed, and returns the fatal write.
async fn live(name: &str, folder: &Path, ns: &TestNamespace, fault: Fault) -> anyhow::Result<String> {
    let mut log = File::options()
        .create(true)
        .append(true)
        .open(folder.join("log"))?;
    let proxy = ApiProxy::start(&ns.client, name, fault.clone()).await?;
    let mut process = start(name, &ns.name, folder, log.try_clone()?, proxy.kubeconfig())?;
    tokio::select! {
        write = fault.fatal_write() => {
            process.kill().await?;
            writeln!(log, "killed at {write}")?;
            Ok(write.to_owned())
        }
        status = process.wait() => bail!("{name} has ended: {}", status?),
    }
}

fn start(name: &str, namespace: &str, folder: &Path, log: File, kubeconfig: &Path) -> anyhow::Result<Child> {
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
        .args(["--set", &format!("scope.class={CLASS}")])
        .args(["--set", &format!("scope.namespaces=[{namespace}]")])
        // Its Lease would have to run out first.
        .args(["--set", "leaderElection.enabled=false"])
        .env("KUBECONFIG", kubeconfig)
        .env("POD_NAME", format!("{name}-0"))
        .env("POD_NAMESPACE", namespace)
        .stdin(Stdio::null())
        .stderr(log.try_clone()?)
        .stdout(log)
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("start {}", program.display()))
}

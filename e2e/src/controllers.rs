//! The four controllers as processes, and as Deployments.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::apps::v1::Deployment;
use kube::{
    Api, Client,
    api::{Patch, PatchParams},
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::{Pid, SysconfVar, sysconf},
};
use serde_json::json;
use tempfile::TempDir;
use testkit::machine::{built_binary, free_port};
use tokio::time::{sleep, timeout};

use crate::{
    api_server::ApiServer,
    audit::NAMESPACE,
    namespace::{WAIT_TIMEOUT, reach_condition},
};

/// Names of the controllers, and of the users that they connect as.
pub const CONTROLLERS: [&str; 4] = [
    "etcd-controller",
    "custodian",
    "compaction-controller",
    "opstask-controller",
];

/// The processes are killed when this is dropped.
#[derive(Debug)]
pub struct Controllers {
    processes: Vec<Child>,
    folder: TempDir,
    /// The file that the processes see as /etc/hosts.
    hosts: Option<PathBuf>,
}

impl Controllers {
    /// Starts them. Each setting is the name of a controller, and a `KEY=VALUE` of its configuration.
    pub fn start(api: &ApiServer, settings: &[(&str, &str)]) -> Result<Self> {
        Self::start_with_hosts(api, settings, None)
    }

    /// As [`Self::start`]. With `hosts`, each gets a mount namespace in which that file is /etc/hosts.
    pub fn start_with_hosts(
        api: &ApiServer,
        settings: &[(&str, &str)],
        hosts: Option<&Path>,
    ) -> Result<Self> {
        let mut controllers = Self::none()?;
        controllers.hosts = hosts.map(Path::to_owned);
        for name in CONTROLLERS {
            let own = settings.iter().filter(|(controller, _)| *controller == name);
            let flags: Vec<_> = own.flat_map(|(_, setting)| ["--set", setting]).collect();
            controllers.start_process(api, name, NAMESPACE, name, &flags)?;
        }
        Ok(controllers)
    }

    pub(crate) fn none() -> Result<Self> {
        Ok(Self {
            processes: Vec::new(),
            folder: tempfile::Builder::new().prefix("druid-controllers-").tempdir()?,
            hosts: None,
        })
    }

    /// Starts one as its ServiceAccount in a namespace, with the text of its configuration file.
    pub(crate) fn start_installed(
        &mut self,
        api: &ApiServer,
        name: &str,
        namespace: &str,
        config: &str,
    ) -> Result<()> {
        let file = self.folder.path().join(format!("{name}.yaml"));
        fs::write(&file, config)?;
        let user = format!("system:serviceaccount:{namespace}:{name}");
        self.start_process(
            api,
            name,
            namespace,
            &user,
            &["--config", &file.to_string_lossy()],
        )
    }

    fn start_process(
        &mut self,
        api: &ApiServer,
        name: &str,
        namespace: &str,
        user: &str,
        flags: &[&str],
    ) -> Result<()> {
        let kubeconfig = self.folder.path().join(format!("{name}.kubeconfig"));
        api.write_kubeconfig(user, api.port, &kubeconfig)?;
        let program = built_binary(name)?;
        let mut command = Command::new(&program);
        if let Some(hosts) = &self.hosts {
            let script = r#"mount --bind "$0" /etc/hosts && exec "$@""#;
            command = Command::new("unshare");
            command.args(["--mount", "--map-root-user", "sh", "-c", script]);
            command.args([hosts, &program]);
        }
        let process = command
            .args(["--set", "server.bindAddress=127.0.0.1", "--set"])
            .arg(format!("server.port={}", free_port()?))
            .args(flags)
            .env("KUBECONFIG", kubeconfig)
            .env("POD_NAME", format!("{name}-0"))
            .env("POD_NAMESPACE", namespace)
            // As in the chart.
            .env("MALLOC_ARENA_MAX", "2")
            .env("MALLOC_MMAP_THRESHOLD_", "65536")
            .stdin(Stdio::null())
            .stdout(File::create(self.folder.path().join(format!("{name}.log")))?)
            .spawn()
            .with_context(|| format!("{}: `cargo build` builds it", program.display()))?;
        self.processes.push(process);
        Ok(())
    }

    /// Stops them as the kubelet does.
    pub async fn stop(&mut self) -> Result<()> {
        for process in &self.processes {
            kill(pid(process)?, Signal::SIGTERM)?;
        }
        for process in &mut self.processes {
            while process.try_wait()?.is_none() {
                sleep(Duration::from_millis(50)).await;
            }
        }
        Ok(())
    }

    /// The CPU time that they have used.
    pub fn cpu(&self) -> Result<Duration> {
        let ticks_per_second = sysconf(SysconfVar::CLK_TCK)?.context("_SC_CLK_TCK")?;
        let mut ticks = 0;
        for process in &self.processes {
            let stat = fs::read_to_string(format!("/proc/{}/stat", process.id()))?;
            // The name of the program, in parentheses, may contain spaces.
            let (_, fields) = stat.rsplit_once(") ").context("/proc/PID/stat")?;
            let mut times = fields.split(' ').skip(11).take(2);
            ticks += times.try_fold(0, |sum, time| Ok::<_, anyhow::Error>(sum + time.parse::<u32>()?))?;
        }
        Ok(Duration::from_secs(1) * ticks / u32::try_from(ticks_per_second)?)
    }

    /// The most resident memory that each has had, in MiB.
    pub fn memory(&self) -> Result<Vec<u64>> {
        let resident = |process: &Child| {
            let status = fs::read_to_string(format!("/proc/{}/status", process.id()))?;
            let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
            let line = line.context("a controller has exited")?;
            let kib: u64 = line.trim().trim_end_matches(" kB").parse()?;
            ensure!(kib > 0, "a controller has exited");
            Ok(kib / 1024)
        };
        self.processes.iter().map(resident).collect()
    }
}

impl Drop for Controllers {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// Scales the Deployments of controllers in the cluster under test, and waits for their pods.
pub async fn scale_installed(client: &Client, names: &[&str], replicas: i32) -> Result<()> {
    let deployments = Api::<Deployment>::namespaced(client.clone(), NAMESPACE);
    for name in names {
        let scale = Patch::Merge(json!({"spec": {"replicas": replicas}}));
        deployments
            .patch_scale(name, &PatchParams::default(), &scale)
            .await?;
    }
    for name in names {
        let is_scaled = |deployment: Option<&Deployment>| {
            let status = deployment.and_then(|deployment| deployment.status.as_ref());
            status.is_some_and(|status| {
                status.replicas.unwrap_or(0) == replicas && status.ready_replicas.unwrap_or(0) == replicas
            })
        };
        let scaled = reach_condition(&deployments, name, is_scaled);
        timeout(WAIT_TIMEOUT, scaled)
            .await
            .with_context(|| format!("{name} doesn't have {replicas} replicas"))?;
    }
    Ok(())
}

fn pid(process: &Child) -> Result<Pid> {
    Ok(Pid::from_raw(i32::try_from(process.id())?))
}

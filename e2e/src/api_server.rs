//! A real API server with an etcd of its own. It has no nodes, and only the controllers that a test asks for.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::mpsc::{self, RecvTimeoutError},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::{
    Api, Client, Config, ResourceExt as _,
    api::{Patch, PatchParams},
    config::{KubeConfigOptions, Kubeconfig},
    runtime::{conditions::is_crd_established, wait::Condition as _},
};
use rcgen::KeyPair;
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{
    machine::{free_port, tool},
    pki::Authority,
};
use tokio::time::{sleep, timeout};

use crate::namespace::{TestNamespace, reach_condition};

/// The user that [`ApiServer::client`] connects as.
pub const ADMIN: &str = "admin";

/// The controller that deletes objects whose owners are gone, and ends deletions in the foreground.
pub const GARBAGE_COLLECTOR: &str = "garbage-collector-controller";

const START_TIMEOUT: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// The API server, which is killed when this is dropped.
#[derive(Debug)]
pub struct ApiServer {
    pub port: u16,
    authority: String,
    has_rbac: bool,
    processes: Vec<Child>,
    elected_controllers: Option<Supervisor>,
    folder: TempDir,
}

impl ApiServer {
    /// Starts it. The audit log has the requests of `audited_users`.
    pub async fn start(audited_users: &[&str]) -> anyhow::Result<Self> {
        Self::start_with(audited_users, false, None, &[]).await
    }

    /// Starts it on the etcd at this URL, with further flags, such as those of its certificates for etcd.
    pub async fn start_on(etcd: String, flags: &[String]) -> anyhow::Result<Self> {
        Self::start_with(&[], false, Some(etcd), flags).await
    }

    /// Starts one in which ServiceAccounts have only the rights of their roles. [`ADMIN`] impersonates them, and is audited.
    pub async fn start_with_rbac() -> anyhow::Result<Self> {
        Self::start_with(&[ADMIN], true, None, &[]).await
    }

    async fn start_with(
        audited_users: &[&str],
        has_rbac: bool,
        etcd: Option<String>,
        flags: &[String],
    ) -> anyhow::Result<Self> {
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let authority = Authority::new()?;
        let mut api = Self {
            port: free_port()?,
            authority: authority.certificate.clone(),
            has_rbac,
            processes: Vec::new(),
            elected_controllers: None,
            folder: tempfile::Builder::new().prefix("druid-api-server-").tempdir()?,
        };
        let (server, tokens) = (authority.server()?, KeyPair::generate()?);
        let users = [ADMIN].iter().chain(audited_users);
        for (name, text) in [
            ("ca.crt", authority.certificate.clone()),
            ("tls.crt", server.certificate),
            ("tls.key", server.key),
            ("tokens.pub", tokens.public_key_pem()),
            ("tokens.key", tokens.serialize_pem()),
            (
                "users",
                users
                    .flat_map(|user| [user, ",", user, ",", user, ",system:masters\n"])
                    .collect(),
            ),
            ("audit.yaml", audit_policy(audited_users).to_string()),
        ] {
            fs::write(api.folder.path().join(name), text)?;
        }
        let etcd = etcd.map_or_else(|| api.start_etcd(), Ok)?;
        api.start_server(&etcd, flags)?;
        api.wait_until_ready().await?;
        Ok(api)
    }

    /// Returns its URL.
    fn start_etcd(&mut self) -> anyhow::Result<String> {
        let (client, peer) = (free_port()?, free_port()?);
        let (client, peer) = (
            format!("http://127.0.0.1:{client}"),
            format!("http://127.0.0.1:{peer}"),
        );
        let file = |name: &str| self.folder.path().join(name).display().to_string();
        let etcd = [
            "--name=api".to_owned(),
            "--unsafe-no-fsync".to_owned(),
            format!("--quota-backend-bytes={}", 8_u64 << 30),
            format!("--data-dir={}", file("etcd")),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster=api={peer}"),
        ];
        self.processes.push(self.process("etcd-3.6/etcd", &etcd)?);
        Ok(client)
    }

    fn start_server(&mut self, etcd: &str, flags: &[String]) -> anyhow::Result<()> {
        let file = |name: &str| self.folder.path().join(name).display().to_string();
        let server = [
            format!("--etcd-servers={etcd}"),
            "--bind-address=127.0.0.1".to_owned(),
            "--advertise-address=127.0.0.1".to_owned(),
            format!("--secure-port={}", self.port),
            "--service-cluster-ip-range=10.96.0.0/16".to_owned(),
            "--endpoint-reconciler-type=none".to_owned(),
            format!(
                "--authorization-mode={}",
                if self.has_rbac { "RBAC" } else { "AlwaysAllow" }
            ),
            "--disable-admission-plugins=ServiceAccount".to_owned(),
            format!("--token-auth-file={}", file("users")),
            format!("--tls-cert-file={}", file("tls.crt")),
            format!("--tls-private-key-file={}", file("tls.key")),
            "--service-account-issuer=https://kubernetes.default.svc".to_owned(),
            format!("--service-account-key-file={}", file("tokens.pub")),
            format!("--service-account-signing-key-file={}", file("tokens.key")),
            format!("--cert-dir={}", file("certificates")),
            format!("--audit-policy-file={}", file("audit.yaml")),
            // In MB. The reader of the log doesn't follow a rotation.
            "--audit-log-maxsize=100000".to_owned(),
            format!("--audit-log-path={}", self.audit_log().display()),
        ];
        let process = self.process("kube-apiserver", &[&server, flags].concat())?;
        self.processes.push(process);
        Ok(())
    }

    /// Starts controllers of Kubernetes, by their names in `kube-controller-manager --controllers`. Install CRDs before:
    /// the garbage collector takes half a minute to find new ones.
    pub fn start_controllers(&mut self, names: &[&str]) -> anyhow::Result<()> {
        let mut command = self.controller_manager()?;
        command
            .arg(format!("--controllers={}", names.join(",")))
            .arg("--leader-elect=false");
        self.processes.push(spawn(&mut command)?);
        Ok(())
    }

    /// Starts all controllers as in a real cluster: they sign tokens and publish the root CA, and their process holds a
    /// Lease, exits when it loses that, and is started again. The Lease lasts only 5 s, to keep a pause short.
    pub fn start_elected_controllers(&mut self) -> anyhow::Result<()> {
        self.stop_elected_controllers();
        let mut command = self.controller_manager()?;
        command
            .arg("--service-account-private-key-file")
            .arg(self.folder.path().join("tokens.key"))
            .arg("--root-ca-file")
            .arg(self.folder.path().join("ca.crt"))
            // A process that has lost the Lease runs for the sum of the last two, which must be less than the first.
            .arg("--leader-elect-lease-duration=5s")
            .arg("--leader-elect-renew-deadline=4s")
            .arg("--leader-elect-retry-period=500ms");
        self.elected_controllers = Some(Supervisor::start(command)?);
        Ok(())
    }

    /// Kills them, so their Lease stays and is no longer renewed.
    pub fn stop_elected_controllers(&mut self) {
        self.elected_controllers = None;
    }

    fn controller_manager(&self) -> anyhow::Result<Command> {
        let arguments = [
            format!("--kubeconfig={}", self.admin_kubeconfig()?.display()),
            format!("--use-service-account-credentials={}", self.has_rbac),
            "--secure-port=0".to_owned(),
            "--kube-api-qps=1000".to_owned(),
            "--kube-api-burst=1000".to_owned(),
        ];
        self.command("kube-controller-manager", &arguments)
    }

    pub fn start_scheduler(&mut self) -> anyhow::Result<()> {
        let arguments = [
            format!("--kubeconfig={}", self.admin_kubeconfig()?.display()),
            "--leader-elect=false".to_owned(),
            "--secure-port=0".to_owned(),
        ];
        let process = self.process("kube-scheduler", &arguments)?;
        self.processes.push(process);
        Ok(())
    }

    /// Writes the kubeconfig of [`ADMIN`], and returns its path.
    pub fn admin_kubeconfig(&self) -> anyhow::Result<PathBuf> {
        let kubeconfig = self.folder.path().join("kubeconfig");
        if !kubeconfig.exists() {
            self.write_kubeconfig(ADMIN, self.port, &kubeconfig)?;
        }
        Ok(kubeconfig)
    }

    /// One JSON object for each request of the audited users.
    pub fn audit_log(&self) -> PathBuf {
        self.folder.path().join("audit.log")
    }

    fn process(&self, program: &str, arguments: &[String]) -> anyhow::Result<Child> {
        spawn(&mut self.command(program, arguments)?)
    }

    fn command(&self, program: &str, arguments: &[String]) -> anyhow::Result<Command> {
        let log = self.folder.path().join(program.replace('/', "-") + ".log");
        let log = File::create(log)?;
        // These soft limits let a benchmark with thousands of Etcds fit into 24 GB.
        let memory_limit = if program == "kube-apiserver" {
            "14GiB"
        } else {
            "2GiB"
        };
        let mut command = Command::new(tool(program)?);
        command
            .args(arguments)
            // As in the dev cluster: more memory, and less time for Go's garbage collection.
            .env("GOGC", "400")
            .env("GOMEMLIMIT", memory_limit)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        Ok(command)
    }

    async fn wait_until_ready(&mut self) -> anyhow::Result<()> {
        let client = self.client().await?;
        let begin = Instant::now();
        loop {
            let request = http::Request::get("/readyz").body(Vec::new())?;
            match client.request_text(request).await {
                Ok(text) if text == "ok" => return Ok(()),
                answer => {
                    let log = self.folder.path().join("kube-apiserver.log");
                    ensure!(
                        begin.elapsed() < START_TIMEOUT,
                        "the API server isn't ready: {answer:?}\n{}",
                        fs::read_to_string(log)?
                    );
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub async fn client(&self) -> anyhow::Result<Client> {
        Ok(Client::try_from(self.config().await?)?)
    }

    /// How [`ADMIN`] connects.
    pub async fn config(&self) -> anyhow::Result<Config> {
        let kubeconfig: Kubeconfig = serde_json::from_value(self.kubeconfig(ADMIN, self.port))?;
        Ok(Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?)
    }

    /// Writes the kubeconfig of a user with this port, which may be that of a proxy.
    pub fn write_kubeconfig(&self, user: &str, port: u16, file: &Path) -> anyhow::Result<()> {
        Ok(fs::write(file, self.kubeconfig(user, port).to_string())?)
    }

    fn kubeconfig(&self, user: &str, port: u16) -> Value {
        let authority = BASE64_STANDARD.encode(&self.authority);
        let credentials = if user.starts_with("system:serviceaccount:") {
            json!({"token": ADMIN, "as": user})
        } else {
            json!({"token": user})
        };
        json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "c",
            "users": [{"name": "u", "user": credentials}],
            "clusters": [{"name": "k", "cluster": {
                "server": format!("https://127.0.0.1:{port}"), "certificate-authority-data": authority,
            }}],
            "contexts": [{"name": "c", "context": {"cluster": "k", "user": "u"}}],
        })
    }
}

impl Drop for ApiServer {
    fn drop(&mut self) {
        self.stop_elected_controllers();
        // On `SIGTERM` it would wait for its etcd.
        self.processes.iter_mut().for_each(kill);
    }
}

/// Starts a program again whenever it exits, as a kubelet does with a static pod. A drop kills it.
#[derive(Debug)]
struct Supervisor {
    stop: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Supervisor {
    fn start(mut command: Command) -> anyhow::Result<Self> {
        let mut process = spawn(&mut command)?;
        let (stop, stopped) = mpsc::channel();
        let thread = thread::spawn(move || {
            while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if let Ok(Some(_)) = process.try_wait()
                    && let Ok(next) = command.spawn()
                {
                    process = next;
                }
            }
            kill(&mut process);
        });
        Ok(Self {
            stop,
            thread: Some(thread),
        })
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn spawn(command: &mut Command) -> anyhow::Result<Child> {
    let process = command.spawn();
    process.with_context(|| {
        format!(
            "{}: e2e/cluster/build.sh builds it",
            command.get_program().display()
        )
    })
}

fn kill(process: &mut Child) {
    let _ = process.kill();
    let _ = process.wait();
}

fn audit_policy(users: &[&str]) -> Value {
    let mut rules = vec![json!({"level": "None"})];
    if !users.is_empty() {
        rules.insert(0, json!({"level": "Metadata", "users": users}));
    }
    json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitStages": ["RequestReceived"], "rules": rules})
}

/// Runs a scenario that starts a controller of Druid itself, with these controllers of Kubernetes. It can't use the dev
/// cluster: a controller acts on the Etcds of all namespaces, and so does a Druid that is installed there.
pub async fn run(
    controllers: &[&str],
    scenario: impl AsyncFnOnce(TestNamespace) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut api = ApiServer::start(&[]).await?;
    let client = api.client().await?;
    install_crds(&client).await?;
    if !controllers.is_empty() {
        api.start_controllers(controllers)?;
    }
    let ns = TestNamespace::create(&client, "test").await?;
    // Without optimizations, each caller has copies of a future on its stack.
    Box::pin(scenario(ns)).await
}

/// Installs or updates the CRDs of Druid.
pub async fn install_crds(client: &Client) -> anyhow::Result<()> {
    let api = Api::<CustomResourceDefinition>::all(client.clone());
    for crd in api::crd::all() {
        let name = crd.name_any();
        let params = PatchParams::apply("e2e").force();
        api.patch(&name, &params, &Patch::Apply(&crd)).await?;
        let is_established = |crd: Option<&_>| is_crd_established().matches_object(crd);
        timeout(START_TIMEOUT, reach_condition(&api, &name, is_established)).await?;
    }
    Ok(())
}

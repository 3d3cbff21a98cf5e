//! The control plane of one life. Lives share none: an undelete pauses all controllers and searches all history, so
//! a seed would depend on the lives before it.

use std::{
    fs,
    process::Stdio,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use e2e::api_server::ApiServer;
use etcd_storage::schema::MinorVersion;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, Client, ResourceExt as _, api::PostParams};
use parking_lot::Mutex;
use serde_json::{Value, json};
use testkit::{
    eventually::eventually_within,
    machine::tool,
    standalone::{LoneSteward, StockCluster},
};
use tokio::{
    io::AsyncWriteExt as _,
    process::Command,
    task::{JoinSet, spawn_blocking},
};

use crate::{kubelet::Kubelet, manifests::definition, operator::Operator};

/// The namespace of the application that has the accident.
pub(crate) const COPY: &str = "shop-copy";
pub(crate) const TWIN: &str = "shop-twin";

/// The fields are dropped in this order.
pub(crate) struct ControlPlane {
    tasks: JoinSet<()>,
    pub(crate) kubelet: Arc<Kubelet>,
    pub(crate) client: Client,
    pub(crate) api: ApiServer,
    _steward: LoneSteward,
    pub(crate) etcd: StockCluster,
    steps: Mutex<Vec<String>>,
    begin: Instant,
}

impl ControlPlane {
    pub(crate) async fn start(encrypts_secrets: bool) -> Result<Self> {
        let begin = Instant::now();
        let etcd = spawn_blocking(|| StockCluster::start(MinorVersion::V3_6, 1)).await??;
        let mut flags = Vec::new();
        if encrypts_secrets {
            let file = etcd.path("encryption.json");
            fs::write(&file, encryption().to_string())?;
            flags.push(format!("--encryption-provider-config={}", file.display()));
        }
        let steward = etcd.start_steward(&[])?;
        let api = ApiServer::start_on(etcd.endpoints(), &flags).await?;
        let client = api.client().await?;
        let mut plane = Self {
            tasks: JoinSet::new(),
            kubelet: Kubelet::new(client.clone()),
            client,
            api,
            _steward: steward,
            etcd,
            steps: Mutex::default(),
            begin,
        };
        // The garbage collector would take half a minute to find CRDs that come after its start.
        let items = [definition(COPY), definition(TWIN), Kubelet::node()];
        let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
        plane
            .run("default", "kubectl create -f -", &list.to_string())
            .await?;
        plane
            .run(
                "default",
                "kubectl wait crd --all --for=condition=Established",
                "",
            )
            .await?;
        plane.api.start_elected_controllers()?;
        plane.tasks.spawn(Arc::clone(&plane.kubelet).run());
        Ok(plane)
    }

    pub(crate) fn start_operator(&mut self, namespace: &'static str) {
        let client = self.client.clone();
        self.tasks.spawn(Operator { client, namespace }.run());
    }

    /// Runs a line of kubectl or helm to its successful end, and returns what it has printed. The folder `chart` is at hand.
    pub(crate) async fn run(&self, namespace: &str, line: &str, input: &str) -> Result<String> {
        let (program, arguments) = line.split_once(' ').context("no arguments")?;
        let mut child = Command::new(tool(program)?)
            .args(["--namespace", namespace])
            .args(arguments.split(' '))
            .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/twin"))
            .env_clear()
            .env("HOME", self.etcd.folder.path())
            .env("KUBECONFIG", self.api.admin_kubeconfig()?)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        child
            .stdin
            .take()
            .context("no pipe")?
            .write_all(input.as_bytes())
            .await?;
        let output = child.wait_with_output().await?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{line} in {namespace}: {errors}");
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Waits until the garbage collector has deleted a new orphan. Without controllers, nothing changes either, and that
    /// must not pass for rest.
    pub(crate) async fn wait_for_controllers(&self) -> Result<()> {
        let api = Api::<ConfigMap>::namespaced(self.client.clone(), "default");
        let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "absent", "uid": "absent"});
        let orphan = json!({"metadata": {"generateName": "orphan-", "ownerReferences": [owner]}});
        let orphan = api
            .create(&PostParams::default(), &serde_json::from_value(orphan)?)
            .await?;
        eventually_within(Duration::from_mins(1), async || {
            let found = api.get_opt(&orphan.name_any()).await?;
            ensure!(found.is_none(), "Kubernetes' controllers don't run");
            Ok(())
        })
        .await
    }

    /// Records a step, for the report of a life that fails.
    pub(crate) fn note(&self, step: &str) {
        let (seconds, step) = (
            self.begin.elapsed().as_secs_f32(),
            step.trim_end().replace('\n', "\n            "),
        );
        self.steps.lock().push(format!("{seconds:6.1} s  {step}\n"));
    }

    pub(crate) fn steps(&self) -> String {
        self.steps.lock().concat()
    }
}

fn encryption() -> Value {
    let provider = json!({"aescbc": {"keys": [{"name": "a", "secret": "MDEyMzQ1Njc4OWFiY2RlZg=="}]}});
    json!({
        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
        "resources": [{"resources": ["secrets"], "providers": [provider]}],
    })
}

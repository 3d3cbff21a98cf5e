//! Tasks of the Etcd `t1`, and what their scenarios do to it.

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use api::v1alpha1::{Etcd, EtcdOpsTask, EtcdOpsTaskStatus, TaskResult, TaskState};
use etcd_client::{Client, Txn, TxnOp};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::{
    Api, ResourceExt as _,
    api::{DeleteParams, ListParams},
};
use serde_json::{Value, json};
use testkit::{eventually::eventually_within, machine::execute};

use crate::{
    TestNamespace,
    client::{client_address, connect_when_served},
    namespace::{WAIT_TIMEOUT, etcd, example, has},
    store::state_dir,
};

/// The prefix of keys that only an abandoned history has.
pub const ABANDONED: &str = "/abandoned/";

/// The manifest of a task. Only copies have no Etcd.
pub fn task(name: &str, config: &Value) -> Value {
    let mut task = json!({
        "apiVersion": "druid.gardener.cloud/v1alpha1", "kind": "EtcdOpsTask", "metadata": {"name": name},
        "spec": {"config": config},
    });
    if config["etcdCopyBackups"].is_null() {
        task["spec"]["etcdName"] = json!("t1");
    }
    task
}

/// `spec.config` for a `full` or `delta` snapshot.
pub fn snapshot(type_: &str) -> Value {
    json!({"onDemandSnapshot": {"type": type_}})
}

impl TestNamespace {
    /// Starts `t1`, and waits for its first full snapshot. Later snapshots are only taken on request, and all are kept.
    pub async fn start_with_store(&self, replicas: u32, store: &Value) -> anyhow::Result<Value> {
        let backup = json!({
            "store": store, "deltaSnapshotPeriod": "0s", "fullSnapshotSchedule": "0 0 1 1 *",
            "deltaSnapshotRetentionPeriod": "1h",
        });
        let manifest = etcd("t1", replicas, &backup);
        self.start_etcd(&manifest).await?;
        self.wait_until("t1", "have its backups ready", |etcd: &Etcd| {
            has(etcd, "BackupReady")
        })
        .await?;
        Ok(manifest)
    }

    /// A client of `t1`, as soon as it serves.
    pub async fn etcd_client(&self) -> anyhow::Result<Client> {
        let url = format!("http://{}:2379", client_address(self, "t1").await?);
        connect_when_served(&[url], None).await
    }

    /// Writes keys with random values of `bytes`, up to 100 in each revision. Returns the last revision.
    pub async fn fill(&self, prefix: &str, keys: usize, bytes: usize) -> anyhow::Result<i64> {
        let (mut client, mut revision) = (self.etcd_client().await?, 0);
        for first in (0..keys).step_by(100) {
            let puts = (first..keys.min(first + 100)).map(|number| {
                let mut value = vec![0_u8; bytes];
                rand::fill(&mut value[..]);
                TxnOp::put(format!("{prefix}{number}"), value, None)
            });
            let txn = Txn::new().and_then(puts.collect::<Vec<_>>());
            let written = match client.txn(txn.clone()).await {
                Ok(written) => written,
                // An election has come in between.
                Err(_) => self.etcd_client().await?.txn(txn).await?,
            };
            revision = written.header().context("a header")?.revision();
        }
        Ok(revision)
    }

    /// Creates a task.
    pub async fn start_task(&self, name: &str, config: &Value) -> anyhow::Result<()> {
        self.apply::<EtcdOpsTask>(&task(name, config)).await.map(drop)
    }

    /// Creates a task, and returns its result when it has succeeded.
    pub async fn run_task(&self, name: &str, config: &Value) -> anyhow::Result<TaskResult> {
        self.start_task(name, config).await?;
        self.task_result(name).await
    }

    /// Rehearses a rewind to a point, and returns the config of a task that consents to it.
    pub async fn rehearse_rewind(&self, name: &str, to: Value) -> anyhow::Result<Value> {
        let mut config = config_of("task-rewind.yaml")?;
        config["rewind"]["to"] = to;
        let rehearsed = self.run_task(name, &config).await?.rewind.context("a result")?;
        config["rewind"]["consent"] = json!(rehearsed.loss);
        config["rewind"]["discardLaterWrites"] = json!(true);
        Ok(config)
    }

    /// Writes a key under [`ABANDONED`], and rewinds to the revision before it.
    pub async fn abandon_a_write(&self, task: &str) -> anyhow::Result<()> {
        let revision = self.fill("/before-rewind/", 1, 8).await?;
        self.fill(ABANDONED, 1, 8).await?;
        let to = json!({"revision": revision});
        let config = self.rehearse_rewind(&format!("{task}-rehearsal"), to).await?;
        self.run_task(task, &config).await.map(drop)
    }

    /// Waits until a task has succeeded.
    pub async fn task_result(&self, name: &str) -> anyhow::Result<TaskResult> {
        Ok(self.wait_for_task(name, TaskState::Succeeded, "").await?.result)
    }

    /// Waits until a task is in a state, and its status has a text. Fails if it ends otherwise.
    pub async fn wait_for_task(
        &self,
        name: &str,
        state: TaskState,
        text: &str,
    ) -> anyhow::Result<EtcdOpsTaskStatus> {
        let is_wanted = |status: &EtcdOpsTaskStatus| {
            status.state.as_ref() == Some(&state) && json!(status).to_string().contains(text)
        };
        let what = format!("be {state} with {text:?}");
        let task = self.wait_until(name, &what, |task: &EtcdOpsTask| {
            task.status
                .iter()
                .any(|status| is_wanted(status) || status.state.iter().any(TaskState::is_terminal))
        });
        let status = task.await?.status.context("a status")?;
        ensure!(is_wanted(&status), "task {name} should {what}: {}", json!(status));
        Ok(status)
    }

    /// Creates a task, and checks that it is rejected with exactly these reasons.
    pub async fn expect_rejection(&self, name: &str, config: &Value, reasons: &[&str]) -> anyhow::Result<()> {
        self.start_task(name, config).await?;
        let errors = self
            .wait_for_task(name, TaskState::Rejected, "")
            .await?
            .last_errors;
        let found = errors
            .iter()
            .filter_map(|error| error.description.split(':').next());
        ensure!(found.eq(reasons.iter().copied()), "task {name}: {errors:?}");
        Ok(())
    }

    /// Deletes a task, and waits until its work is stopped.
    pub async fn delete_task(&self, name: &str) -> anyhow::Result<()> {
        self.api::<EtcdOpsTask>()
            .delete(name, &DeleteParams::default())
            .await?;
        self.wait_until_deleted::<EtcdOpsTask>(name).await
    }

    /// Waits until a condition of `t1` has a reason.
    pub async fn wait_for_reason(&self, type_: &str, reason: &str) -> anyhow::Result<Etcd> {
        let has_reason = |etcd: &Etcd| {
            etcd.condition(type_)
                .is_some_and(|found| found.reason == reason && !found.is_placeholder())
        };
        self.wait_until("t1", &format!("have {type_} {reason}"), has_reason)
            .await
    }

    /// Sends a signal, like `KILL`, to all processes of a container in the dev cluster.
    pub async fn signal(&self, pod: &str, container: &str, signal: &str) -> anyhow::Result<()> {
        let kill = ["kill", "--all", "--signal", signal];
        self.ctr_task(pod, container, &kill).await.map(drop)
    }

    /// Runs a command of `ctr task` on a container in the dev cluster.
    pub(crate) async fn ctr_task(
        &self,
        pod: &str,
        container: &str,
        command: &[&str],
    ) -> anyhow::Result<String> {
        let pod: Pod = self.api().get(pod).await?;
        let node = pod.spec.and_then(|spec| spec.node_name).context("a node")?;
        let status = pod.status.unwrap_or_default();
        let mut containers = status
            .init_container_statuses
            .into_iter()
            .chain(status.container_statuses)
            .flatten();
        let id = containers
            .find(|status| status.name == container)
            .and_then(|status| status.container_id);
        let id = id.context("no such container")?.replace("containerd://", "");
        let socket = format!("--address={}/{node}/containerd.sock", state_dir().display());
        execute(
            "ctr",
            &[&[&socket, "--namespace=k8s.io", "task"], command, &[&id]].concat(),
        )
        .await
    }

    pub async fn log(&self, pod: &str, container: &str) -> anyhow::Result<String> {
        let params = kube::api::LogParams {
            container: Some(container.to_owned()),
            ..Default::default()
        };
        Ok(self.api::<Pod>().logs(pod, &params).await?)
    }

    /// The folder of a member's volume in the dev cluster.
    pub async fn volume_folder(&self, pod: &str) -> anyhow::Result<PathBuf> {
        let claim: PersistentVolumeClaim = self.api().get(&format!("t1-{pod}")).await?;
        let volume = claim.spec.and_then(|spec| spec.volume_name).context("a volume")?;
        let volume: PersistentVolume = Api::all(self.client.clone()).get(&volume).await?;
        Ok(volume
            .spec
            .and_then(|spec| spec.local)
            .context("a folder")?
            .path
            .into())
    }
}

/// Waits until a pod of a Job runs, and returns its name.
pub async fn running_pod(ns: &TestNamespace, job: &str) -> anyhow::Result<String> {
    let running = ListParams::default()
        .labels(&format!("job-name={job}"))
        .fields("status.phase=Running");
    eventually_within(WAIT_TIMEOUT, async || {
        let pods = ns.api::<Pod>().list(&running).await?.items;
        let pod = pods
            .first()
            .with_context(|| format!("no pod of Job {job} runs"))?;
        Ok(pod.name_any())
    })
    .await
}

/// `spec.config` of the task in a file of `examples/`.
pub fn config_of(file: &str) -> anyhow::Result<Value> {
    Ok(example(file, "EtcdOpsTask")?["spec"]["config"].take())
}

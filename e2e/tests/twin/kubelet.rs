//! Plays the scheduler and the kubelet of one node. The image `good` becomes ready, `brief` ends with success, and any
//! other never starts.

use std::{
    collections::BTreeMap,
    future::ready,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, Result};
use futures::StreamExt as _;
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        coordination::v1::Lease,
        core::v1::{PersistentVolumeClaim, Pod, PodSpec},
    },
    apimachinery::pkg::apis::meta::v1::MicroTime,
};
use kube::{
    Api, Client, ResourceExt as _,
    api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions},
    runtime::{
        WatchStreamExt as _,
        reflector::{self, Store},
        watcher,
    },
};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::sleep;

const NODE: &str = "node";
/// No event of a pod tells that its claim is bound, or that its grace period is over.
const SYNC_PERIOD: Duration = Duration::from_millis(100);
const HEARTBEAT_PERIOD: Duration = Duration::from_secs(5);

pub(crate) struct Kubelet {
    client: Client,
    stops_slowly: AtomicBool,
    /// How many pods have run to their end, by namespace and label `app`.
    completions: Mutex<BTreeMap<String, BTreeMap<String, u32>>>,
}

impl Kubelet {
    pub(crate) fn new(client: Client) -> Arc<Self> {
        Arc::new(Self {
            client,
            stops_slowly: AtomicBool::new(false),
            completions: Mutex::default(),
        })
    }

    pub(crate) fn node() -> Value {
        json!({
            "apiVersion": "v1", "kind": "Node", "metadata": {"name": NODE},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        })
    }

    /// Whether pods take their whole grace period to stop, or no time.
    pub(crate) fn stop_slowly(&self, slowly: bool) {
        self.stops_slowly.store(slowly, Ordering::Relaxed);
    }

    pub(crate) fn completions(&self, namespace: &str) -> BTreeMap<String, u32> {
        self.completions
            .lock()
            .get(namespace)
            .cloned()
            .unwrap_or_default()
    }

    pub(crate) async fn run(self: Arc<Self>) {
        let (pods, writer) = reflector::store();
        let events = watcher(Api::<Pod>::all(self.client.clone()), watcher::Config::default());
        let cache = events.default_backoff().reflect(writer).for_each(|_| ready(()));
        tokio::join!(cache, self.run_pods(pods), self.send_heartbeats());
    }

    async fn send_heartbeats(&self) {
        let leases = Api::<Lease>::namespaced(self.client.clone(), "kube-node-lease");
        loop {
            let lease = Patch::Apply(json!({
                "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": NODE},
                "spec": {"holderIdentity": NODE, "renewTime": MicroTime(Timestamp::now())},
            }));
            // The node stays ready if a few of them fail.
            let _ = leases.patch(NODE, &PatchParams::apply("kubelet"), &lease).await;
            sleep(HEARTBEAT_PERIOD).await;
        }
    }

    async fn run_pods(&self, pods: Store<Pod>) {
        loop {
            sleep(SYNC_PERIOD).await;
            for pod in pods.state() {
                // A write for an outdated pod fails, and the next round has the current one.
                let _ = self.advance(&pod).await;
            }
        }
    }

    async fn advance(&self, pod: &Pod) -> Result<()> {
        let (name, namespace) = (pod.name_any(), pod.namespace().context("no namespace")?);
        let api = Api::<Pod>::namespaced(self.client.clone(), &namespace);
        let spec = pod.spec.as_ref().context("no spec")?;
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
        if let Some(deadline) = &pod.metadata.deletion_timestamp {
            if !self.stops_slowly.load(Ordering::Relaxed) || deadline.0 <= Timestamp::now() {
                let this_pod = Preconditions {
                    uid: pod.uid(),
                    resource_version: pod.resource_version(),
                };
                api.delete(
                    &name,
                    &DeleteParams::default().grace_period(0).preconditions(this_pod),
                )
                .await?;
            }
        } else if spec.node_name.is_none() {
            if self.has_volumes(&namespace, spec).await? {
                let binding = json!({
                    "apiVersion": "v1", "kind": "Binding",
                    "metadata": {"name": name, "uid": pod.uid()}, "target": {"name": NODE},
                });
                let _: Value = api
                    .create_subresource("binding", &name, &PostParams::default(), &binding)
                    .await?;
            }
        } else if phase == Some("Pending")
            && let Some(status) = status_after_start(spec)
        {
            let patch = json!({"metadata": {"resourceVersion": pod.resource_version()}, "status": status});
            api.patch_status(&name, &PatchParams::default(), &Patch::Strategic(patch))
                .await?;
            if status["phase"] == "Succeeded" {
                let app = pod.labels().get("app").context("no label")?.clone();
                *self
                    .completions
                    .lock()
                    .entry(namespace)
                    .or_default()
                    .entry(app)
                    .or_default() += 1;
            }
        }
        Ok(())
    }

    async fn has_volumes(&self, namespace: &str, spec: &PodSpec) -> Result<bool> {
        let claims = Api::<PersistentVolumeClaim>::namespaced(self.client.clone(), namespace);
        let volumes = spec.volumes.iter().flatten();
        for source in volumes.filter_map(|volume| volume.persistent_volume_claim.as_ref()) {
            let claim = claims.get(&source.claim_name).await?;
            let phase = claim.status.and_then(|status| status.phase);
            if phase.as_deref() != Some("Bound") || claim.metadata.deletion_timestamp.is_some() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn status_after_start(spec: &PodSpec) -> Option<Value> {
    match spec.containers.first()?.image.as_deref()?.split_once(':')?.0 {
        "good" => Some(json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]})),
        "brief" => Some(json!({"phase": "Succeeded"})),
        _ => None,
    }
}

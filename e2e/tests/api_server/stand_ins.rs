//! What a cluster without nodes and without Druid lacks: the etcd-controller runs in the test's own process, and
//! the test reports the state of pods and members.

use std::sync::Arc;

use anyhow::Context as _;
use api::v1alpha1::EtcdMember;
use e2e::{TestNamespace, api_server::GARBAGE_COLLECTOR};
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Patch, PatchParams};
use operator::Context;
use serde_json::{Value, json};
use steward_client::StewardCalls;
use testkit::fake_stewards::FakeStewards;
use tokio::task::JoinHandle;

/// The controllers of Kubernetes that act on the StatefulSet of an Etcd, its pods and their claims.
pub(crate) const CONTROLLERS: [&str; 4] = [
    GARBAGE_COLLECTOR,
    "statefulset-controller",
    "persistentvolume-binder-controller",
    "persistentvolumeclaim-protection-controller",
];

/// The etcd-controller.
pub(crate) struct Controller {
    stewards: Arc<FakeStewards>,
    context: Context,
    task: JoinHandle<anyhow::Result<()>>,
}

impl Controller {
    pub(crate) fn start(ns: &TestNamespace) -> Self {
        let context = Context::new(ns.client.clone(), "etcd-controller", "e2e", ns.name.clone());
        let stewards = Arc::new(FakeStewards::default());
        let task = tokio::spawn(etcd_controller::run_with(
            context.clone(),
            etcd_controller::Config::default(),
            Arc::clone(&stewards) as Arc<dyn StewardCalls>,
        ));
        Self {
            stewards,
            context,
            task,
        }
    }

    pub(crate) fn set_leader(&self, ordinal: usize) {
        *self.stewards.leader.lock() = ordinal;
    }

    /// How often the controller has moved the leadership.
    pub(crate) fn moves(&self) -> usize {
        self.stewards.moves.lock().len()
    }

    /// The member of each request for a removal.
    pub(crate) fn removed(&self) -> Vec<String> {
        let calls = self.stewards.calls.lock();
        calls
            .iter()
            .filter_map(|call| Some(call.split_once(": remove ")?.1.to_owned()))
            .collect()
    }

    /// The users of the last request to apply them.
    pub(crate) fn users(&self) -> Vec<steward_proto::v1::User> {
        let requests = self.stewards.users.lock();
        requests.last().map_or_default(|request| request.users.clone())
    }

    pub(crate) async fn stop(self) -> anyhow::Result<()> {
        self.context.shutdown.cancel();
        self.task.await?
    }
}

/// Reports the state of pods that no node runs, and of their members.
pub(crate) struct Kubelet<'a>(pub(crate) &'a TestNamespace);

impl Kubelet<'_> {
    /// Reports that a member serves, or that its image can't be pulled.
    pub(crate) async fn report(&self, ordinal: u32, serves: bool) -> anyhow::Result<()> {
        let name = format!("t1-{ordinal}");
        let exists = |pod: &Pod| pod.metadata.deletion_timestamp.is_none();
        self.0.wait_until(&name, "be created", exists).await?;
        let (ready, phase) = if serves {
            ("True", "Running")
        } else {
            ("False", "Pending")
        };
        let condition = |type_: &str| json!({"type": type_, "status": ready});
        let status = json!({"status": {
            "phase": phase,
            "conditions": [condition("ContainersReady"), condition("Ready")],
            "initContainerStatuses": [container("etcd-steward", true)],
            "containerStatuses": [container("etcd", serves)],
        }});
        let params = PatchParams::default();
        let pods = self.0.api::<Pod>();
        pods.patch_status(&name, &params, &Patch::Merge(status))
            .await
            .with_context(|| format!("report the state of {name}"))?;
        let ready = json!({"type": "Ready", "status": ready, "reason": "Test", "message": ""});
        let status = json!({"status": {"clusterID": "c1", "conditions": [ready]}});
        let members = self.0.api::<EtcdMember>();
        members
            .patch_status(&name, &params, &Patch::Merge(status))
            .await?;
        Ok(())
    }
}

fn container(name: &str, runs: bool) -> Value {
    let state = if runs {
        json!({"running": {"startedAt": "2026-01-01T00:00:00Z"}})
    } else {
        json!({"waiting": {"reason": "ImagePullBackOff"}})
    };
    json!({
        "name": name, "image": "any", "imageID": "", "restartCount": 0, "ready": runs, "started": runs, "state": state,
    })
}

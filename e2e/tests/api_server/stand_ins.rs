//! What a cluster without nodes and without Druid lacks: the etcd-controller runs in the test's own process, and
//! the test reports the state of pods and members.

use std::sync::{Arc, Mutex, PoisonError};

use anyhow::Context as _;
use api::v1alpha1::EtcdMember;
use async_trait::async_trait;
use e2e::{TestNamespace, api_server::GARBAGE_COLLECTOR};
use futures::stream::BoxStream;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Patch, PatchParams};
use operator::Context;
use serde_json::{Value, json};
use steward_client::{MembersApi, StewardApi, StewardCalls, StewardError, Target};
use steward_proto::v1::{
    CreateSnapshotRequest, HoldAction, HoldEtcdResponse, Member, MemberRole, MoveLeaderResponse, Operation,
};
use tokio::task::JoinHandle;
use tonic::Status;

/// The controllers of Kubernetes that act on the StatefulSet of an Etcd, its pods and their claims.
pub(crate) const CONTROLLERS: [&str; 4] = [
    GARBAGE_COLLECTOR,
    "statefulset-controller",
    "persistentvolume-binder-controller",
    "persistentvolumeclaim-protection-controller",
];

/// The etcd-controller.
pub(crate) struct Controller {
    pub(crate) stewards: Arc<Stewards>,
    context: Context,
    task: JoinHandle<anyhow::Result<()>>,
}

impl Controller {
    pub(crate) fn start(ns: &TestNamespace) -> Self {
        let context = Context::new(ns.client.clone(), "etcd-controller", "e2e", ns.name.clone());
        let stewards = Arc::new(Stewards::default());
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

    pub(crate) async fn stop(self) -> anyhow::Result<()> {
        self.context.shutdown.cancel();
        self.task.await?
    }
}

/// The stewards of the Etcd `t1`, which has three members.
#[derive(Debug, Default)]
pub(crate) struct Stewards(Mutex<Leadership>);

#[derive(Debug, Default)]
struct Leadership {
    leader: usize,
    moves: usize,
    removed: Vec<String>,
}

impl Stewards {
    pub(crate) fn lead(&self, ordinal: usize) {
        self.leadership().leader = ordinal;
    }

    /// How often the leadership was moved on request.
    pub(crate) fn moves(&self) -> usize {
        self.leadership().moves
    }

    /// The members that were removed from the cluster.
    pub(crate) fn removed(&self) -> Vec<String> {
        self.leadership().removed.clone()
    }

    fn leadership(&self) -> std::sync::MutexGuard<'_, Leadership> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl MembersApi for Stewards {
    async fn list_members(&self, _: &Target) -> Result<Vec<Member>, StewardError> {
        let leader = self.leadership().leader;
        let member = |ordinal| {
            let role = if ordinal == leader {
                MemberRole::Leader
            } else {
                MemberRole::Follower
            };
            Member {
                name: format!("t1-{ordinal}"),
                role: role.into(),
                ..Member::default()
            }
        };
        Ok((0..3).map(member).collect())
    }

    async fn move_leader(&self, _: &Target) -> Result<MoveLeaderResponse, StewardError> {
        let mut leadership = self.leadership();
        leadership.leader = (leadership.leader + 1) % 3;
        leadership.moves += 1;
        Ok(MoveLeaderResponse {
            leader: format!("t1-{}", leadership.leader),
            moved: true,
        })
    }

    async fn remove_member(&self, _: &Target, member: &str) -> Result<bool, StewardError> {
        self.leadership().removed.push(member.to_owned());
        Ok(true)
    }

    async fn enable_downgrade(&self, target: &Target, _: &str) -> Result<Vec<String>, StewardError> {
        Err(unimplemented(target))
    }

    async fn hold_etcd(&self, target: &Target, _: HoldAction) -> Result<HoldEtcdResponse, StewardError> {
        Err(unimplemented(target))
    }

    async fn cancel_downgrade(&self, target: &Target) -> Result<(), StewardError> {
        Err(unimplemented(target))
    }
}

fn unimplemented(target: &Target) -> StewardError {
    StewardError::call(target, Status::unimplemented("no test needs it"))
}

#[async_trait]
impl StewardApi for Stewards {
    async fn create_snapshot(
        &self,
        target: &Target,
        _: CreateSnapshotRequest,
    ) -> Result<Operation, StewardError> {
        Err(unimplemented(target))
    }

    async fn operation(&self, target: &Target, _: &str) -> Result<Operation, StewardError> {
        Err(unimplemented(target))
    }

    async fn watch(
        &self,
        target: &Target,
        _: &str,
    ) -> Result<BoxStream<'static, Result<Operation, StewardError>>, StewardError> {
        Err(unimplemented(target))
    }

    async fn cancel(&self, target: &Target, _: &str) -> Result<(), StewardError> {
        Err(unimplemented(target))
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

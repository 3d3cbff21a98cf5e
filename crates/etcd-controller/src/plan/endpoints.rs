//! Keeps clients connected while stewards are down. The kubelet calls no pod ready whose sidecar doesn't run, however
//! well its etcd serves.

use api::v1alpha1::Etcd;
use k8s_openapi::api::core::v1::Pod;
use operator::RequestError;

use crate::{
    cluster::{ClientEndpoints, Plan, ValidatedCluster},
    context::StepContext,
    observe::pods::{list_pods, running_container},
};

/// Has the client Service ignore readiness where that can only cut clients off: with a single member, and while no pod is
/// ready although an etcd serves.
pub(super) async fn keep_clients_connected(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    cluster: &ValidatedCluster,
    plan: &mut Plan,
) -> Result<(), RequestError> {
    if plan.client_endpoints != ClientEndpoints::Ready {
        return Ok(());
    }
    let is_single = plan.replicas == 1 && plan.leaving.is_none();
    let pods = cluster.applied.as_ref().and_then(|set| set.status.as_ref());
    let none_is_ready = cluster.has_formed
        && pods.is_some_and(|pods| pods.replicas > 0 && pods.ready_replicas.unwrap_or(0) == 0);
    if is_single
        || (none_is_ready
            && list_pods(ctx.client(), etcd)
                .await?
                .iter()
                .any(serves_without_steward))
    {
        plan.client_endpoints = ClientEndpoints::All;
    }
    Ok(())
}

fn serves_without_steward(pod: &Pod) -> bool {
    let is_ready = |name| running_container(pod, name).is_some_and(|container| container.ready);
    is_ready("etcd") && !is_ready("etcd-steward")
}

//! Keeps clients connected while stewards are down. The kubelet calls no pod ready whose sidecar doesn't run, however
//! well its etcd serves.

use api::{Namespaced, names, v1alpha1::Etcd};
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{Pod, Service},
};
use kube::{
    Api, ResourceExt as _,
    api::{Patch, PatchParams},
};
use operator::{RequestError, apply::APPLIED_HASH, children::is_controlled_by, request_error};
use serde_json::json;
use service::error_chain;
use tracing::warn;

use crate::{
    cluster::{ClientEndpoints, Plan},
    context::StepContext,
    observe::{
        pods::{list_pods, running_container},
        stateful_set::replicas,
    },
};

/// Has the client Service ignore readiness where that can only cut clients off: with a single member, and while no pod is
/// ready although an etcd serves.
pub(super) async fn keep_clients_connected(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    set: Option<&StatefulSet>,
    plan: &mut Plan,
) -> Result<(), RequestError> {
    if plan.client_endpoints != ClientEndpoints::Ready {
        return Ok(());
    }
    let is_single = plan.replicas == 1 && plan.leaving.is_none();
    if is_single || are_stewards_down(ctx, etcd, set).await? {
        plan.client_endpoints = ClientEndpoints::All;
        return Ok(());
    }
    // Server-side apply doesn't remove a field that a patch has set.
    set_ignores_readiness(ctx, etcd, false).await
}

/// Patches the client Service to the same end while the spec isn't applied. A failure is only logged, so that it doesn't
/// hide the error of the spec.
pub(crate) async fn keep_clients_without_spec(ctx: StepContext<'_>, etcd: &Etcd) {
    let patched = async {
        let set = ctx.caches.stateful_set(etcd);
        let are_down = are_stewards_down(ctx, etcd, set.as_ref()).await?;
        if are_down || set.is_some_and(|set| replicas(&set) > 1) {
            set_ignores_readiness(ctx, etcd, are_down).await?;
        }
        Ok::<_, RequestError>(())
    };
    if let Err(error) = patched.await {
        warn!(
            error = error_chain(&error),
            "the client Service may not lead to the members that serve"
        );
    }
}

/// Whether no pod is ready, although an etcd serves.
async fn are_stewards_down(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    set: Option<&StatefulSet>,
) -> Result<bool, RequestError> {
    let pods = set.and_then(|set| set.status.as_ref());
    let none_is_ready = pods.is_some_and(|pods| pods.replicas > 0 && pods.ready_replicas.unwrap_or(0) == 0);
    if !none_is_ready || ctx.caches.formed_members(etcd).is_empty() {
        return Ok(false);
    }
    Ok(list_pods(ctx.client(), etcd)
        .await?
        .iter()
        .any(serves_without_steward))
}

fn serves_without_steward(pod: &Pod) -> bool {
    let is_ready = |name| running_container(pod, name).is_some_and(|container| container.ready);
    is_ready("etcd") && !is_ready("etcd-steward")
}

async fn set_ignores_readiness(ctx: StepContext<'_>, etcd: &Etcd, wanted: bool) -> Result<(), RequestError> {
    let (namespace, name) = (etcd.namespace_any(), names::client_service(&etcd.name_any()));
    let cached = ctx.caches.services.get(&namespace, &name);
    let differs = cached
        .as_ref()
        .and_then(|service| service.0.as_ref().ok())
        // A Service without the hash is another operator's.
        .filter(|service| {
            is_controlled_by(*service, etcd) && service.annotations().contains_key(APPLIED_HASH)
        })
        .and_then(|service| service.spec.as_ref())
        .is_some_and(|spec| spec.publish_not_ready_addresses.unwrap_or(false) != wanted);
    if differs {
        let patch = Patch::Merge(json!({"spec": {"publishNotReadyAddresses": wanted.then_some(true)}}));
        Api::<Service>::namespaced(ctx.client().clone(), &namespace)
            .patch(&name, &PatchParams::default(), &patch)
            .await
            .map_err(request_error(format!("patch Service {name}")))?;
    }
    Ok(())
}

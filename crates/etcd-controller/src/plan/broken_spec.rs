//! Hibernates an Etcd whose spec can't be applied. No object can be built then, so the existing ones are patched.

use std::fmt::Debug;

use api::{Namespaced, names, v1alpha1::Etcd};
use k8s_openapi::NamespaceResourceScope;
use kube::{
    Api, Resource, ResourceExt as _,
    api::{Patch, PatchParams},
};
use operator::{RequestError, apply::APPLIED_HASH, children::is_controlled_by, request_error};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use service::Reason as _;

use super::{
    scaling::hibernation::{hibernate, take_back},
    snapshot::attempts::SnapshotAttempts,
};
use crate::{
    build::services::NO_PODS, context::StepContext, error::ReconcileError, observe::stateful_set::replicas,
    progress::Progress,
};

/// Takes the next step of a hibernation after the spec has failed with `error`, or lets the clients back in if the
/// hibernation was taken back. Returns `error` when no step is left.
pub(crate) async fn hibernate_despite(
    ctx: StepContext<'_>,
    attempts: &SnapshotAttempts,
    etcd: &Etcd,
    error: ReconcileError,
) -> Result<Progress, ReconcileError> {
    let is_lasting = !matches!(error.reason(), "ApiServer" | "Gone");
    // A StatefulSet without the hash is another operator's.
    let running = ctx
        .caches
        .stateful_set(etcd)
        .filter(|set| replicas(set) > 0 && set.annotations().contains_key(APPLIED_HASH));
    let Some(set) = running.filter(|_| is_lasting) else {
        return Err(error);
    };
    if etcd.spec.replicas > 0 {
        take_back(ctx, etcd).await?;
        set_disconnected(ctx, etcd, false).await?;
        return Err(error);
    }
    let may_have_data = !ctx.caches.formed_members(etcd).is_empty()
        || etcd
            .status
            .as_ref()
            .is_some_and(|status| status.cluster_id.is_some())
        || set
            .status
            .as_ref()
            .is_some_and(|status| status.ready_replicas > Some(0));
    if may_have_data {
        let step = hibernate(ctx, attempts, etcd).await?;
        set_disconnected(ctx, etcd, !step.keeps_clients).await?;
        if step.keeps_pods {
            return Ok(step.progress);
        }
    }
    patch_spec(ctx, &set, &json!({"replicas": 0})).await?;
    Ok(Progress::UnderWay("the pods terminate".to_owned()))
}

/// Makes the client Service lead to no pod, or to the members again.
async fn set_disconnected(ctx: StepContext<'_>, etcd: &Etcd, wanted: bool) -> Result<(), RequestError> {
    let (namespace, name) = (etcd.namespace_any(), names::client_service(&etcd.name_any()));
    let service = ctx.caches.services.get(&namespace, &name);
    let Some(service) = service
        .as_ref()
        .and_then(|service| service.0.as_ref().ok())
        .filter(|service| is_controlled_by(*service, etcd))
    else {
        return Ok(());
    };
    let (key, value) = NO_PODS;
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    let differs = selector.is_some_and(|selector| selector.contains_key(key) != wanted);
    if differs {
        patch_spec(ctx, service, &json!({"selector": {key: wanted.then_some(value)}})).await?;
    }
    Ok(())
}

/// Patches an object, and clears its hash, so that the next valid spec is applied to it.
async fn patch_spec<K>(ctx: StepContext<'_>, object: &K, spec: &Value) -> Result<(), RequestError>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + DeserializeOwned + Clone + Debug,
{
    let (api, name) = (
        Api::<K>::namespaced(ctx.client().clone(), &object.namespace_any()),
        object.name_any(),
    );
    let patch = json!({"metadata": {"uid": object.uid(), "annotations": {APPLIED_HASH: ""}}, "spec": spec});
    let patched = api
        .patch(&name, &PatchParams::default(), &Patch::Merge(patch))
        .await;
    patched
        .map(drop)
        .map_err(request_error(format!("patch {} {name}", K::kind(&()))))
}

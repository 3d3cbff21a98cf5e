//! Creates the StatefulSet again with another size of volumes, which can't be changed. Its pods keep running.

use std::time::Duration;

use api::quantity;
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::PersistentVolumeClaim};
use kube::{
    Api, ResourceExt as _,
    api::{DeleteParams, PostParams, Preconditions, PropagationPolicy},
    runtime::wait::{await_condition, conditions::is_deleted},
};
use operator::{Context, RequestError, children::Deletion, request_error};
use tokio::time::timeout;
use tracing::info;

pub(crate) const STORAGE: &str = "storage";
/// Kubernetes releases the pods first, which takes less than a second.
const DELETION_TIMEOUT: Duration = Duration::from_secs(30);

/// Size of the volumes that the StatefulSet creates, in bytes.
pub(crate) fn capacity(set: &StatefulSet) -> Option<u64> {
    let claims = set.spec.as_ref()?.volume_claim_templates.as_ref()?;
    requested_storage(claims.first()?)
}

pub(crate) fn requested_storage(claim: &PersistentVolumeClaim) -> Option<u64> {
    let resources = claim.spec.as_ref()?.resources.as_ref()?;
    quantity::bytes(resources.requests.as_ref()?.get(STORAGE)?).ok()
}

/// Has the API server check whether it would create the StatefulSet: policies and quotas may have changed since it was
/// created. The inner error is the refusal.
pub(crate) async fn check_creation(
    context: &Context,
    wanted: &StatefulSet,
) -> Result<Result<(), String>, RequestError> {
    let mut probe = wanted.clone();
    // The name is taken.
    probe.metadata.generate_name = probe.metadata.name.take().map(|name| format!("{name}-"));
    let params = PostParams {
        dry_run: true,
        ..PostParams::default()
    };
    match sets(context, wanted).create(&params, &probe).await {
        Ok(_) => Ok(Ok(())),
        Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 422) => Ok(Err(status.message)),
        Err(error) => Err(request_error("check the StatefulSet")(error)),
    }
}

/// Deletes the StatefulSet without its pods, if its volumes are smaller than wanted. To be called right before it
/// is applied: without a StatefulSet, lost pods don't come back.
pub(crate) async fn delete_if_resized(
    context: &Context,
    existing: &StatefulSet,
    wanted: &StatefulSet,
) -> Result<Deletion, RequestError> {
    // Volumes only grow. A smaller size comes from an outdated cache, and the API server refuses it.
    if capacity(existing) >= capacity(wanted) {
        return Ok(Deletion::Done);
    }
    let (name, uid) = (existing.name_any(), existing.uid().unwrap_or_default());
    let params = DeleteParams {
        propagation_policy: Some(PropagationPolicy::Orphan),
        preconditions: Some(Preconditions {
            uid: existing.uid(),
            resource_version: None,
        }),
        ..DeleteParams::default()
    };
    info!(
        name,
        "creating the StatefulSet again with another size of volumes"
    );
    match sets(context, existing).delete(&name, &params).await {
        // A finalizer holds it until its pods are released.
        Ok(answer) if answer.as_ref().left().is_some() => {
            let namespace = existing.namespace().unwrap_or_default();
            let api = Api::<StatefulSet>::namespaced(context.watch_client.clone(), &namespace);
            let gone = await_condition(api, &name, is_deleted(&uid));
            match timeout(DELETION_TIMEOUT, gone).await {
                Ok(Ok(_)) => Ok(Deletion::Done),
                _ => Ok(Deletion::Pending),
            }
        }
        Ok(_) => Ok(Deletion::Done),
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(Deletion::Done),
        Err(error) => Err(request_error("delete the StatefulSet without its pods")(error)),
    }
}

fn sets(context: &Context, set: &StatefulSet) -> Api<StatefulSet> {
    Api::namespaced(context.client.clone(), &set.namespace().unwrap_or_default())
}

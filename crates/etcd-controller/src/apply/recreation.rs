//! Creates the StatefulSet again with another size of volumes, which can't be changed. Its pods keep running.

use std::time::Duration;

use api::{Namespaced, v1alpha1::Etcd};
use k8s_openapi::api::apps::v1::StatefulSet;
use kube::{
    Api, ResourceExt as _,
    api::{DeleteParams, Preconditions, PropagationPolicy},
    runtime::wait::{await_condition, conditions::is_deleted},
};
use operator::{
    Context, RequestError,
    children::{Deletion, is_controlled_by},
    request_error,
};
use tokio::time::timeout;
use tracing::info;

use crate::{
    children::{cached_child, kind_and_name},
    error::ChildError,
    observe::{caches::Caches, stateful_set::capacity},
};

/// How long to wait until the StatefulSet is gone. Kubernetes releases its pods first, usually within a second.
const DELETION_TIMEOUT: Duration = Duration::from_secs(30);

/// Deletes the StatefulSet without its pods, if its volumes have another size than wanted. To be called right before it
/// is applied: without a StatefulSet, lost pods don't come back.
async fn delete_if_resized(
    context: &Context,
    existing: &StatefulSet,
    wanted: &StatefulSet,
) -> Result<Deletion, RequestError> {
    if capacity(existing) == capacity(wanted) {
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
            let namespace = existing.namespace_any();
            let api = Api::<StatefulSet>::namespaced(context.watch_client.clone(), &namespace);
            let gone = await_condition(api, &name, is_deleted(&uid));
            match timeout(DELETION_TIMEOUT, gone).await {
                Ok(Ok(_)) => Ok(Deletion::Done),
                _ => Ok(Deletion::Pending),
            }
        }
        Ok(_) => Ok(Deletion::Done),
        Err(kube::Error::Api(status)) if status.is_not_found() || status.is_conflict() => Ok(Deletion::Done),
        Err(error) => Err(request_error("delete the StatefulSet without its pods")(error)),
    }
}

fn sets(context: &Context, set: &StatefulSet) -> Api<StatefulSet> {
    Api::namespaced(context.client.clone(), &set.namespace_any())
}

/// Deletes the StatefulSet without its pods, if only a new one can have the wanted size of volumes.
pub(crate) async fn delete_stateful_set_for_resize(
    context: &Context,
    caches: &Caches,
    etcd: &Etcd,
    wanted: &StatefulSet,
) -> Result<(), ChildError> {
    // Another size than that of the spec may come from an outdated cache, and the API server refuses it then.
    if capacity(wanted) != etcd.spec.storage_capacity().ok() {
        return Ok(());
    }
    let existing = cached_child(&caches.stateful_sets, wanted)?;
    let Some(existing) = existing.filter(|set| is_controlled_by(set, etcd)) else {
        return Ok(());
    };
    match delete_if_resized(context, &existing, wanted).await? {
        Deletion::Done => Ok(()),
        Deletion::Pending => Err(ChildError::PredecessorLeft(kind_and_name(wanted))),
    }
}

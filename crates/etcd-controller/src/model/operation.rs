//! What users request of an Etcd, by annotation or with a new spec.

use api::{
    Namespaced,
    labels::{
        self,
        annotation::{
            OPERATION, OPERATION_DROP_OLD_CA, OPERATION_LEGACY, OPERATION_RECONCILE, OPERATION_ROTATE_CA,
        },
    },
    v1alpha1::Etcd,
};
use kube::{
    Api, Client, ResourceExt as _,
    api::{Patch, PatchParams},
};
use operator::{RequestError, request_error};
use serde_json::json;
use tracing::debug;

/// The key of the annotation that requests a reconcile, in either spelling; `None` if there is no request.
pub(crate) fn requested_operation(etcd: &Etcd) -> Option<&'static str> {
    annotation_with(etcd, OPERATION_RECONCILE)
}

/// Whether an annotation asks to replace this Etcd's managed CAs, or to drop the old ones.
pub(crate) fn has_ca_request(etcd: &Etcd) -> bool {
    [OPERATION_ROTATE_CA, OPERATION_DROP_OLD_CA]
        .iter()
        .any(|value| annotation_with(etcd, value).is_some())
}

fn annotation_with(etcd: &Etcd, operation: &str) -> Option<&'static str> {
    let annotations = etcd.annotations();
    [OPERATION, OPERATION_LEGACY]
        .into_iter()
        .find(|name| annotations.get(*name).is_some_and(|value| value == operation))
}

/// Removes the annotation if it still requests `operation`. If the spec has changed since, it stays for the next
/// reconcile.
pub(crate) async fn clear(client: &Client, etcd: &Etcd, operation: &str) -> Result<(), RequestError> {
    const ACTION: &str = "remove the operation annotation";
    let api = Api::<Etcd>::namespaced(client.clone(), &etcd.namespace_any());
    let name = etcd.name_any();
    let mut requested = annotation_with(etcd, operation);
    while let Some(annotation) = requested {
        let current = api.get_opt(&name).await.map_err(request_error(ACTION))?;
        let same_spec = |current: &Etcd| {
            (current.uid(), current.metadata.generation) == (etcd.uid(), etcd.metadata.generation)
        };
        // Somebody may have asked for another operation meanwhile.
        let is_same = |current: &Etcd| {
            same_spec(current) && current.annotations().get(annotation) == etcd.annotations().get(annotation)
        };
        let Some(current) = current.filter(is_same) else {
            return Ok(());
        };
        // The resource version is an optimistic lock: a request for a newer spec must not be removed.
        let patch = Patch::Merge(json!({"metadata": {
            "resourceVersion": current.resource_version(),
            "annotations": {annotation: null},
        }}));
        match api.patch(&name, &PatchParams::default(), &patch).await {
            Ok(patched) => requested = annotation_with(&patched, operation),
            Err(kube::Error::Api(status)) if status.is_conflict() => {}
            Err(kube::Error::Api(status)) if status.is_not_found() => return Ok(()),
            Err(error) => return Err(request_error(ACTION)(error)),
        }
    }
    Ok(())
}

/// Whether the spec must not be reconciled, and no pod be replaced.
pub(crate) fn is_suspended(etcd: &Etcd) -> bool {
    let annotation = labels::annotation::SUSPEND_SPEC_RECONCILE;
    let is_suspended = etcd.annotations().contains_key(annotation);
    if is_suspended {
        debug!("suspended by annotation");
    }
    is_suspended
}

pub(crate) fn observed_generation(etcd: &Etcd) -> Option<i64> {
    etcd.status.as_ref()?.observed_generation
}

/// Whether the current generation of the spec has been reconciled completely before.
pub(crate) fn is_observed(etcd: &Etcd) -> bool {
    let observed = observed_generation(etcd);
    observed.is_some() && observed == etcd.metadata.generation
}

/// Whether the spec is to be applied now. Without `auto_reconcile`, an annotation has to request that, unless the Etcd
/// is new. During a recovery, objects are repaired, but a new spec waits.
pub(crate) fn may_reconcile_spec(etcd: &Etcd, auto_reconcile: bool) -> bool {
    let is_new = observed_generation(etcd).is_none();
    let is_wanted = auto_reconcile || is_new || requested_operation(etcd).is_some();
    is_wanted && (etcd.recovery().is_none() || is_observed(etcd))
}

//! Enlarges the volumes of a running cluster. The claims are enlarged directly. The StatefulSet has their size too, for
//! claims that it creates later, but in a field that can't be changed. So the StatefulSet is created again, and its pods
//! keep running.

use api::{names, quantity, v1alpha1::Etcd};
use k8s_openapi::{
    api::{apps::v1::StatefulSet, core::v1::PersistentVolumeClaim},
    apimachinery::pkg::api::resource::Quantity,
};
use kube::{
    Api, Client, ResourceExt as _,
    api::{Patch, PatchParams, PostParams},
};
use operator::{Context, RequestError, request_error};
use serde_json::json;
use service::Reason as _;
use tracing::info;

use crate::{
    build::stateful_set::stateful_set,
    children::claims::own_claim,
    cluster::{Plan, ValidatedCluster},
    context::StepContext,
    error::{ChildError, ReconcileError, ValidateError},
    observe::stateful_set::{STORAGE, capacity, replicas, requested_storage},
    progress::Progress,
};

/// Enlarges the claims if the spec has another size than the StatefulSet. If they can't be enlarged, or the
/// StatefulSet couldn't be created again, `plan` gets the old size, so that all other changes are applied. An Etcd
/// that hibernates keeps its volumes as they are until it wakes up.
pub(crate) async fn grow_volumes(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    cluster: &ValidatedCluster,
    plan: &mut Plan,
) -> Result<Progress, ReconcileError> {
    let (set, wanted) = (ctx.caches.stateful_set(etcd), cluster.volume.capacity);
    let current = set.as_ref().and_then(capacity).unwrap_or(wanted);
    if wanted < current {
        return Err(ValidateError::VolumeShrinks {
            current: quantity::from_bytes(current).0,
            wanted: quantity::from_bytes(wanted).0,
        }
        .into());
    }
    plan.capacity = current;
    if plan.replicas == 0 {
        return Ok(Progress::Done);
    }
    let size = quantity::from_bytes(wanted);
    let first = if current != wanted {
        0
    } else if cluster.has_formed {
        // Members that are added may find the volumes of earlier ones, with the size that was wanted then.
        set.as_ref().map_or(0, replicas)
    } else {
        plan.replicas
    };
    for ordinal in first..plan.replicas {
        let claim = names::volume_claim(&cluster.volume.claim_template, &cluster.name, ordinal);
        let existing = match own_claim(ctx.client(), etcd, &claim).await {
            Ok(Some(existing)) => existing,
            Err(error @ ChildError::ForeignClaim(_)) if current != wanted => {
                return Ok(Progress::Blocked {
                    code: error.reason(),
                    description: error.to_string(),
                });
            }
            Ok(None) | Err(ChildError::ForeignClaim(_)) => continue,
            Err(error) => return Err(error.into()),
        };
        if let Some(refusal) = enlarge(ctx.client(), &existing, &size).await? {
            return Ok(Progress::Blocked {
                code: "VolumeNotEnlarged",
                description: format!(
                    "PersistentVolumeClaim {claim} can't be enlarged to {}: {refusal}. Everything else is \
                     applied: take the new storageCapacity back, or have the storage class allow it",
                    size.0
                ),
            });
        }
    }
    if current == wanted {
        return Ok(Progress::Done);
    }
    plan.capacity = wanted;
    if let Err(refusal) = check_creation(ctx.operator, &stateful_set(cluster, plan)).await? {
        plan.capacity = current;
        return Ok(Progress::Blocked {
            code: "VolumeNotEnlarged",
            description: format!(
                "the volumes have {} now, but the StatefulSet can't be created again with that size: {refusal}. \
                 Everything else is applied: correct what the API server refuses",
                size.0
            ),
        });
    }
    Ok(Progress::Done)
}

/// Requests more storage for a claim, unless it has that already. Returns why the API server refuses it.
async fn enlarge(
    client: &Client,
    claim: &PersistentVolumeClaim,
    size: &Quantity,
) -> Result<Option<String>, RequestError> {
    let is_smaller = |requested| quantity::bytes(size).is_ok_and(|size| requested < size);
    if !requested_storage(claim).is_none_or(is_smaller) {
        return Ok(None);
    }
    let api =
        Api::<PersistentVolumeClaim>::namespaced(client.clone(), &claim.namespace().unwrap_or_default());
    let name = &claim.name_any();
    // The UID keeps the patch from another claim that has got the name since.
    let patch = Patch::Merge(json!({
        "metadata": {"uid": claim.uid()}, "spec": {"resources": {"requests": {STORAGE: size}}},
    }));
    match api.patch(name, &PatchParams::default(), &patch).await {
        Ok(_) => {
            info!(claim = name, size = size.0, "enlarged a volume");
            Ok(None)
        }
        Err(kube::Error::Api(status)) if matches!(status.code, 403 | 422) => Ok(Some(status.message)),
        Err(error) => {
            let action = format!("enlarge PersistentVolumeClaim {name}");
            Err(request_error(action)(error))
        }
    }
}

/// Has the API server check whether it would create the StatefulSet: policies and quotas may have changed since it was
/// created. The inner error is the refusal.
async fn check_creation(context: &Context, wanted: &StatefulSet) -> Result<Result<(), String>, RequestError> {
    let mut probe = wanted.clone();
    // The name is taken.
    probe.metadata.generate_name = probe.metadata.name.take().map(|name| format!("{name}-"));
    let params = PostParams {
        dry_run: true,
        ..PostParams::default()
    };
    let api = Api::<StatefulSet>::namespaced(context.client.clone(), &wanted.namespace().unwrap_or_default());
    match api.create(&params, &probe).await {
        Ok(_) => Ok(Ok(())),
        Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 422) => Ok(Err(status.message)),
        Err(error) => Err(request_error("check the StatefulSet")(error)),
    }
}

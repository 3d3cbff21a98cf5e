//! Brings the members' claims to the size in the spec. The StatefulSet has that size too, for claims that it creates
//! later, but in a field that can't be changed. So the StatefulSet is created again, and its pods keep running.

use api::{conditions::data_volumes_ready, labels::annotation, names, quantity, v1alpha1::Etcd};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::{
    Client, ResourceExt as _,
    api::{Patch, PatchParams},
};
use operator::{RequestError, children::delete, request_error};
use serde_json::json;
use service::Reason;
use tracing::info;

use crate::{
    build::stateful_set::stateful_set,
    children::claims::own_claim,
    cluster::{Layout, ValidatedCluster},
    context::StepContext,
    error::{ChildError, ReconcileError, ValidateError},
    observe::{
        pods::{list_pods, pod_of},
        stateful_set::{STORAGE, capacity},
    },
    operation::is_observed,
    plan::volumes::{ClaimStep, has_size, next_step},
    progress::Progress,
    requests::{beside, delete_unchanged, try_create},
};

const NOT_ENLARGED: &str = "VolumeNotEnlarged";

/// Changes the claims that differ from the spec. If that isn't possible, or the StatefulSet couldn't be created again,
/// `layout` gets the old size, so that all other changes are applied. An Etcd that hibernates keeps its volumes as they
/// are until it wakes up.
pub(crate) async fn resize_volumes(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    cluster: &ValidatedCluster,
    layout: &mut Layout,
) -> Result<Progress, ReconcileError> {
    let (set, wanted) = (ctx.caches.stateful_set(etcd), cluster.volume.capacity);
    let current = set.as_ref().and_then(capacity).unwrap_or(wanted);
    layout.capacity = current;
    let is_edited = current != wanted || (set.is_some() && !is_observed(etcd));
    if layout.replicas == 0 || !(is_edited || may_differ(etcd)) {
        return Ok(Progress::Done);
    }
    let mut claims = Vec::new();
    for ordinal in 0..layout.replicas {
        let name = names::volume_claim(&cluster.volume.claim_template, &cluster.name, ordinal);
        match own_claim(ctx.client(), etcd, &name).await {
            Ok(Some(claim)) => claims.push((ordinal, claim)),
            Err(error @ ChildError::ForeignClaim(_)) if current != wanted => return Ok(blocked(&error)),
            Ok(None) | Err(ChildError::ForeignClaim(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    if wanted < current && !claims.is_empty() && claims.iter().all(|(_, claim)| has_size(claim, current)) {
        return Ok(blocked(&ValidateError::VolumeShrinks {
            current: quantity::from_bytes(current).0,
            wanted: quantity::from_bytes(wanted).0,
        }));
    }
    let mut progress = Progress::Done;
    for (ordinal, claim) in &claims {
        progress = progress.and(match next_step(claim, &cluster.volume, is_edited) {
            ClaimStep::Keep => Progress::Done,
            ClaimStep::Request(size) => request(ctx.client(), claim, size).await?,
            ClaimStep::Replace => {
                // Until the StatefulSet has the new size, it would create the same claim again.
                if current == wanted {
                    delete_unbound(ctx.client(), etcd, claim, *ordinal).await?;
                }
                Progress::UnderWay("claims that never got a volume are created again".to_owned())
            }
        });
    }
    if current == wanted || matches!(progress, Progress::Blocked { .. }) {
        return Ok(progress);
    }
    layout.capacity = wanted;
    // Policies and quotas may have changed since the StatefulSet was created. Its own name is taken.
    let mut probe = stateful_set(cluster, layout);
    probe.metadata.generate_name = probe.metadata.name.take().map(|name| format!("{name}-"));
    if let Some(refusal) = try_create(&beside(ctx.client(), etcd), &probe, true).await? {
        layout.capacity = current;
        return Ok(Progress::Blocked {
            code: NOT_ENLARGED,
            description: format!(
                "the claims request {} now, but the StatefulSet can't be created again with that size: {refusal}. \
                 Everything else is applied: correct what the API server refuses",
                quantity::from_bytes(wanted).0
            ),
        });
    }
    Ok(progress)
}

/// Whether claims may differ from a spec that was applied before. Only the custodian watches them.
fn may_differ(etcd: &Etcd) -> bool {
    etcd.condition(data_volumes_ready::TYPE).is_some_and(|volumes| {
        !matches!(
            volumes.reason.as_str(),
            data_volumes_ready::BOUND | data_volumes_ready::CLAIM_NOT_FOUND
        )
    })
}

fn blocked(error: &impl Reason) -> Progress {
    Progress::Blocked {
        code: error.reason(),
        description: error.to_string(),
    }
}

/// Sets the size that a claim requests. Blocked if the API server refuses it.
async fn request(
    client: &Client,
    claim: &PersistentVolumeClaim,
    size: u64,
) -> Result<Progress, RequestError> {
    let (name, size) = (claim.name_any(), quantity::from_bytes(size).0);
    // The UID keeps the patch from another claim that has got the name since.
    let patch = Patch::Merge(json!({
        "metadata": {"uid": claim.uid(), "annotations": {annotation::RESIZED_AT: Timestamp::now()}},
        "spec": {"resources": {"requests": {STORAGE: size}}},
    }));
    let api = beside::<PersistentVolumeClaim>(client, claim);
    match api.patch(&name, &PatchParams::default(), &patch).await {
        Ok(_) => {
            info!(claim = name, size, "requested another size of a volume");
            Ok(Progress::Done)
        }
        Err(kube::Error::Api(status)) if matches!(status.code, 403 | 422) => Ok(Progress::Blocked {
            code: NOT_ENLARGED,
            description: format!(
                "PersistentVolumeClaim {name} can't be enlarged to {size}: {}. Everything else is applied: set \
                 storageCapacity to the size of the volumes, or have the storage class allow it",
                status.message
            ),
        }),
        Err(error) => Err(request_error(format!("resize PersistentVolumeClaim {name}"))(
            error,
        )),
    }
}

/// Deletes a claim unless it was bound since it was read, and the pod that waits for it.
async fn delete_unbound(
    client: &Client,
    etcd: &Etcd,
    claim: &PersistentVolumeClaim,
    ordinal: u32,
) -> Result<(), RequestError> {
    if delete_unchanged(client, claim).await? {
        info!(
            claim = claim.name_any(),
            "deleted a claim that never got a volume"
        );
        if let Some(pod) = pod_of(etcd, &list_pods(client, etcd).await?, ordinal) {
            delete(client, pod).await?;
        }
    }
    Ok(())
}

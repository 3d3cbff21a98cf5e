//! Brings the members' claims to the size in the spec. The StatefulSet has that size too, for claims that it creates
//! later, but in a field that can't be changed. So the StatefulSet is created again, and its pods keep running.

mod decision;

use api::{Namespaced, conditions::data_volumes_ready, labels::annotation, names, quantity, v1alpha1::Etcd};
use jiff::Timestamp;
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::PersistentVolumeClaim};
use kube::{
    Api, Client, ResourceExt as _,
    api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions},
};
use operator::{Context, RequestError, children::delete, request_error};
use serde_json::json;
use service::Reason;
use tracing::info;

use self::decision::{ClaimStep, has_size, next_step};
use crate::{
    build::stateful_set::stateful_set,
    children::claims::own_claim,
    cluster::{Plan, ValidatedCluster},
    context::StepContext,
    error::{ChildError, ReconcileError, ValidateError},
    observe::{
        pods::list_pods,
        stateful_set::{STORAGE, capacity},
    },
    operation::is_observed,
    progress::Progress,
};

const NOT_ENLARGED: &str = "VolumeNotEnlarged";

/// Changes the claims that differ from the spec. If that isn't possible, or the StatefulSet couldn't be created again,
/// `plan` gets the old size, so that all other changes are applied. An Etcd that hibernates keeps its volumes as they
/// are until it wakes up.
pub(crate) async fn resize_volumes(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    cluster: &ValidatedCluster,
    plan: &mut Plan,
) -> Result<Progress, ReconcileError> {
    let (set, wanted) = (ctx.caches.stateful_set(etcd), cluster.volume.capacity);
    let current = set.as_ref().and_then(capacity).unwrap_or(wanted);
    plan.capacity = current;
    let is_edited = current != wanted || (set.is_some() && !is_observed(etcd));
    if plan.replicas == 0 || !(is_edited || may_differ(etcd)) {
        return Ok(Progress::Done);
    }
    let mut claims = Vec::new();
    for ordinal in 0..plan.replicas {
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
    plan.capacity = wanted;
    if let Err(refusal) = check_creation(ctx.operator, &stateful_set(cluster, plan)).await? {
        plan.capacity = current;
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
    match api_of(client, claim)
        .patch(&name, &PatchParams::default(), &patch)
        .await
    {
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
    let params = DeleteParams::default().preconditions(Preconditions {
        uid: claim.uid(),
        resource_version: claim.resource_version(),
    });
    let name = claim.name_any();
    match api_of(client, claim).delete(&name, &params).await {
        Ok(_) => info!(claim = name, "deleted a claim that never got a volume"),
        Err(kube::Error::Api(status)) if status.is_not_found() || status.is_conflict() => return Ok(()),
        Err(error) => {
            return Err(request_error(format!("delete PersistentVolumeClaim {name}"))(
                error,
            ));
        }
    }
    let (pods, name) = (
        list_pods(client, etcd).await?,
        names::pod(&etcd.name_any(), ordinal),
    );
    if let Some(pod) = pods.iter().find(|pod| pod.name_any() == name) {
        delete(client, pod).await?;
    }
    Ok(())
}

fn api_of(client: &Client, claim: &PersistentVolumeClaim) -> Api<PersistentVolumeClaim> {
    Api::namespaced(client.clone(), &claim.namespace_any())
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
    let api = Api::<StatefulSet>::namespaced(context.client.clone(), &wanted.namespace_any());
    match api.create(&params, &probe).await {
        Ok(_) => Ok(Ok(())),
        Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 422) => Ok(Err(status.message)),
        Err(error) => Err(request_error("check the StatefulSet")(error)),
    }
}

//! Gives a member a new volume: it is removed from the cluster, and its claim and its pod are deleted. The StatefulSet
//! creates both again, and the member joins.

use api::{OrderChange, names, v1alpha1::Etcd};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::{Resource as _, ResourceExt as _};
use operator::{RequestError, children::delete};
use steward_client::{locator, members::remove_member};
use tracing::info;

use super::membership::drain;
use crate::{
    model::{error::ReconcileError, progress::Progress},
    objects::{
        context::StepContext,
        read::{
            claims::Mark,
            pods::{pod_of, runs_steward},
        },
        requests::get,
        write::{claims::mark_claim, members::annotate_member},
    },
    observe::Observed,
};

/// Action of the Events.
pub(crate) const ACTION: &str = "ReplaceVolume";

/// The removal comes first, because it fails unless the other members have a quorum, and with it all that was written.
pub(crate) async fn replace_volume(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    pods: &[Pod],
    ordinal: u32,
    claim: Option<&PersistentVolumeClaim>,
) -> Result<(), ReconcileError> {
    let own_pod = names::pod(&etcd.name_any(), ordinal);
    let stewards: Vec<_> = pods
        .iter()
        .filter(|pod| runs_steward(pod) && pod.name_any() != own_pod)
        .filter_map(|pod| locator::in_pod(etcd, &pod.name_any()))
        .collect();
    remove_member(ctx.stewards, &stewards, &member_name(etcd, ordinal)).await?;
    if let Some(claim) = claim {
        delete(ctx.client(), claim).await?;
    }
    // Also if it has changed since: it must not go on with a claim that is being deleted.
    if let Some(pod) = pod_of(etcd, pods, ordinal) {
        delete(ctx.client(), pod).await?;
    }
    Ok(())
}

/// Replaces the volume of a member that was ordered to leave, after its clients have moved. To be repeated until the
/// claim is gone.
pub(crate) async fn replace_outdated_volume(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    pods: &[Pod],
    ordinal: u32,
    claim: &PersistentVolumeClaim,
) -> Result<Progress, ReconcileError> {
    let (name, is_new) = (
        member_name(etcd, ordinal),
        claim.metadata.deletion_timestamp.is_none(),
    );
    if is_new && let Some(draining) = drain(ctx, etcd, ordinal, &name).await {
        return Ok(draining);
    }
    match replace_volume(ctx, etcd, pods, ordinal, Some(claim)).await {
        Err(ReconcileError::Steward(error)) => {
            return Ok(Progress::blocked_by(
                &format!("member {name} keeps its old volume"),
                &error,
            ));
        }
        replaced => replaced?,
    }
    // Until it votes again, the member must not count for the quorum in the status and the disruption budget.
    annotate_member(
        ctx,
        etcd,
        &name,
        &OrderChange::JoinsAsLearner,
        "have a member join again",
    )
    .await?;
    let note = format!("{name} gets a new volume, as the spec wants it");
    if is_new {
        info!(
            member = name,
            claim = claim.name_any(),
            "replaced an outdated volume"
        );
        let events = ctx.operator.events.related_to(claim.object_ref(&()));
        events.normal(etcd, ACTION, "VolumeReplaced", note.clone()).await;
    }
    Ok(Progress::Preparing(note))
}

/// Lets members that the Etcd wants join again while its spec isn't applied. Their replacement can't go on then, and a
/// recovery waits for them. A pod that terminates must not join any more.
pub(crate) async fn withdraw_orders(ctx: StepContext<'_>, seen: &Observed<'_>) -> Result<(), RequestError> {
    let etcd = seen.etcd;
    for ordinal in 0..etcd.spec.replicas.unsigned_abs() {
        let name = member_name(etcd, ordinal);
        if seen.is_ordered_to_leave(&name) {
            let pod: Option<Pod> = get(ctx.client(), etcd, &names::pod(&etcd.name_any(), ordinal)).await?;
            if pod.is_none_or(|pod| pod.metadata.deletion_timestamp.is_none()) {
                end_turn(ctx, etcd, ordinal).await?;
                annotate_member(ctx, etcd, &name, &OrderChange::Stays, "let a member stay").await?;
            }
        }
    }
    Ok(())
}

/// Has the rollout choose this member anew, once all serve: after a recovery, the others may be missing.
async fn end_turn(ctx: StepContext<'_>, etcd: &Etcd, ordinal: u32) -> Result<(), RequestError> {
    let name = names::volume_claim(etcd.volume_claim_template(), &etcd.name_any(), ordinal);
    let claim: Option<PersistentVolumeClaim> = get(ctx.client(), etcd, &name).await?;
    if let Some(claim) = claim
        && Mark::of(&claim) == Some(Mark::Leaving)
        && claim.metadata.deletion_timestamp.is_none()
    {
        mark_claim(ctx.client(), &claim, Some(Mark::Outdated)).await?;
    }
    Ok(())
}

fn member_name(etcd: &Etcd, ordinal: u32) -> String {
    names::member(&etcd.name_any(), etcd.spec.member_name_prefix.as_deref(), ordinal)
}

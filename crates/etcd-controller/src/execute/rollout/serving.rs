//! Stops a member that serves: its successor is tried first, the stop is announced, and the leadership is moved.

use std::{sync::Arc, time::Duration};

use api::{
    OrderChange,
    v1alpha1::{Etcd, EtcdMember},
};
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::Pod};
use kube::ResourceExt as _;
use operator::{RequestError, cache::decoded};
use service::clock;
use steward_client::{StewardCalls, StewardError, locator};
use tracing::info;

use super::{
    ASK_AGAIN_AFTER, Attempt, NEXT_STEP_AFTER, SILENT_MEMBER_INTERVAL,
    limit::RolloutLimit,
    member::{Member, may_restart},
    obstacle::Obstacle,
    outdated_volumes, pause_rollout,
    preflight::{self, Verdict},
    replace, successor,
};
use crate::{
    execute::actions::version::prepare_data_for_template,
    model::{error::ReconcileError, progress::Progress},
    objects::{
        context::StepContext,
        read::{
            claims::{Claims, Mark},
            member_objects::read_records,
            pods::{is_ready, is_settled, list_pods, pod_of, runs_steward},
        },
        setup::is_template_unused,
        write::{claims::mark_claim, members::annotate_member},
    },
};

/// What a step of the rollout has observed.
#[derive(Clone, Copy)]
pub(super) struct Cluster<'a> {
    pub(super) set: &'a StatefulSet,
    pub(super) pods: &'a [Pod],
    pub(super) members: &'a [Member],
    pub(super) outdated: &'a Claims,
}

/// To be called for the next member of a rollout, while all members serve.
pub(super) async fn take_turn(
    ctx: StepContext<'_>,
    limit: &RolloutLimit,
    etcd: &Etcd,
    cluster: Cluster<'_>,
    member: &Member,
) -> Result<Attempt, ReconcileError> {
    if let Some(held_up) = try_successor(ctx, limit, etcd, cluster, member).await? {
        return Ok(held_up);
    }
    // An update that is taken back may have reached all members meanwhile.
    Ok(match prepare_data_for_template(ctx, etcd).await {
        Progress::Done => Attempt::Continue(Some(stop(ctx, etcd, cluster, member).await?)),
        conversion => Attempt::HeldUp(Obstacle::conversion(&conversion), ASK_AGAIN_AFTER),
    })
}

/// Stops a member that serves, for a new volume or a new pod. Returns when to continue.
async fn stop(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    cluster: Cluster<'_>,
    member: &Member,
) -> Result<Duration, ReconcileError> {
    if let Some(claim) = outdated_volumes::claim_of(member, cluster.outdated) {
        let mut others = cluster
            .members
            .iter()
            .filter(|other| other.ordinal != member.ordinal);
        let has_settled = |other: &Member| {
            pod_of(etcd, cluster.pods, other.ordinal).is_some_and(|pod| is_settled(pod, clock::now()))
        };
        if !others.all(has_settled) {
            return Ok(SILENT_MEMBER_INTERVAL);
        }
        if !may_stop(ctx, etcd, member).await? {
            return Ok(ASK_AGAIN_AFTER);
        }
        mark_claim(ctx.client(), claim, Some(Mark::Leaving)).await?;
        return Ok(NEXT_STEP_AFTER);
    }
    if cluster.members.len() > 1 {
        return replace_serving(ctx, etcd, cluster.pods, cluster.members, member).await;
    }
    // No other member has to give way, but druidctl tells the outage from a fault by this.
    announce(ctx, etcd, member).await?;
    replace(ctx.operator, etcd, cluster.pods, member, "it is the only member").await?;
    Ok(NEXT_STEP_AFTER)
}

/// Tries in a preflight pod what no member has run yet: the template, or a volume like the member's next one. `None` if the
/// member may be stopped.
async fn try_successor(
    ctx: StepContext<'_>,
    limit: &RolloutLimit,
    etcd: &Etcd,
    cluster: Cluster<'_>,
    member: &Member,
) -> Result<Option<Attempt>, ReconcileError> {
    let Some(old) = pod_of(etcd, cluster.pods, member.ordinal) else {
        return Ok(Some(Attempt::Continue(None)));
    };
    let (new, is_alone) = (
        successor::successor(cluster.set, member.ordinal),
        cluster.members.len() == 1,
    );
    // A member that serves on a new volume has proven the class and the size. On prepared disks, each trial uses one up.
    let tries_volume = outdated_volumes::claim_of(member, cluster.outdated).is_some()
        && cluster.outdated.len() == cluster.members.len();
    let (new, keeps) = if tries_volume {
        (
            outdated_volumes::with_new_volumes(new, cluster.set),
            format!("member {} keeps its old volume", member.name),
        )
    } else if !is_template_unused(cluster.set) {
        return Ok(None);
    } else if is_alone {
        (new, "the only member keeps its old pod".to_owned())
    } else {
        (new, "the members keep their old pods".to_owned())
    };
    Ok(
        match Box::pin(preflight::check(ctx.client(), etcd, old, &new)).await? {
            Verdict::Clear => None,
            // A quota needn't have room for the trial where the others serve meanwhile, and the change can be rolled back.
            Verdict::Refused(_) if !is_alone && !tries_volume => None,
            Verdict::Pending => Some(Attempt::HeldUp(
                Obstacle::preflight(&keeps, None),
                SILENT_MEMBER_INTERVAL,
            )),
            Verdict::Failed(fault) | Verdict::Refused(fault) => {
                pause_rollout(ctx.caches, limit, etcd);
                Some(Attempt::HeldUp(
                    Obstacle::preflight(&keeps, Some(&fault)),
                    ASK_AGAIN_AFTER,
                ))
            }
        },
    )
}

/// Replaces the pod of a member that serves, while all others serve too. Returns when to continue.
async fn replace_serving(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    pods: &[Pod],
    members: &[Member],
    member: &Member,
) -> Result<Duration, ReconcileError> {
    if !may_stop(ctx, etcd, member).await? {
        return Ok(ASK_AGAIN_AFTER);
    }
    let why = hand_over(ctx.stewards, etcd, pods, member).await?;
    // A node may have been drained in the meantime, or a container may have crashed.
    let current = list_pods(ctx.client(), etcd).await?;
    let is_unchanged = |pod: &Pod| {
        let is_terminating = pod.metadata.deletion_timestamp.is_some();
        !is_terminating
            && pods
                .iter()
                .any(|before| before.uid() == pod.uid() && is_ready(before) == is_ready(pod))
    };
    if members
        .iter()
        .all(|member| pod_of(etcd, &current, member.ordinal).is_some_and(is_unchanged))
    {
        replace(ctx.operator, etcd, &current, member, &why).await?;
    }
    Ok(NEXT_STEP_AFTER)
}

/// Whether a member that serves may be stopped, which this announces.
async fn may_stop(ctx: StepContext<'_>, etcd: &Etcd, member: &Member) -> Result<bool, RequestError> {
    let is_announced = announce(ctx, etcd, member).await?;
    if !is_announced {
        info!("a rollout waits for a member that restarts its etcd");
    }
    Ok(is_announced)
}

/// Announces the replacement of a pod that serves. Returns false if a steward has announced that it restarts
/// its etcd for a new configuration. Stewards check for this announcement in the same way, after their own:
/// since the API server orders the writes, at least one side sees the other and gives way.
async fn announce(ctx: StepContext<'_>, etcd: &Etcd, member: &Member) -> Result<bool, RequestError> {
    record_stop(ctx, etcd, member).await?;
    let records = decoded(read_records(ctx.client(), etcd, ctx.member_objects(etcd)).await?);
    let restarts = |record: &Arc<EtcdMember>| record.name_any() != member.name && may_restart(record);
    Ok(!records.iter().any(restarts))
}

/// The limit of a rollback counts from this time.
pub(super) async fn record_stop(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    member: &Member,
) -> Result<(), RequestError> {
    let announcement = OrderChange::PodReplacedAt(clock::now());
    let action = "announce the replacement of a pod";
    annotate_member(ctx, etcd, &member.name, &announcement, action).await
}

/// Has the leader move the leadership. Returns why the pod may be replaced.
async fn hand_over(
    stewards: &dyn StewardCalls,
    etcd: &Etcd,
    pods: &[Pod],
    member: &Member,
) -> Result<String, StewardError> {
    // Without a steward that can do it, etcd moves the leadership itself when it is stopped.
    let steward = pod_of(etcd, pods, member.ordinal)
        .filter(|pod| member.is_leader() && runs_steward(pod))
        .and_then(|pod| locator::in_pod(etcd, &pod.name_any()));
    Ok(match steward {
        Some(steward) => match stewards.move_leader(&steward.target).await {
            Err(error) if error.is_unsupported() => "all members serve".to_owned(),
            moved => format!("all members serve, and {} leads now", moved?.leader),
        },
        None => "all members serve".to_owned(),
    })
}

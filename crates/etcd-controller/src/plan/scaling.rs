//! Changes the number of members. A cluster is scaled out by learners, scaled in one member at a time, and
//! hibernates after a final snapshot.
//!
//! Each reconcile takes at most one step, and all state is that of the cluster: scaling continues after a crash
//! between any two steps, and can be taken back at any time.

mod decision;
mod founders;
pub(super) mod hibernation;

use std::sync::Arc;

use api::{
    MemberOrders,
    capability::Capability,
    names,
    v1alpha1::{Etcd, EtcdMember, MemberRole},
};
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetStatus};
use kube::ResourceExt as _;
use operator::{
    RequestError,
    cache::decoded,
    children::{delete, is_controlled_by},
};
use steward_client::{locator, members::remove_member};
use tracing::info;

use self::{
    decision::{ScalingStep, Size, next_step},
    founders::must_start_over,
    hibernation::{hibernate, take_back},
};
use super::{capabilities, snapshot::attempts::SnapshotAttempts};
use crate::{
    children::claims::delete_claim,
    cluster::{ClientEndpoints, Plan, ValidatedCluster},
    context::StepContext,
    error::{ReconcileError, ValidateError},
    observe::stateful_set::replicas,
    operation::is_observed,
    progress::Progress,
};

/// Takes the next step towards the wanted size, and sets how many members `plan` runs until then.
pub(crate) async fn scale(
    ctx: StepContext<'_>,
    attempts: &SnapshotAttempts,
    etcd: &Etcd,
    cluster: &ValidatedCluster,
    plan: &mut Plan,
) -> Result<Progress, ReconcileError> {
    let members = decoded(ctx.caches.members_of(etcd));
    let size = observe_size(ctx, etcd, cluster).await?;
    plan.replicas = size.running;
    take_back(ctx, etcd).await?;

    let progress = match next_step(size) {
        ScalingStep::Run(replicas) => {
            plan.replicas = replicas;
            progress_with(size, replicas)
        }
        ScalingStep::Remove(ordinal) => remove_last(ctx, etcd, cluster, plan, ordinal).await?,
        ScalingStep::Hibernate => {
            let step = hibernate(ctx, attempts, etcd).await?;
            if step.keeps_clients {
                plan.client_endpoints = ClientEndpoints::Ready;
            }
            if !step.keeps_pods {
                plan.replicas = 0;
            }
            step.progress
        }
        ScalingStep::Refuse => {
            return Err(ValidateError::NotFormed {
                replicas: size.wanted,
                running: size.running,
            }
            .into());
        }
    };
    let progress = match progress {
        // One of two members is about to leave, and until then each restart would cost the quorum.
        Progress::UnderWay(text) if size.wanted == 1 && plan.replicas == 2 => Progress::Preparing(text),
        progress => progress,
    };
    let is_joining = |ordinal| cluster.has_formed && is_joining(cluster, &members, ordinal, size.running);
    let voters = (0..plan.replicas)
        .filter(|ordinal| !is_joining(*ordinal) && plan.leaving != Some(*ordinal))
        .count();
    plan.voters = u32::try_from(voters).unwrap_or(u32::MAX);
    Ok(progress)
}

async fn observe_size(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    cluster: &ValidatedCluster,
) -> Result<Size, RequestError> {
    let members = ctx.caches.members_of(etcd);
    let ordinals = members
        .iter()
        .filter(|member| is_controlled_by(&***member, etcd))
        .filter_map(|member| {
            let prefix = cluster.member_name_prefix.as_deref();
            names::ordinal(&cluster.name, prefix, &member.name_any())
        });
    let (wanted, recorded) = (cluster.wanted_replicas, ordinals.max().map_or(0, |last| last + 1));
    let running = match &cluster.applied {
        Some(set) => replicas(set),
        // Pods outlive a StatefulSet that was deleted without them. They need a final snapshot too.
        None if wanted == 0 && !is_observed(etcd) => recorded,
        None => 0,
    };
    Ok(Size {
        wanted,
        running,
        recorded,
        // The last writes need a final snapshot, also those to a cluster that no member has recorded.
        has_formed: cluster.has_formed || (wanted == 0 && !cluster.is_forming),
        must_start_over: must_start_over(ctx, etcd, cluster).await?,
    })
}

/// Removes the last member from the cluster, then its pod, then its records.
async fn remove_last(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    cluster: &ValidatedCluster,
    plan: &mut Plan,
    ordinal: u32,
) -> Result<Progress, ReconcileError> {
    if let Some(waiting) = capabilities::wait_for(ctx, etcd, Capability::ScaleIn, "scaling in") {
        return Ok(waiting);
    }
    let name = cluster.member_name(ordinal);
    plan.leaving = Some(ordinal);
    let record = ctx.caches.member(&cluster.namespace, &name);
    let must_leave = record
        .as_deref()
        .is_some_and(|record| MemberOrders::of(record).leaves);
    if !must_leave && ordinal < plan.replicas {
        // It has a pod, and without the annotation its steward would have it join again.
        return Ok(Progress::UnderWay(format!(
            "member {name} is to leave the cluster"
        )));
    }
    let stewards: Vec<_> = (0..ordinal)
        .filter_map(|other| locator::in_pod(etcd, &names::pod(&cluster.name, other)))
        .collect();
    match remove_member(ctx.stewards, &stewards, &name).await {
        Ok(true) => {
            info!(member = name, "removed a member from the cluster");
            let note = format!("member {name} has left the cluster, which is scaled in");
            let events = &ctx.operator.events;
            events.normal(etcd, "Scale", "MemberRemoved", note).await;
        }
        Ok(false) => {}
        Err(error) => {
            let consequence = format!("member {name} can't leave the cluster");
            return Ok(Progress::blocked_by(&consequence, &error));
        }
    }
    plan.replicas = plan.replicas.min(ordinal);
    if ctx
        .caches
        .stateful_set(etcd)
        .is_some_and(|set| has_pod(&set, ordinal))
    {
        return Ok(Progress::UnderWay(format!(
            "member {name} has left the cluster, and its pod terminates"
        )));
    }
    if etcd.spec.deletes_claims_when_scaled() {
        let claim = names::volume_claim(etcd.volume_claim_template(), &cluster.name, ordinal);
        delete_claim(ctx.operator, etcd, &claim).await?;
    }
    delete_records(ctx, cluster, &name).await?;
    Ok(Progress::UnderWay(format!("member {name} has left the cluster")))
}

/// Deletes a member's Lease and EtcdMember. Its record goes last: as long as that exists, the removal is repeated.
async fn delete_records(
    ctx: StepContext<'_>,
    cluster: &ValidatedCluster,
    name: &str,
) -> Result<(), RequestError> {
    let client = ctx.client();
    if let Some(lease) = ctx.caches.leases.get(&cluster.namespace, name) {
        delete(client, &*lease).await?;
    }
    if let Some(member) = ctx.caches.members.get(&cluster.namespace, name) {
        delete(client, &*member).await?;
    }
    Ok(())
}

/// The progress of an Etcd that runs `replicas` members next.
fn progress_with(size: Size, replicas: u32) -> Progress {
    if replicas == size.wanted {
        Progress::Done
    } else if size.has_formed {
        Progress::UnderWay(format!(
            "the cluster wakes up with its {replicas} members, before it is scaled in"
        ))
    } else if replicas == 0 {
        Progress::WaitingForMembers(
            "the members haven't formed a cluster yet, and start over when all pods are gone".to_owned(),
        )
    } else {
        Progress::WaitingForMembers(format!(
            "the first {replicas} members form the cluster, before it is scaled out to {}",
            size.wanted
        ))
    }
}

/// Whether a member isn't a voter yet: scaling out has just created it, or it is a learner.
fn is_joining(cluster: &ValidatedCluster, members: &[Arc<EtcdMember>], ordinal: u32, running: u32) -> bool {
    let name = cluster.member_name(ordinal);
    let Some(member) = members.iter().find(|member| member.name_any() == name) else {
        return ordinal >= running;
    };
    let role = member.status.as_ref().and_then(|status| status.role.as_ref());
    role == Some(&MemberRole::Learner) || member.orders().joins_as_learner
}

/// Whether the pod of this ordinal exists or may still be created.
fn has_pod(set: &StatefulSet, ordinal: u32) -> bool {
    let is_observed = |status: &StatefulSetStatus| {
        status.observed_generation >= set.metadata.generation
            && u32::try_from(status.replicas).is_ok_and(|pods| pods <= ordinal)
    };
    replicas(set) > ordinal || !set.status.as_ref().is_some_and(is_observed)
}

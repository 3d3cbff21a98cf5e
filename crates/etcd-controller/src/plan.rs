//! Decides what to apply now for changes that take several reconciles: the number of members, the minor version of etcd,
//! and the size of the volumes.
//!
//! Planning also does what has to happen before the objects may change: it has stewards take a snapshot, remove a member
//! or convert data, and it enlarges and deletes claims.

pub(crate) mod broken_spec;
mod capabilities;
pub(crate) mod endpoints;
pub(crate) mod membership;
mod resize;
mod scaling;
pub(crate) mod snapshot;
pub(crate) mod version;

use api::{capability::Capability, v1alpha1::Etcd};

use self::{
    resize::resize_volumes,
    scaling::scale,
    snapshot::attempts::SnapshotAttempts,
    version::{change_version, raft_snapshots::RaftSnapshotProgress},
};
use crate::{
    cluster::{Plan, ValidatedCluster},
    context::StepContext,
    error::ReconcileError,
    observe::stateful_set::capacity,
    operation::is_observed,
    pending_update::RequestedUpdate,
    progress::Progress,
};

/// The result of planning.
pub(crate) struct Planned {
    pub(crate) plan: Plan,
    /// Which changes of the pod template a user has asked for.
    pub(crate) update: RequestedUpdate,
    /// How far the cluster is from its spec once the plan is applied.
    pub(crate) progress: Progress,
}

/// Takes the next step of each change. The plan starts from the spec, and each change holds back what the cluster isn't
/// prepared for yet.
pub(crate) async fn plan(
    ctx: StepContext<'_>,
    attempts: &SnapshotAttempts,
    raft_snapshots: &RaftSnapshotProgress,
    etcd: &Etcd,
    cluster: &ValidatedCluster,
) -> Result<Planned, ReconcileError> {
    let mut plan = Plan {
        member_objects: ctx.member_objects(etcd),
        ..Plan::settled(cluster)
    };

    let mut progress = scale(ctx, attempts, etcd, cluster, &mut plan).await?;
    endpoints::keep_clients_connected(ctx, etcd, cluster.applied.as_ref(), &mut plan).await?;
    // Without members, TLS is switched when the cluster wakes up.
    if plan.replicas > 0 && cluster.tls.peer != cluster.tls.wanted_peer {
        let waiting = capabilities::wait_for(ctx, etcd, Capability::SwitchPeerTls, "a switch of peer TLS");
        progress = progress.and(waiting.unwrap_or_else(|| cluster.tls.peer_progress()));
    }

    let set = ctx.caches.stateful_set(etcd);
    let update = RequestedUpdate::of(etcd, is_observed(etcd), &cluster.images.etcd, set.as_ref());
    let version_change = change_version(
        ctx,
        attempts,
        raft_snapshots,
        etcd,
        cluster,
        &mut plan,
        update.has_etcd_image(),
    )
    .await?;

    let may_grow = may_grow(cluster, &plan, &progress, &version_change);
    progress = progress.and(version_change);
    if may_grow {
        progress = progress.and(resize_volumes(ctx, etcd, cluster, &mut plan).await?);
    } else if let Some(current) = ctx.caches.stateful_set(etcd).as_ref().and_then(capacity) {
        // The API server would refuse the StatefulSet with another size.
        plan.capacity = current;
    }

    if plan.replicas > 0 {
        progress = progress.and(cluster.tls.rotation_progress());
    }
    Ok(Planned {
        plan,
        update,
        progress,
    })
}

/// Whether volumes can grow now. Other changes may wait for members that are down because their volumes are full.
fn may_grow(cluster: &ValidatedCluster, plan: &Plan, progress: &Progress, version_change: &Progress) -> bool {
    // The StatefulSet is created again for it, and must not forget with how many members the cluster forms.
    let keeps_founders = !cluster.has_formed && plan.replicas != cluster.wanted_replicas;
    let is_possible = matches!(
        progress,
        Progress::Done | Progress::WaitingForMembers(_) | Progress::Blocked { .. }
    );
    !keeps_founders && is_possible && matches!(version_change, Progress::Done | Progress::Blocked { .. })
}

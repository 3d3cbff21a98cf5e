//! The members that form a new cluster. etcd derives its ID from their peer URLs, so all have to start with the
//! same list: with two lists, there would be two clusters, or members that never join. The list is fixed as long
//! as a pod exists that may have started with it. If the spec needs another one, for example because the members
//! can't reach each other, all of them stop, and start over. Their stewards discard what etcd has stored if no
//! cluster has formed.

use api::{AppliedState, v1alpha1::Etcd};
use operator::RequestError;

use crate::{
    build::config::{initial_cluster, initial_cluster_of},
    cluster::ValidatedCluster,
    context::StepContext,
    observe::{dereference::cluster_of, pods::list_pods, stateful_set::replicas},
};

/// Whether no member may run, because pods are left that have started with another list, or may have.
pub(super) async fn must_start_over(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    cluster: &ValidatedCluster,
) -> Result<bool, RequestError> {
    if !cluster.is_forming || cluster.wanted_replicas == 0 {
        return Ok(false);
    }
    let Some(set) = &cluster.applied else {
        // Pods outlive a StatefulSet that was deleted without them.
        let configured = ctx.caches.applied_config(etcd).as_ref().and_then(cluster_of);
        let started = configured.map(|configured| initial_cluster_of(configured.members));
        let differs =
            started.is_some_and(|started| started != initial_cluster(cluster, cluster.wanted_replicas));
        return Ok(differs && !list_pods(ctx.client(), etcd).await?.is_empty());
    };
    match replicas(set) {
        0 => Ok(!list_pods(ctx.client(), etcd).await?.is_empty()),
        running => {
            let started = AppliedState::of(set).initial_cluster;
            Ok(started.is_some_and(|started| started != initial_cluster(cluster, running)))
        }
    }
}

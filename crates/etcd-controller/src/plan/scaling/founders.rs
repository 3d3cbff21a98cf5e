//! The members that form a new cluster. etcd derives its ID from their peer URLs, so all have to start with the
//! same list: with two lists, there would be two clusters, or members that never join. The list is fixed as long
//! as a pod exists that may have started with it. If the spec needs another one, for example because the members
//! can't reach each other, all of them stop, and start over. Their stewards discard what etcd has stored if no
//! cluster has formed.

use api::AppliedState;

use crate::{
    model::cluster::ValidatedCluster,
    objects::{
        build::config::{initial_cluster, initial_cluster_of},
        read::{dereference::cluster_of, stateful_set::replicas},
    },
    observe::Observed,
};

/// Whether no member may run, because pods are left that have started with another list, or may have.
pub(super) fn must_start_over(seen: &Observed<'_>, cluster: &ValidatedCluster) -> bool {
    if !cluster.is_forming || cluster.wanted_replicas == 0 {
        return false;
    }
    let may_have_pods = seen.pods.as_ref().is_none_or(|pods| !pods.is_empty());
    let differs =
        |started: Option<String>, size| started.is_some_and(|list| list != initial_cluster(cluster, size));
    match &cluster.applied {
        Some(set) if replicas(set) == 0 => may_have_pods,
        Some(set) => differs(AppliedState::of(set).initial_cluster, replicas(set)),
        // Pods outlive a StatefulSet that was deleted without them.
        None => {
            let configured = seen.config.as_ref().and_then(cluster_of);
            let started = configured.map(|configured| initial_cluster_of(configured.members));
            may_have_pods && differs(started, cluster.wanted_replicas)
        }
    }
}

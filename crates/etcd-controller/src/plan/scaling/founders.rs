//! Decides whether the initial members of a new cluster have to stop and start over.
//!
//! etcd derives the cluster ID from the peer URLs of the initial members, so all of them have to start with the same
//! list. With two lists, there would be a split brain, or members that never join. The list is therefore fixed as long
//! as a pod exists that may have started with it.
//!
//! If the spec needs another list, for example because the members can't reach each other, all of them stop first.
//! Their stewards discard what etcd has stored if no cluster has formed.

use api::AppliedState;

use crate::{
    model::cluster::ValidatedCluster,
    objects::{
        build::config::{initial_cluster, initial_cluster_of},
        read::{dereference::cluster_of, stateful_set::replicas},
    },
    observe::Observed,
};

/// Whether the StatefulSet has to stay at zero replicas, because pods that may have started with another list are left.
pub(super) fn must_start_over(seen: &Observed<'_>, cluster: &ValidatedCluster) -> bool {
    if !cluster.is_forming || cluster.wanted_replicas == 0 {
        return false;
    }
    let may_have_pods = seen.pods.as_ref().is_none_or(|pods| !pods.is_empty());
    let differs =
        |started: Option<String>, size| started.is_some_and(|list| list != initial_cluster(cluster, size));
    match &cluster.applied {
        // The pods of the earlier start have to be gone before any new one starts.
        Some(set) if replicas(set) == 0 => may_have_pods,
        Some(set) => differs(AppliedState::of(set).initial_cluster, replicas(set)),
        // Pods outlive a StatefulSet that was deleted without them. The ConfigMap still has their list.
        None => {
            let configured = seen.config.as_ref().and_then(cluster_of);
            let started = configured.map(|configured| initial_cluster_of(configured.members));
            may_have_pods && differs(started, cluster.wanted_replicas)
        }
    }
}

//! The disruption budget of the members.

use api::{
    labels::{self, component},
    names,
    quorum::majority,
};
use k8s_openapi::{
    api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec},
    apimachinery::pkg::{apis::meta::v1::LabelSelector, util::intstr::IntOrString},
};

use super::meta;
use crate::model::cluster::{Layout, ValidatedCluster};

/// Keeps a quorum when nodes are drained. A single voter gets no budget: it would only keep its node from being
/// drained. Members that join don't count before they vote.
pub fn disruption_budget(cluster: &ValidatedCluster, layout: &Layout) -> Option<PodDisruptionBudget> {
    // The pod of a member that leaves is ready for some time after it has lost its vote, and counts as available.
    let leaving = u32::from(layout.leaving.is_some());
    if layout.voters + leaving <= 1 {
        return None;
    }
    let quorum = majority(layout.voters as usize);
    let available = i32::try_from(quorum + leaving as usize).unwrap_or(i32::MAX);
    Some(PodDisruptionBudget {
        metadata: meta(
            cluster,
            component::POD_DISRUPTION_BUDGET,
            names::pod_disruption_budget,
        ),
        spec: Some(PodDisruptionBudgetSpec {
            min_available: Some(IntOrString::Int(available)),
            selector: Some(LabelSelector {
                match_labels: Some(labels::of_member_pods(&cluster.name)),
                ..LabelSelector::default()
            }),
            unhealthy_pod_eviction_policy: cluster
                .always_evict_unhealthy_pods
                .then(|| "AlwaysAllow".to_owned()),
            ..PodDisruptionBudgetSpec::default()
        }),
        ..PodDisruptionBudget::default()
    })
}

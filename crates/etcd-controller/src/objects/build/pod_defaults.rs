//! Applies and records the defaults that were chosen for an Etcd's pods.

use api::{AppliedState, labels};
use k8s_openapi::{
    api::core::v1::{PodAffinityTerm, PodAntiAffinity, PodSpec, WeightedPodAffinityTerm},
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};
use kube::Resource;
use serde_json::json;

use crate::model::cluster::{PodDefaults, ValidatedCluster};

pub(super) fn apply(cluster: &ValidatedCluster, mut pod: PodSpec) -> PodSpec {
    let (defaults, own) = (&cluster.pod.defaults, &cluster.pod.scheduling);
    let has_own_spread = !own.topology_spread_constraints.is_empty()
        || own
            .affinity
            .as_ref()
            .is_some_and(|own| own.pod_affinity.is_some() || own.pod_anti_affinity.is_some());
    if defaults.spread && !has_own_spread {
        pod.affinity.get_or_insert_default().pod_anti_affinity = Some(spread(&cluster.name));
    }
    defaults.admission.adapt(&mut pod);
    pod
}

pub(super) fn record<K: Resource>(cluster: &ValidatedCluster, mut object: K) -> K {
    if cluster.pod.defaults != PodDefaults::default() {
        let defaults = json!(cluster.pod.defaults);
        AppliedState::edit(&mut object, |state| state.pod_defaults = Some(defaults));
    }
    object
}

/// Prefers nodes and zones without a member. Topology spread constraints wouldn't do: the scheduler doesn't score a
/// node that lacks one of their keys, so they would have no effect in a cluster without zones.
fn spread(etcd: &str) -> PodAntiAffinity {
    let terms =
        ["kubernetes.io/hostname", "topology.kubernetes.io/zone"].map(|key| WeightedPodAffinityTerm {
            weight: 100,
            pod_affinity_term: PodAffinityTerm {
                label_selector: Some(LabelSelector {
                    match_labels: Some(labels::of_member_pods(etcd)),
                    ..LabelSelector::default()
                }),
                topology_key: key.to_owned(),
                ..PodAffinityTerm::default()
            },
        });
    PodAntiAffinity {
        preferred_during_scheduling_ignored_during_execution: Some(terms.into()),
        ..PodAntiAffinity::default()
    }
}

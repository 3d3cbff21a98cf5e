//! Where the pod of a Job runs: unhindered by the scheduling rules of members, and beside the folder of a Local store.

use std::collections::BTreeMap;

use api::{
    Namespaced, labels, names,
    v1alpha1::{Etcd, MemberRole, MemberStatus, StoreProvider},
};
use k8s_openapi::{
    api::core::v1::{
        Affinity, Node, NodeAffinity, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, Pod, PodSpec,
    },
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};
use kube::{
    Api, Client, ResourceExt as _,
    core::{Selector, SelectorExt as _},
};

use crate::request::{RequestError, request_error};

/// The selectors by which members must keep apart. The scheduler applies anti-affinity both ways, so a pod that matches can't
/// run beside a member, and keeps members off its own node. In a topology spread, it would count as a member.
pub fn member_selectors(etcd: &Etcd) -> Vec<LabelSelector> {
    let Some(constraints) = &etcd.spec.scheduling_constraints else {
        return Vec::new();
    };
    let apart = constraints.affinity.iter().filter_map(|affinity| {
        let anti_affinity = affinity.pod_anti_affinity.as_ref()?;
        anti_affinity
            .required_during_scheduling_ignored_during_execution
            .as_ref()
    });
    let apart = apart.flatten().filter_map(|term| term.label_selector.clone());
    let spread = constraints.topology_spread_constraints.iter();
    let spread = spread.filter(|spread| spread.when_unsatisfiable == "DoNotSchedule");
    apart
        .chain(spread.filter_map(|spread| spread.label_selector.clone()))
        .collect()
}

/// Removes one label for each selector that matches. Network policies and cloud identities may depend on the user's labels,
/// so Druid's own goes first.
pub(super) fn avoid(pod_labels: &mut BTreeMap<String, String>, selectors: &[LabelSelector]) {
    for selector in selectors
        .iter()
        .filter_map(|selector| Selector::try_from(selector.clone()).ok())
    {
        if !selector.matches(pod_labels) {
            continue;
        }
        let keys = [labels::PART_OF]
            .into_iter()
            .chain(pod_labels.keys().map(String::as_str));
        let without = |key: &str| {
            let mut rest = pod_labels.clone();
            rest.remove(key);
            rest
        };
        let rest = keys.map(without).find(|rest| !selector.matches(rest));
        if let Some(rest) = rest {
            *pod_labels = rest;
        }
    }
}

/// Name of the member that leads and serves. Its steward writes the backups.
pub fn leader_of(etcd: &Etcd) -> Option<&str> {
    let mut members = etcd.status.iter().flat_map(|status| &status.members);
    let leader = members
        .find(|member| member.role == Some(MemberRole::Leader) && member.status == MemberStatus::Ready)?;
    Some(&leader.name)
}

pub async fn node_of_leader(client: &Client, etcd: &Etcd) -> Result<Option<String>, RequestError> {
    let (name, prefix) = (etcd.name_any(), etcd.spec.member_name_prefix.as_deref());
    let Some(ordinal) = leader_of(etcd).and_then(|leader| names::ordinal(&name, prefix, leader)) else {
        return Ok(None);
    };
    let pods = Api::<Pod>::namespaced(client.clone(), &etcd.namespace_any());
    let pod = pods.get_opt(&names::pod(&name, ordinal)).await;
    Ok(pod
        .map_err(request_error("read the pod of the leader"))?
        .and_then(|pod| pod.spec?.node_name))
}

/// If the Etcd has a Local store, ties the pod to the node with the newest backups. If that node is gone, the pod stays as
/// it is: the folder may be one that all nodes share.
pub async fn place_at_local_store(
    client: &Client,
    etcd: &Etcd,
    pod: &mut PodSpec,
) -> Result<(), RequestError> {
    if !matches!(etcd.spec.backup_store(), Ok(Some((StoreProvider::Local, _)))) {
        return Ok(());
    }
    let recorded = || etcd.status.as_ref()?.local_store_node.clone();
    let Some(node) = node_of_leader(client, etcd).await?.or_else(recorded) else {
        return Ok(());
    };
    let found = Api::<Node>::all(client.clone()).get_metadata_opt(&node).await;
    let may_exist = match found {
        // An installation that has only Roles can't read nodes.
        Err(kube::Error::Api(status)) if status.is_forbidden() => true,
        found => found
            .map_err(request_error(format!("read node {node}")))?
            .is_some(),
    };
    if may_exist {
        pod.affinity = Some(only_node(node));
        // The node may be reserved for members.
        let tolerations = pod.tolerations.get_or_insert_default();
        for toleration in etcd
            .spec
            .scheduling_constraints
            .iter()
            .flat_map(|constraints| &constraints.tolerations)
        {
            if !tolerations.contains(toleration) {
                tolerations.push(toleration.clone());
            }
        }
    }
    Ok(())
}

/// Unlike `nodeName`, this lets the pod wait until the node has room.
fn only_node(node: String) -> Affinity {
    let term = NodeSelectorTerm {
        match_fields: Some(vec![NodeSelectorRequirement {
            key: "metadata.name".to_owned(),
            operator: "In".to_owned(),
            values: Some(vec![node]),
        }]),
        match_expressions: None,
    };
    Affinity {
        node_affinity: Some(NodeAffinity {
            required_during_scheduling_ignored_during_execution: Some(NodeSelector {
                node_selector_terms: vec![term],
            }),
            ..NodeAffinity::default()
        }),
        ..Affinity::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_loses_only_the_label_that_makes_it_a_member() {
        let all = json!({labels::PART_OF: "main", "app": "etcd", "team": "x"});
        let all: BTreeMap<String, String> = serde_json::from_value(all).unwrap();
        for (selector, lost) in [
            (json!({"matchLabels": {"app": "etcd"}}), "app"),
            (
                json!({"matchLabels": {"app": "etcd", labels::PART_OF: "main"}}),
                labels::PART_OF,
            ),
            (
                json!({"matchExpressions": [{"key": "team", "operator": "Exists"}]}),
                "team",
            ),
            (json!({"matchLabels": {"app": "etcd", "team": "y"}}), ""),
        ] {
            let rules = json!([{
                "labelSelector": selector, "topologyKey": "zone", "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule",
            }]);
            for constraints in [
                json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": rules}}}),
                json!({"topologySpreadConstraints": rules}),
            ] {
                let spec = json!({"replicas": 3, "schedulingConstraints": constraints});
                let etcd = Etcd::new("main", serde_json::from_value(spec).unwrap());
                let (mut found, mut expected) = (all.clone(), all.clone());
                avoid(&mut found, &member_selectors(&etcd));
                expected.remove(lost);
                assert_eq!(found, expected, "{constraints}");
            }
        }
    }
}

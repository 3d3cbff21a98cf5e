//! Where the pod of a Job runs: unhindered by the scheduling rules of members, and beside the folder of a Local store.

use api::{
    Namespaced, companion, names,
    v1alpha1::{Etcd, MemberRole, MemberStatus, StoreProvider},
};
use k8s_openapi::{
    api::core::v1::{
        Affinity, Node, NodeAffinity, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, Pod, PodSpec,
    },
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};
use kube::{Api, Client, ResourceExt as _};

use crate::request::{RequestError, request_error};

/// The [selectors](companion::member_selectors) by which the members of this Etcd keep apart.
pub fn member_selectors(etcd: &Etcd) -> Vec<LabelSelector> {
    let rules = etcd.spec.scheduling_constraints.as_ref();
    rules.map_or_else(Vec::new, |rules| {
        companion::member_selectors(rules.affinity.as_ref(), &rules.topology_spread_constraints)
    })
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
        .map_err(request_error("read the pod of the etcd leader"))?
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

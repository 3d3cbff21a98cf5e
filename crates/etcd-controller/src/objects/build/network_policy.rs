//! The NetworkPolicy of the members. It leaves egress open: a policy can't name the host of a store or of the API server.

use std::collections::BTreeMap;

use api::{
    labels::{self, component},
    port,
};
use k8s_openapi::{
    api::networking::v1::{
        NetworkPolicy, NetworkPolicyIngressRule, NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec,
    },
    apimachinery::pkg::{apis::meta::v1::LabelSelector, util::intstr::IntOrString},
};

use super::meta;
use crate::{config::NetworkPeers, model::cluster::ValidatedCluster};

/// The controllers that call stewards.
const CALLERS: [&str; 3] = ["etcd-controller", "compaction-controller", "opstask-controller"];

/// Probes need no rule, because a pod's own node can always reach it.
pub(crate) fn network_policy(
    cluster: &ValidatedCluster,
    peers: &NetworkPeers,
    druid_namespace: &str,
) -> NetworkPolicy {
    let ports = cluster.ports;
    let members = selector(labels::of_member_pods(&cluster.name));
    let mut clients = vec![pods(with_label(labels::PART_OF, &cluster.name))];
    clients.extend_from_slice(&peers.clients);
    let controllers = CALLERS.map(|name| NetworkPolicyPeer {
        namespace_selector: Some(with_label("kubernetes.io/metadata.name", druid_namespace)),
        ..pods(with_label(labels::NAME, name))
    });
    // The addresses from which members elsewhere connect aren't known, and the quorum may depend on them.
    let has_all_members =
        cluster.etcd.additional_peer_urls.members.is_empty() && cluster.steward.existing_cluster.is_none();
    let mut ingress = vec![
        rule(
            &[ports.peer],
            has_all_members.then(|| vec![pods(members.clone())]),
        ),
        rule(&[ports.client, ports.steward], Some(clients)),
        rule(&[ports.steward], Some(controllers.into())),
    ];
    // Clients outside come with the address of a node or a load balancer, which differs from platform to platform.
    if cluster.client_service.external_type().is_some() {
        ingress.push(rule(&[ports.client], None));
    }
    if !peers.monitoring.is_empty() {
        ingress.push(rule(
            &[port::ETCD_METRICS, port::STEWARD_HEALTH],
            Some(peers.monitoring.clone()),
        ));
    }
    NetworkPolicy {
        metadata: meta(cluster, component::NETWORK_POLICY, |etcd| {
            format!("{etcd}-members")
        }),
        spec: Some(NetworkPolicySpec {
            pod_selector: Some(members),
            policy_types: Some(vec!["Ingress".to_owned()]),
            ingress: Some(ingress),
            egress: None,
        }),
    }
}

/// A rule without any peer admits everybody.
fn rule(ports: &[u16], from: Option<Vec<NetworkPolicyPeer>>) -> NetworkPolicyIngressRule {
    let ports = ports.iter().map(|&port| NetworkPolicyPort {
        port: Some(IntOrString::Int(port.into())),
        protocol: Some("TCP".to_owned()),
        end_port: None,
    });
    NetworkPolicyIngressRule {
        from,
        ports: Some(ports.collect()),
    }
}

fn pods(selector: LabelSelector) -> NetworkPolicyPeer {
    NetworkPolicyPeer {
        pod_selector: Some(selector),
        ..NetworkPolicyPeer::default()
    }
}

fn with_label(key: &str, value: &str) -> LabelSelector {
    selector([(key.to_owned(), value.to_owned())].into())
}

fn selector(labels: BTreeMap<String, String>) -> LabelSelector {
    LabelSelector {
        match_labels: Some(labels),
        match_expressions: None,
    }
}

//! The two Services: a headless one that gives each pod a DNS name, and one for clients.

use api::{
    gardener,
    labels::{self, component},
    names,
    v1alpha1::ServiceType,
};
use k8s_openapi::{
    api::core::v1::{Service, ServicePort, ServiceSpec},
    apimachinery::pkg::util::intstr::IntOrString,
};
use kube::{ResourceExt as _, api::ObjectMeta};

use super::meta;
use crate::model::cluster::{ClientEndpoints, Layout, ValidatedCluster};

/// The headless Service. It also names pods that aren't ready: members must reach each other to form a cluster.
pub fn peer(cluster: &ValidatedCluster) -> Service {
    Service {
        metadata: meta(cluster, component::PEER_SERVICE, names::peer_service),
        spec: Some(ServiceSpec {
            cluster_ip: Some("None".to_owned()),
            publish_not_ready_addresses: Some(true),
            selector: Some(labels::of_member_pods(&cluster.name)),
            ports: Some(vec![port("peer", cluster.ports.peer)]),
            ..ServiceSpec::default()
        }),
        ..Service::default()
    }
}

/// A label that no pod has. In the selector, it makes the Service lead to none.
///
/// Gardener copies the selector into its NetworkPolicies, and nobody could ask the stewards for the final snapshot then. So
/// there it is a label of the Service, and clients are only cut off when etcd stops.
pub(crate) const NO_PODS: (&str, &str) = (labels::HIBERNATED, "true");

/// Leads clients to the members that the layout names.
pub fn client(cluster: &ValidatedCluster, layout: &Layout) -> Service {
    let metadata = meta(cluster, component::CLIENT_SERVICE, names::client_service);
    let config = cluster.client_service.clone();
    let mut labels = config.labels;
    // Druid's labels replace the user's: the Service is selected by them.
    labels.extend(metadata.labels.unwrap_or_default());
    let mut selector = labels::of_member_pods(&cluster.name);
    // As a label of the user, it would look like a hibernation.
    labels.remove(NO_PODS.0);
    if layout.client_endpoints == ClientEndpoints::None {
        let keeps_selector = gardener::derives_policies(&config.annotations);
        let marked = if keeps_selector {
            &mut labels
        } else {
            &mut selector
        };
        marked.insert(NO_PODS.0.to_owned(), NO_PODS.1.to_owned());
    }
    let mut ports = vec![port("client", cluster.ports.client)];
    let external_type = cluster.client_service.external_type();
    // All ports of a Service get its type, and whoever reaches that for peers can take part in Raft.
    if external_type.is_none() {
        // Gardener only lets members reach each other at the ports of this Service.
        ports.push(port("server", cluster.ports.peer));
        ports.push(port("backuprestore", cluster.ports.steward));
    }
    Service {
        metadata: ObjectMeta {
            labels: Some(labels),
            annotations: Some(config.annotations),
            ..metadata
        },
        spec: Some(ServiceSpec {
            type_: Some(external_type.unwrap_or(&ServiceType::ClusterIp).to_string()),
            session_affinity: Some("None".to_owned()),
            selector: Some(selector),
            publish_not_ready_addresses: (layout.client_endpoints == ClientEndpoints::All).then_some(true),
            ports: Some(ports),
            ip_family_policy: config.ip_family_policy.map(|policy| policy.to_string()),
            traffic_distribution: config
                .traffic_distribution
                .map(|distribution| distribution.to_string()),
            ..ServiceSpec::default()
        }),
        ..Service::default()
    }
}

/// Where an existing client Service leads.
pub(crate) fn endpoints_of(service: &Service) -> ClientEndpoints {
    let spec = service.spec.clone().unwrap_or_default();
    if spec.selector.unwrap_or_default().contains_key(NO_PODS.0) || service.labels().contains_key(NO_PODS.0) {
        ClientEndpoints::None
    } else if spec.publish_not_ready_addresses == Some(true) {
        ClientEndpoints::All
    } else {
        ClientEndpoints::Ready
    }
}

fn port(name: &str, port: u16) -> ServicePort {
    ServicePort {
        name: Some(name.to_owned()),
        port: port.into(),
        target_port: Some(IntOrString::Int(port.into())),
        protocol: Some("TCP".to_owned()),
        ..ServicePort::default()
    }
}

//! Decides which ports of an Etcd's members a NetworkPolicy closes. Pure.

use std::sync::Arc;

use api::{
    gardener,
    v1alpha1::{Etcd, EtcdMember},
    voters,
};
use k8s_openapi::{api::networking::v1::NetworkPolicy, apimachinery::pkg::util::intstr::IntOrString};

use super::cluster::PodDefaults;
use crate::config::{Config, NetworkPeers};

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Isolation<'a> {
    /// The installation closes all ports to everybody but these peers.
    AllPorts(&'a NetworkPeers),
    /// The ports without TLS are closed to other namespaces.
    PortsWithoutTls,
    /// The cluster may have had clients or members in other namespaces before Druid could close its ports, and nobody
    /// has set `spec.networkPolicy` since.
    Open,
    /// Other NetworkPolicies protect the members. Adding Druid's would admit more traffic, because policies are
    /// additive.
    LeftToOthers,
}

impl<'a> Isolation<'a> {
    pub(crate) fn of(etcd: &Etcd, defaults: &PodDefaults, config: &'a Config) -> Self {
        match (&config.network_policy, &etcd.spec.network_policy) {
            (Some(peers), _) => Self::AllPorts(peers),
            (None, Some(wanted)) if wanted.is_enabled() => Self::PortsWithoutTls,
            (None, Some(_)) => Self::LeftToOthers,
            (None, None) if !config.close_ports_without_tls || gardener::manages(etcd) => Self::LeftToOthers,
            (None, None) if defaults.is_closed => Self::PortsWithoutTls,
            (None, None) => Self::Open,
        }
    }
}

/// The ports that [`Isolation::PortsWithoutTls`] closes next, after the `applied` policy.
///
/// A closed port opens only when all `members` serve it with TLS. An open peer port stays open while the cluster has
/// members elsewhere: nobody knows the addresses from which they connect, and the quorum may depend on them.
pub(crate) fn ports_to_close(
    etcd: &Etcd,
    applied: Option<&NetworkPolicy>,
    members: &[Arc<EtcdMember>],
) -> Vec<i32> {
    let spec = &etcd.spec.etcd;
    let statuses = || members.iter().filter_map(|member| member.status.as_ref());
    let (client, peer) = (spec.client_port(), spec.server_port());
    let has_members_elsewhere = !voters::recorded(statuses()).is_empty()
        || !spec.additional_peer_urls().members.is_empty()
        || (spec.bootstrap_with_existing_cluster.is_some() && members.is_empty());
    let closes_client = spec.client_url_tls.is_none()
        || (closes(applied, client) && statuses().any(|status| status.client_tls_enabled == Some(false)));
    let closes_peer = if closes(applied, peer) {
        spec.peer_url_tls.is_none() || statuses().any(|status| status.peer_tls_enabled == Some(false))
    } else {
        spec.peer_url_tls.is_none() && !has_members_elsewhere
    };
    let ports = [closes_client.then_some(client), closes_peer.then_some(peer)];
    ports.into_iter().flatten().collect()
}

/// Whether there is a policy, and none of its rules opens the port to everybody.
pub(crate) fn closes(policy: Option<&NetworkPolicy>, port: i32) -> bool {
    policy
        .and_then(|policy| policy.spec.as_ref())
        .is_some_and(|spec| {
            let open = spec.ingress.iter().flatten().filter(|rule| rule.from.is_none());
            let mut open_ports = open.flat_map(|rule| rule.ports.iter().flatten());
            !open_ports.any(|open| open.port == Some(IntOrString::Int(port)))
        })
}

//! Builds all objects of a cluster from the validated cluster and the layout. Pure.

pub mod config;
pub mod disruption_budget;
pub mod members;
pub(crate) mod network_policy;
pub mod pod;
mod pod_defaults;
pub mod rbac;
mod scratch;
pub mod services;
pub mod stateful_set;

use api::{labels, v1alpha1::EtcdMember};
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    coordination::v1::Lease,
    core::v1::{ConfigMap, Service, ServiceAccount},
    policy::v1::PodDisruptionBudget,
    rbac::v1::{Role, RoleBinding},
};
use kube::api::ObjectMeta;

use crate::model::{
    cluster::{Layout, MemberObjects, ValidatedCluster},
    error::EncodeError,
};

/// The objects of a cluster, but for Secrets with certificates: those are renewed even while the spec isn't
/// reconciled.
#[derive(Debug)]
pub struct Objects {
    pub service_account: ServiceAccount,
    pub role: Role,
    pub role_binding: RoleBinding,
    /// Configuration of etcd and of the stewards.
    pub config_map: ConfigMap,
    /// Gives each pod a DNS name.
    pub peer_service: Service,
    pub client_service: Service,
    /// Protects the quorum from evictions; `None` for a single member.
    pub disruption_budget: Option<PodDisruptionBudget>,
    /// The members' heartbeats, by ordinal.
    pub leases: Vec<Lease>,
    /// The Leases in which stewards report the newest snapshots. Empty if the installation has none.
    pub snapshot_leases: Vec<Lease>,
    pub member_objects: MemberObjects,
    /// The EtcdMembers, by ordinal. Empty if the members report in their Leases.
    pub members: Vec<EtcdMember>,
    pub stateful_set: StatefulSet,
}

/// Builds all objects.
pub fn build(cluster: &ValidatedCluster, layout: &Layout) -> Result<Objects, EncodeError> {
    Ok(Objects {
        service_account: rbac::service_account(cluster),
        role: rbac::role(cluster, layout),
        role_binding: rbac::role_binding(cluster),
        config_map: pod_defaults::record(cluster, config::planned_config_map(cluster, layout)?),
        peer_service: services::peer(cluster),
        client_service: services::client(cluster, layout),
        disruption_budget: disruption_budget::disruption_budget(cluster, layout),
        leases: (0..layout.replicas)
            .map(|ordinal| members::lease(cluster, layout, ordinal))
            .collect(),
        snapshot_leases: members::snapshot_leases(cluster, layout),
        member_objects: layout.member_objects,
        members: (0..layout.replicas)
            .filter(|_| layout.member_objects.include_etcd_members())
            .map(|ordinal| members::member(cluster, layout, ordinal))
            .collect(),
        stateful_set: pod_defaults::record(cluster, stateful_set::stateful_set(cluster, layout)),
    })
}

/// Metadata of an object that the Etcd controls. `name` gets the Etcd's name.
fn meta(cluster: &ValidatedCluster, component: &str, name: impl FnOnce(&str) -> String) -> ObjectMeta {
    let name = name(&cluster.name);
    ObjectMeta {
        labels: Some(labels::of_component(&cluster.name, component, &name)),
        name: Some(name),
        namespace: Some(cluster.namespace.clone()),
        owner_references: Some(vec![cluster.owner.clone()]),
        ..ObjectMeta::default()
    }
}

#[cfg(test)]
mod tests;

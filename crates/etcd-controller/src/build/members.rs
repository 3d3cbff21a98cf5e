//! The objects in which each member reports its state.

use std::collections::BTreeMap;

use api::{
    labels::{self, component},
    names,
    v1alpha1::{EtcdMember, EtcdMemberSpec},
};
use k8s_openapi::api::coordination::v1::Lease;

use super::{config, meta};
use crate::cluster::{Plan, ValidatedCluster};

/// The Lease of a member's heartbeat. Its steward writes the spec.
pub fn lease(cluster: &ValidatedCluster, plan: &Plan, ordinal: u32) -> Lease {
    let mut metadata = meta(cluster, component::MEMBER_LEASE, cluster.member_name(ordinal));
    if plan.member_objects.include_leases() {
        metadata.annotations = Some(annotations(cluster, plan, ordinal));
    }
    Lease { metadata, spec: None }
}

/// The Leases with the last revisions of full and delta snapshots. The steward that takes them writes the specs.
pub fn snapshot_leases(cluster: &ValidatedCluster, plan: &Plan) -> Vec<Lease> {
    let store = cluster.steward.backup.store.as_ref();
    let has_store = store.is_some_and(|store| matches!(store.provider(), Ok(Some(_))));
    if !has_store || !plan.member_objects.include_leases() {
        return Vec::new();
    }
    let names = [
        names::full_snapshot_lease(&cluster.name),
        names::delta_snapshot_lease(&cluster.name),
    ];
    let lease = |name| Lease {
        metadata: meta(cluster, component::SNAPSHOT_LEASE, name),
        spec: None,
    };
    names.map(lease).into()
}

/// The EtcdMember. Its steward writes the status.
pub fn member(cluster: &ValidatedCluster, plan: &Plan, ordinal: u32) -> EtcdMember {
    let mut metadata = meta(cluster, component::MEMBER, cluster.member_name(ordinal));
    metadata
        .labels
        .get_or_insert_default()
        .insert(labels::OWNED_BY.to_owned(), cluster.name.clone());
    metadata.annotations = Some(annotations(cluster, plan, ordinal));
    EtcdMember {
        metadata,
        spec: EtcdMemberSpec {},
        status: None,
    }
}

/// The annotations that instruct a member's steward: the hash of the wanted configuration, the number of members,
/// and whether the member joins or leaves. A member that is created after the cluster has formed joins as a
/// learner.
fn annotations(cluster: &ValidatedCluster, plan: &Plan, ordinal: u32) -> BTreeMap<String, String> {
    let mut annotations = BTreeMap::from([
        (
            labels::annotation::WANTED_CONFIG_HASH.to_owned(),
            config::hash(cluster, plan, ordinal),
        ),
        (
            labels::annotation::WANTED_MEMBERS.to_owned(),
            plan.replicas.to_string(),
        ),
    ]);
    if cluster.has_formed {
        annotations.insert(labels::annotation::CREATE_AS_LEARNER.to_owned(), String::new());
    }
    if plan.leaving == Some(ordinal) {
        annotations.insert(labels::annotation::LEAVES_CLUSTER.to_owned(), String::new());
    }
    annotations
}

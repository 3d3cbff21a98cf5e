//! The objects in which each member reports its state.

use api::{
    AppliedState, MemberOrders,
    labels::{self, component},
    names,
    v1alpha1::{EtcdMember, EtcdMemberSpec},
};
use k8s_openapi::api::coordination::v1::Lease;
use kube::Resource;

use super::{config, meta};
use crate::model::cluster::{Layout, ValidatedCluster};

/// The Lease of a member's heartbeat. Its steward writes the spec.
pub fn lease(cluster: &ValidatedCluster, layout: &Layout, ordinal: u32) -> Lease {
    let metadata = meta(cluster, component::MEMBER_LEASE, |_| cluster.member_name(ordinal));
    let mut lease = Lease { metadata, spec: None };
    if layout.member_objects.include_leases() {
        give_orders(&mut lease, cluster, layout, ordinal);
    }
    lease
}

/// The Leases with the last revisions of full and delta snapshots. The steward that takes them writes the specs.
pub fn snapshot_leases(cluster: &ValidatedCluster, layout: &Layout) -> Vec<Lease> {
    let store = cluster.steward.backup.store.as_ref();
    let has_store = store.is_some_and(|store| matches!(store.provider(), Ok(Some(_))));
    if !has_store || !uses_snapshot_leases(cluster, layout) {
        return Vec::new();
    }
    let names = [
        names::full_snapshot_lease(&cluster.name),
        names::delta_snapshot_lease(&cluster.name),
    ];
    let lease = |name| Lease {
        metadata: meta(cluster, component::SNAPSHOT_LEASE, |_| name),
        spec: None,
    };
    names.map(lease).into()
}

/// Stewards that report in Leases also renew those of the snapshots.
pub(super) fn uses_snapshot_leases(cluster: &ValidatedCluster, layout: &Layout) -> bool {
    cluster.steward.snapshot_leases || layout.member_objects.include_leases()
}

/// The EtcdMember. Its steward writes the status.
pub fn member(cluster: &ValidatedCluster, layout: &Layout, ordinal: u32) -> EtcdMember {
    let mut metadata = meta(cluster, component::MEMBER, |_| cluster.member_name(ordinal));
    metadata
        .labels
        .get_or_insert_default()
        .insert(labels::OWNED_BY.to_owned(), cluster.name.clone());
    let mut member = EtcdMember {
        metadata,
        spec: EtcdMemberSpec {},
        status: None,
    };
    give_orders(&mut member, cluster, layout, ordinal);
    member
}

/// Instructs a member's steward. A member that is created after the cluster has formed joins as a learner.
fn give_orders(record: &mut impl Resource, cluster: &ValidatedCluster, layout: &Layout, ordinal: u32) {
    MemberOrders::edit(record, |orders| {
        orders.config_hash = Some(config::hash(cluster, layout, ordinal));
        orders.members = Some(layout.replicas);
        orders.joins_as_learner = cluster.has_formed;
        orders.leaves = layout.leaving == Some(ordinal);
    });
    // The generation tells the custodian whether its cache has the orders for the newest spec. The first record is enough: if its
    // options have changed, it counts as outdated until its steward reports them, and a watch delivers the other orders before that.
    if ordinal == 0 {
        AppliedState::edit(record, |state| state.generation = Some(layout.update.generation));
    }
}

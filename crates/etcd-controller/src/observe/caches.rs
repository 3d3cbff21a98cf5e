//! The caches of the objects that this controller manages. Watches keep them up to date.

use std::sync::Arc;

use api::{
    labels, member_record, names,
    v1alpha1::{Etcd, EtcdMember},
};
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    coordination::v1::Lease,
    core::v1::{ConfigMap, Service, ServiceAccount},
    policy::v1::PodDisruptionBudget,
    rbac::v1::{Role, RoleBinding},
};
use kube::{
    Resource, ResourceExt as _,
    runtime::reflector::{ObjectRef, Store},
};
use operator::{
    cache::{decoded, members_of, records_of},
    children::is_controlled_by,
    reconcile::Guarded,
};

use super::recent_secrets::RecentSecrets;

/// One cache for each kind of child. They hold only objects with Druid's label. Secrets aren't watched.
#[derive(Clone)]
pub(crate) struct Caches {
    pub(crate) service_accounts: Store<Guarded<ServiceAccount>>,
    pub(crate) roles: Store<Guarded<Role>>,
    pub(crate) role_bindings: Store<Guarded<RoleBinding>>,
    pub(crate) config_maps: Store<Guarded<ConfigMap>>,
    pub(crate) services: Store<Guarded<Service>>,
    pub(crate) disruption_budgets: Store<Guarded<PodDisruptionBudget>>,
    pub(crate) leases: Store<Guarded<Lease>>,
    pub(crate) members: Store<Guarded<EtcdMember>>,
    pub(crate) stateful_sets: Store<Guarded<StatefulSet>>,
    pub(crate) recent_secrets: RecentSecrets,
}

impl std::fmt::Debug for Caches {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Caches").finish_non_exhaustive()
    }
}

/// The cached object of a name.
pub(crate) fn cached<K>(store: &Store<Guarded<K>>, namespace: &str, name: &str) -> Option<Arc<Guarded<K>>>
where
    K: Resource<DynamicType = ()> + Clone + 'static,
{
    store.get(&ObjectRef::new(name).within(namespace))
}

impl Caches {
    /// The records of an Etcd's members, from EtcdMembers or Leases: see [`member_record`]. Includes records that
    /// can't be decoded.
    pub(crate) fn members_of(&self, etcd: &Etcd) -> Vec<Arc<Guarded<EtcdMember>>> {
        let (namespace, name) = (etcd.namespace().unwrap_or_default(), etcd.name_any());
        records_of(&self.members, &self.leases, &namespace, &name)
    }

    /// The record of one member, from its EtcdMember or its Lease.
    pub(crate) fn member(&self, namespace: &str, name: &str) -> Option<Arc<Guarded<EtcdMember>>> {
        let lease = cached(&self.leases, namespace, name);
        let lease = lease.as_deref().and_then(|lease| lease.0.as_ref().ok());
        member_record::choose(cached(&self.members, namespace, name), lease)
    }

    /// What the members of all Etcds have recorded.
    pub(crate) fn all_members(&self) -> Vec<Arc<Guarded<EtcdMember>>> {
        let leases = self.leases.state();
        let leases = leases.iter().filter_map(|lease| lease.0.as_ref().ok());
        member_record::merge(self.members.state(), leases)
    }

    /// All EtcdMembers that are labeled as this Etcd's, those that can't be decoded included.
    pub(crate) fn etcd_members_of(&self, etcd: &Etcd) -> Vec<Arc<Guarded<EtcdMember>>> {
        members_of(
            &self.members,
            &etcd.namespace().unwrap_or_default(),
            &etcd.name_any(),
        )
    }

    /// The Leases in which members of this Etcd report, or are to.
    pub(crate) fn record_leases_of(&self, etcd: &Etcd) -> Vec<Arc<Guarded<Lease>>> {
        let (namespace, name) = (etcd.namespace(), etcd.name_any());
        self.leases.state_filter(|lease| {
            lease.labels().get(labels::PART_OF) == Some(&name)
                && lease.namespace() == namespace
                && lease.0.as_ref().is_ok_and(member_record::is_record)
        })
    }

    /// Members that have formed a cluster, which new members must join. Members of an earlier Etcd of this
    /// name that are still being deleted don't count.
    pub(crate) fn formed_members(&self, etcd: &Etcd) -> Vec<Arc<EtcdMember>> {
        let mut members = decoded(self.members_of(etcd));
        members.retain(|member| {
            let status = member.status.as_ref();
            status.is_some_and(|status| status.cluster_id.is_some())
                && is_controlled_by(&**member, etcd)
                && member.metadata.deletion_timestamp.is_none()
        });
        members
    }

    /// The StatefulSet of the members.
    pub(crate) fn stateful_set(&self, etcd: &Etcd) -> Option<StatefulSet> {
        let (namespace, name) = (etcd.namespace().unwrap_or_default(), etcd.name_any());
        let set = cached(&self.stateful_sets, &namespace, &names::stateful_set(&name))?;
        let set = set.0.as_ref().ok()?;
        is_controlled_by(set, etcd).then(|| set.clone())
    }

    /// The configuration that was last applied for this Etcd.
    pub(crate) fn applied_config(&self, etcd: &Etcd) -> Option<ConfigMap> {
        let (namespace, name) = (etcd.namespace().unwrap_or_default(), etcd.name_any());
        let config = cached(&self.config_maps, &namespace, &names::config_map(&name))?;
        let config = config.0.as_ref().ok()?;
        is_controlled_by(config, etcd).then(|| config.clone())
    }
}

//! Members in pods of etcd-druid, which have no steward to report their role.

use api::{
    names,
    takeover::is_pod_of_etcd_druid,
    v1alpha1::{Etcd, MemberRole},
};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;

use super::member::Member;
use crate::observe::caches::Caches;

/// Takes their roles from the holders of their Leases, so that the leader goes last.
pub(super) fn add_roles(caches: &Caches, etcd: &Etcd, pods: &[Pod], members: &mut [Member]) {
    let role = |member: &str| {
        let lease = caches.leases.get(&etcd.namespace()?, member)?;
        let holder = lease.0.as_ref().ok()?.spec.as_ref()?.holder_identity.as_ref()?;
        holder.rsplit(':').next().map(MemberRole::from)
    };
    for member in members {
        let name = names::pod(&etcd.name_any(), member.ordinal);
        if pods
            .iter()
            .any(|pod| pod.name_any() == name && is_pod_of_etcd_druid(pod))
        {
            member.role = role(&member.name);
        }
    }
}

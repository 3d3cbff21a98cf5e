//! Reads what a reconcile depends on: from the caches where possible, and otherwise from the API server.

use std::sync::Arc;

use api::{
    Namespaced, names,
    v1alpha1::{Etcd, EtcdMember},
};
use k8s_openapi::api::{batch::v1::Job, coordination::v1::Lease};
use kube::{Api, Client, ResourceExt as _};
use operator::{
    RequestError,
    cache::{self, Cache},
    request_error,
};
use steward_client::locator::is_of_replaced_cluster;

use crate::{backlog::Backlog, job::LastRun};

/// The cached members of an Etcd.
pub fn members(cache: &Cache<EtcdMember>, etcd: &Etcd) -> Vec<Arc<EtcdMember>> {
    let namespace = etcd.namespace_any();
    cache::decoded(cache::members_of(cache, &namespace, &etcd.name_any()))
}

/// The backlog according to the members and the Leases of the snapshots. Reports from a cluster that a restore has
/// replaced are ignored.
pub fn backlog(cache: &Cache<Lease>, etcd: &Etcd, members: &[Arc<EtcdMember>]) -> Option<Backlog> {
    let lease = |name: String| {
        let lease = cache.get(&etcd.namespace_any(), &name)?;
        lease.0.as_ref().ok().cloned()
    };
    let full = lease(names::full_snapshot_lease(&etcd.name_any()));
    let delta = lease(names::delta_snapshot_lease(&etcd.name_any()));
    let mut current = members.to_vec();
    current.retain(|member| !is_of_replaced_cluster(etcd, members, member));
    Backlog::newest(&current, full.as_ref(), delta.as_ref())
}

/// A cached Job of an Etcd. `name` derives the Job's name from the Etcd's.
pub fn job(cache: &Cache<Job>, etcd: &Etcd, name: fn(&str) -> String) -> Option<Job> {
    let job = cache.get(&etcd.namespace_any(), &name(&etcd.name_any()))?;
    job.0.as_ref().ok().cloned()
}

/// Whether a Job still exists, and its result isn't reported. The cache may not know that yet.
pub async fn is_unreported(client: &Client, cached: &Job) -> Result<bool, RequestError> {
    let api = Api::<Job>::namespaced(client.clone(), &cached.namespace_any());
    let live = api.get_opt(&cached.name_any()).await;
    let live = live.map_err(request_error("read the compaction Job"))?;
    Ok(live.is_some_and(|job| job.uid() == cached.uid() && LastRun::of(&job).is_none()))
}

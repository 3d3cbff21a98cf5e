//! Takes, keeps and frees a cluster's slot in the [`RolloutLimit`], by what the caches show of it.

use api::{Namespaced as _, v1alpha1::Etcd};
use kube::ResourceExt as _;

use super::{limit::RolloutLimit, may_roll_out, trial};
use crate::{model::pending_update::has_outdated_pods, objects::read::caches::Caches};

/// Gives the clusters whose trial has begun under an earlier process their slots back. Call this before any other gets one.
pub(super) fn restore(caches: &Caches, limit: &RolloutLimit) {
    for etcd in caches.etcds.state() {
        if let Ok(etcd) = &etcd.0
            && trial::record(caches, etcd).is_some_and(|record| record.trial.is_some())
        {
            limit.restore(&etcd.namespace_any(), &etcd.uid().unwrap_or_default());
        }
    }
}

/// Keeps the slot for a trial of an update, and returns whether it does. A trial that has paused between two members doesn't
/// count, because the next window may be a day away.
pub(super) fn keep_for_trial(caches: &Caches, limit: &RolloutLimit, etcd: &Etcd) -> bool {
    let record = trial::record(caches, etcd).filter(|record| record.trial.is_some());
    let Some((record, set)) = record.zip(caches.stateful_set(etcd)) else {
        return false;
    };
    let (serves, is_replaced) = (are_pods_ready(caches, etcd), !has_outdated_pods(&set));
    let keeps =
        may_roll_out(etcd) && etcd.spec.replicas > 0 && (is_replaced || !serves || record.stands_in());
    if keeps {
        let uid = etcd.uid().unwrap_or_default();
        limit.keep(&etcd.namespace_any(), &uid, serves && is_replaced);
    }
    keeps
}

/// Frees the slot, but only once all pods are ready and no trial needs it: a version that doesn't work must not reach all
/// clusters. Call this whenever the rollout ends or pauses.
pub(super) fn free_if_ready(caches: &Caches, limit: &RolloutLimit, etcd: &Etcd) {
    if !keep_for_trial(caches, limit, etcd) && are_pods_ready(caches, etcd) {
        limit.finish(&etcd.uid().unwrap_or_default());
    }
}

fn are_pods_ready(caches: &Caches, etcd: &Etcd) -> bool {
    caches.stateful_set(etcd).is_none_or(|set| {
        let status = set.status.as_ref();
        status.is_none_or(|status| status.ready_replicas.unwrap_or(0) >= status.replicas)
    })
}

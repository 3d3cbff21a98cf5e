//! Decides when the annotation that has requested a reconcile is removed. Pure.
//!
//! Gardener goes on as soon as the annotation is gone and `AllMembersUpdated` is true. The custodian writes that condition, and
//! may not have seen the change yet. So the annotation stays while the condition is known to be out of date.

use std::{sync::Arc, time::Duration};

use api::{
    conditions::all_members_updated,
    v1alpha1::{Etcd, EtcdMember},
};
use k8s_openapi::api::apps::v1::StatefulSet;
use kube::ResourceExt as _;

use crate::{progress::RETRY_AFTER, setup::all_pods_have_template};

/// When to look for the request again. Not each of this controller's own writes wakes it, and a watch that has listed again
/// doesn't show that the annotation was removed and set once more.
pub(super) fn recheck_after(has_written: bool) -> Duration {
    if has_written {
        Duration::from_secs(1)
    } else {
        RETRY_AFTER
    }
}

/// `has_written` says that this reconcile has changed objects, which the caches don't show yet.
pub(super) fn is_status_outdated(
    etcd: &Etcd,
    has_written: bool,
    set: Option<&StatefulSet>,
    members: &[Arc<EtcdMember>],
) -> bool {
    let Some(updated) = etcd.condition(all_members_updated::TYPE) else {
        return false;
    };
    let intended = etcd.intended_members();
    let has_old_options = |member: &Arc<EtcdMember>| {
        let running = member
            .status
            .as_ref()
            .and_then(|status| status.observed_config_hash.as_ref());
        running.is_some_and(|hash| !member.wants_config(hash))
            && intended.iter().any(|found| found.name == member.name_any())
    };
    let is_behind = has_written
        || updated
            .observed_generation
            .is_some_and(|observed| Some(observed) < etcd.metadata.generation)
        || set.is_some_and(|set| !all_pods_have_template(set))
        || members.iter().any(has_old_options);
    updated.is_true() && is_behind && etcd.spec.replicas > 0
}

//! Notices that the Secret of a user was deleted, without the right to watch Secrets and without polling.
//!
//! An empty ConfigMap names each of those Secrets as an owner. When one of them is deleted, Kubernetes' garbage
//! collector removes that reference, and the watch of the Etcd's children reports the change. The ConfigMap stays,
//! because the Etcd owns it too.

use api::{Namespaced as _, labels::component, names, v1alpha1::Etcd};
use k8s_openapi::{api::core::v1::ConfigMap, apimachinery::pkg::apis::meta::v1::OwnerReference};
use kube::ResourceExt as _;
use operator::Context;
use service::error_chain;
use tracing::warn;

use crate::objects::{
    read::caches::Caches,
    write::{apply_child, child_meta},
};

/// A value that changes whenever one of the Secrets is deleted.
pub(super) fn state(caches: &Caches, etcd: &Etcd) -> Option<String> {
    let name = names::user_secrets_tripwire(&etcd.name_any());
    caches
        .config_maps
        .get(&etcd.namespace_any(), &name)?
        .resource_version()
}

/// Makes the `secrets` owners of the ConfigMap. A failure is only logged, because the next resync finds a missing
/// Secret too.
pub(super) async fn set(context: &Context, caches: &Caches, etcd: &Etcd, secrets: &[OwnerReference]) {
    if secrets.is_empty() {
        return;
    }
    let mut tripwire = ConfigMap {
        metadata: child_meta(etcd, component::USER, names::user_secrets_tripwire),
        ..ConfigMap::default()
    };
    tripwire.owner_references_mut().extend_from_slice(secrets);
    if let Err(error) = apply_child(context, &caches.config_maps, &tripwire).await {
        warn!(
            error = error_chain(&error),
            "failed to have the deletion of users' Secrets reported"
        );
    }
}

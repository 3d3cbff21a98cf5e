//! Tells the steward how much ephemeral storage its pod may use.

use api::steward::EPHEMERAL_STORAGE_LIMIT_ENV;
use k8s_openapi::api::core::v1::{EnvVar, EnvVarSource, ResourceFieldSelector, ResourceRequirements};

use crate::model::cluster::ValidatedCluster;

/// The kubelet fills in the value, since a LimitRange or the platform may set the limit. `None` with a scratch volume,
/// which doesn't count towards it.
pub(super) fn limit_env(cluster: &ValidatedCluster) -> Option<EnvVar> {
    let has_limit = |resources: Option<&ResourceRequirements>| {
        let limits = resources.and_then(|resources| resources.limits.as_ref());
        limits.is_some_and(|limits| limits.contains_key("ephemeral-storage"))
    };
    // The pod's limit is the sum of those that are set, so that of etcd alone binds the steward too.
    let pod = &cluster.pod;
    let is_of_etcd = has_limit(pod.etcd_resources.as_ref()) && !has_limit(pod.steward_resources.as_ref());
    cluster.steward.backup.scratch_volume.is_none().then(|| EnvVar {
        name: EPHEMERAL_STORAGE_LIMIT_ENV.to_owned(),
        value_from: Some(EnvVarSource {
            resource_field_ref: Some(ResourceFieldSelector {
                container_name: is_of_etcd.then(|| "etcd".to_owned()),
                resource: "limits.ephemeral-storage".to_owned(),
                divisor: None,
            }),
            ..EnvVarSource::default()
        }),
        ..EnvVar::default()
    })
}

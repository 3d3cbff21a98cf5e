//! Reads sizes from the members' StatefulSet and their claims. Pure.

use api::{quantity, takeover::has_sidecar};
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::PersistentVolumeClaim};

pub(crate) const STORAGE: &str = "storage";

/// Size of the volumes that the StatefulSet creates, in bytes.
pub(crate) fn capacity(set: &StatefulSet) -> Option<u64> {
    let claims = set.spec.as_ref()?.volume_claim_templates.as_ref()?;
    requested_storage(claims.first()?)
}

pub(crate) fn requested_storage(claim: &PersistentVolumeClaim) -> Option<u64> {
    let resources = claim.spec.as_ref()?.resources.as_ref()?;
    quantity::bytes(resources.requests.as_ref()?.get(STORAGE)?).ok()
}

pub(crate) fn replicas(set: &StatefulSet) -> u32 {
    let replicas = set.spec.as_ref().and_then(|spec| spec.replicas);
    u32::try_from(replicas.unwrap_or(0)).unwrap_or(0)
}

pub(crate) fn has_template_of_etcd_druid(set: &StatefulSet) -> bool {
    set.spec
        .as_ref()
        .and_then(|spec| spec.template.spec.as_ref())
        .is_some_and(has_sidecar)
}

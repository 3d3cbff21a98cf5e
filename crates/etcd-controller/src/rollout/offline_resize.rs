//! Some storage enlarges a file system only when it is mounted again. Pods on such volumes are replaced like outdated
//! ones.

use api::{conditions::DATA_VOLUMES_READY, names, v1alpha1::Etcd};
use k8s_openapi::{
    api::core::v1::{PersistentVolumeClaim, Pod},
    apimachinery::pkg::apis::meta::v1::Time,
};
use kube::{Client, ResourceExt as _};
use reason_codes::Reason;

use super::member::Member;
use crate::{
    model::error::ChildError,
    objects::{read::pods::pod_of, write::claims::own_claim},
};

/// Whether the custodian has found that a file system doesn't grow while it is mounted.
pub(super) fn is_due(etcd: &Etcd) -> bool {
    etcd.condition(DATA_VOLUMES_READY)
        .is_some_and(|volumes| volumes.reason == Reason::VolumeResizeNeedsRestart)
}

/// Marks pods as outdated if they were created before the resize of their file system became pending. A new pod is
/// younger than that, so each is replaced only once.
pub(super) async fn mark_outdated(
    client: &Client,
    etcd: &Etcd,
    pods: &[Pod],
    members: &mut [Member],
) -> Result<(), ChildError> {
    if !is_due(etcd) {
        return Ok(());
    }
    for member in members {
        let Some(pod) =
            pod_of(etcd, pods, member.ordinal).filter(|pod| pod.metadata.deletion_timestamp.is_none())
        else {
            continue;
        };
        let name = names::volume_claim(etcd.volume_claim_template(), &etcd.name_any(), member.ordinal);
        let claim = own_claim(client, etcd, &name).await?;
        member.is_outdated |= pod.creation_timestamp() < claim.and_then(pending_since);
    }
    Ok(())
}

fn pending_since(claim: PersistentVolumeClaim) -> Option<Time> {
    let mut conditions = claim.status?.conditions?.into_iter();
    conditions
        .find(|condition| condition.type_ == "FileSystemResizePending")?
        .last_transition_time
}

//! Stewards up to 0.2.0 take a snapshot with whichever keys their pod has, so only time shows that a change has reached them.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};

use crate::{
    capability::Capability,
    v1alpha1::{BackupSecrets, Etcd, EtcdMember},
};

/// A kubelet updates the files of a Secret within 90 seconds, unless it is configured otherwise.
const KUBELET_DELAY: SignedDuration = SignedDuration::from_mins(2);

/// Whether a steward may still have other keys than `published`, and wouldn't say so. `published` is `status.backupSecrets`, if
/// that is known to be current.
pub fn may_have_earlier_keys(
    etcd: &Etcd,
    members: &[Arc<EtcdMember>],
    published: Option<&BackupSecrets>,
    now: Timestamp,
) -> bool {
    let changed_at = published.and_then(|secrets| secrets.changed_at.as_ref());
    etcd.spec.backup.has_keys()
        && Capability::CompareSecrets.lacked_by(members).is_some()
        && changed_at.is_none_or(|time| now.duration_since(time.0).abs() < KUBELET_DELAY)
}

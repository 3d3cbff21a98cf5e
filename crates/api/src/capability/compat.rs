//! Special cases for the stewards of earlier releases. The stewards of 304eeaf and 539ee5f report no capabilities.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};

use super::Capability;
use crate::v1alpha1::{BackupSecrets, Etcd, EtcdMember, EtcdMemberStatus};

/// The capabilities of release 539ee5f. Release 304eeaf has none.
pub(super) const UNREPORTED: [Capability; 6] = [
    Capability::YieldToRollouts,
    Capability::ScaleIn,
    Capability::SwitchPeerTls,
    Capability::Downgrade,
    Capability::Recover,
    Capability::JobsByEtcdUid,
];

/// Whether a steward that reports no capabilities is known to lack one. The two releases are told apart by the fields
/// that they report once their etcd has answered. Before that, nothing is known.
pub(super) fn lacks(status: &EtcdMemberStatus, capability: Capability) -> bool {
    let has_answered = status.etcd_version.is_some() && status.peer_tls_enabled.is_some();
    let is_304eeaf = status.client_tls_enabled.is_none() && status.observed_steward_tls_hash.is_none();
    has_answered && (is_304eeaf || !UNREPORTED.contains(&capability))
}

/// A kubelet updates the files of a Secret within 90 seconds, unless it is configured otherwise.
const KUBELET_DELAY: SignedDuration = SignedDuration::from_mins(2);

/// Whether a steward may still use other keys than those in the Secrets. `published` is `status.backupSecrets`, if that
/// is known to be current.
///
/// Stewards up to 0.2.0 use whichever keys their pod has, without comparing them. So only the time since a change shows
/// that the kubelet has delivered it.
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

//! The capabilities of releases 304eeaf and 539ee5f, whose stewards report none.

use super::Capability;
use crate::v1alpha1::EtcdMemberStatus;

/// The capabilities of release 539ee5f. Release 304eeaf has none.
pub(super) const UNREPORTED: [Capability; 6] = [
    Capability::YieldToRollouts,
    Capability::ScaleIn,
    Capability::SwitchPeerTls,
    Capability::Downgrade,
    Capability::Recover,
    Capability::JobsByEtcdUid,
];

/// The two releases are told apart by the fields that they report once their etcd has answered.
pub(super) fn lacks(status: &EtcdMemberStatus, capability: Capability) -> bool {
    let has_answered = status.etcd_version.is_some() && status.peer_tls_enabled.is_some();
    let is_304eeaf = status.client_tls_enabled.is_none() && status.observed_steward_tls_hash.is_none();
    has_answered && (is_304eeaf || !UNREPORTED.contains(&capability))
}

//! Special cases for the records and stewards of earlier releases. Pure.

use api::v1alpha1::{BackupProof, ChainIdentity, MaintenanceResult};

/// The chain that a proof has restored. Releases up to 0.2.0 didn't record it, so for their proofs the chain that is
/// `in_store` is assumed.
pub(crate) fn proven_chain(proof: &BackupProof, in_store: Option<ChainIdentity>) -> Option<ChainIdentity> {
    proof
        .chain
        .clone()
        .or_else(|| proof.restore_seconds.and(in_store))
}

/// Whether a member has a result already: stewards before 0.2.0 exclude no members from a later attempt.
pub(crate) fn is_defragmented_again(result: &MaintenanceResult, member: &str) -> bool {
    result.members.iter().any(|known| known.name == member)
}

/// Whether a member may serve the `wanted` cluster. Older stewards report an empty ID.
pub(crate) fn may_be_cluster(reported: &str, wanted: &str) -> bool {
    reported.is_empty() || reported == wanted
}

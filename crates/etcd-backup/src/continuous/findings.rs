//! What the backup tasks have found out about the stored snapshots: which cluster each was taken of, which cluster may
//! use the prefix, and which snapshots are intact and plausible. The tasks share the findings through their context.

pub(super) mod claims;
pub(super) mod listings;
pub(super) mod manifests;
pub(super) mod plausible_fulls;
pub(super) mod precedence;
pub(super) mod verified;

//! What the backup tasks have found out about the snapshots in the store: which cluster each is from, which cluster
//! has precedence, and which snapshots are intact and plausible. The tasks share this through their context.

pub(super) mod manifests;
pub(super) mod origins;
pub(super) mod plausible_fulls;
pub(super) mod precedence;
pub(super) mod verified;

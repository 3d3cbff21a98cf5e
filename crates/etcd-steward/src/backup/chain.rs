//! Checks whether snapshots in the store still exist, and belong to this cluster's history.

pub(super) mod alterations;
pub(super) mod continuity;
pub(super) mod external_snapshots;
pub(super) mod full_presence;

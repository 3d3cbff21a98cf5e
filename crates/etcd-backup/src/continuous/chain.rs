//! Checks whether the snapshots of a chain are still in the store, and whether they were taken of this cluster.

pub(super) mod alterations;
pub(super) mod continuity;
pub(super) mod external_snapshots;
pub(super) mod full_presence;
pub(super) mod generations;
pub(super) mod origin;
pub(super) mod rivals;

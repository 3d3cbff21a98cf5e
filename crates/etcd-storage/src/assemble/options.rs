use crate::{full::IntegrityOverrides, object::RestoreTarget, safe_path::SafePath};

/// Whether a database must survive a crash of the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Durability {
    Synced,
    /// It is deleted before anything relies on it.
    Temporary,
}

/// What to write, and where.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AssembleOptions<'a> {
    /// The file to create.
    pub(crate) file: &'a SafePath,
    pub(crate) target: RestoreTarget,
    pub(crate) durability: Durability,
    pub(crate) overrides: IntegrityOverrides,
}

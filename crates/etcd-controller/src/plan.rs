//! Changes that take several reconciles.

pub(crate) mod resize;
pub mod scaling;
pub(crate) mod snapshot;
pub(crate) mod version;

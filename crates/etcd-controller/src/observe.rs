//! Reads the state of a cluster.

pub mod caches;
pub(crate) mod certificate_sources;
pub mod dereference;
pub mod member_objects;
pub(crate) mod pods;
pub mod recent_secrets;

//! Writes single objects of a cluster.

pub(crate) mod claims;

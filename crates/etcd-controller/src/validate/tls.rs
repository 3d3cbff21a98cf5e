//! Checks the certificates of a cluster, and chooses those that the members can use now. Pure.
//!
//! [`material`] collects them from their Secrets, and [`rotation`] and [`peer_switch`] defer what not all members trust yet. The step
//! [`crate::certificates`] issues them.

pub(crate) mod condition;
pub(crate) mod material;
mod peer_switch;
pub(crate) mod renewal;
mod rotation;

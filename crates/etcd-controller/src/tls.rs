//! The certificates of a cluster.

pub(crate) mod cert_manager;
pub(crate) mod condition;
pub mod druid_ca;
pub(crate) mod managed;
pub(crate) mod material;
pub(crate) mod metrics;
pub(crate) mod peer_switch;
pub(crate) mod renewal;
pub(crate) mod rotation;
pub mod secrets;

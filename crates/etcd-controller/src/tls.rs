//! Makes and checks the certificates of a cluster. A reconcile enters through [`crate::certificates`].
//!
//! Certificates of etcd come from the user, from [`cert_manager`], or are [`managed`] by Druid. [`material`] collects
//! them, [`rotation`] and [`peer_switch`] hold back what the members can't use yet, and [`secrets`] builds what the pods
//! mount. [`druid_ca`] signs the certificates with which controllers and users call the stewards.

mod ca_request;
pub(crate) mod cert_manager;
pub(crate) mod condition;
pub(crate) mod druid_ca;
pub(crate) mod managed;
pub(crate) mod material;
pub(crate) mod metrics;
mod peer_switch;
pub(crate) mod renewal;
mod rotation;
pub(crate) mod secrets;

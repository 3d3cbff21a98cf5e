//! What Druid's controllers share: the process, configuration, leader election, caches, server-side apply,
//! Jobs, and what pods need to use object stores. Nothing here decides about etcd clusters.

pub mod account;
pub mod additions;
pub mod apply;
pub mod cache;
pub mod children;
pub mod config;
pub mod crds;
pub mod feature_gates;
pub mod fence;
pub mod finalizers;
pub mod job;
pub mod keyed_mutex;
pub mod leader;
pub mod metrics;
mod owner;
pub mod platform;
pub mod pod;
pub mod policy;
pub mod reconcile;
pub mod request;
pub mod runtime;
pub mod scope;
pub mod scratch;
pub mod store;

pub use config::Config;
pub use reconcile::Reconciler;
pub use request::{RequestError, request_error};
pub use runtime::{Context, main};

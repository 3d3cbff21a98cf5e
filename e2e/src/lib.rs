//! Shared code of the scenarios: namespaces, manifests, waiting for conditions, etcdctl in pods, stores,
//! certificates, a client that writes all the time, and an API server without a cluster.

pub mod api_server;
pub mod audit;
pub mod controllers;
pub mod etcdctl;
pub mod machine;
pub mod namespace;
pub mod node;
pub mod pki;
pub mod probe;
pub mod quorum_loss;
pub mod simulation;
pub mod store;
pub mod tasks;
pub mod tls;

mod diagnosis;
mod ports;

pub use namespace::TestNamespace;
pub use probe::WriteProbe;

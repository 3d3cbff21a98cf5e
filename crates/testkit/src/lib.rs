//! Test support on loopback: ports, certificates, etcd servers, proxies, stubs, and the rig of stewards.

#![allow(
    missing_debug_implementations,
    clippy::disallowed_methods,
    clippy::panic,
    clippy::unwrap_used,
    reason = "only tests use this crate: they fail by panicking, and compare the member lists of single members"
)]

pub mod age;
pub mod chain;
pub mod client_service;
pub mod clients;
pub mod defragmentation;
pub mod disk;
pub mod etcd_server;
pub mod eventually;
pub mod fake_api;
pub mod fake_stewards;
pub mod helps;
pub mod idle;
pub mod judges;
pub mod kube_api;
pub mod kube_objects;
pub mod machine;
pub mod manifests;
pub mod member;
pub mod peer_tls;
pub mod pki;
pub mod ports;
pub mod proxy;
pub mod recovery;
pub mod rig;
pub mod rng;
pub mod s3_stub;
pub mod small_volume;
pub mod standalone;
pub mod steps;
pub mod writer;

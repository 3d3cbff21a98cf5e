//! Every provider on a real server.

#![expect(clippy::panic, clippy::unwrap_used, reason = "a test fails by panicking")]

#[macro_use]
#[path = "../common/mod.rs"]
mod common;

mod azure;
mod gcs;
mod proxy;
mod s3;
mod swift;
mod test_server;

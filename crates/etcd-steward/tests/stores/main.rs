//! The commands for backups, with the servers of `e2e/cluster/stores.sh`.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a test fails by panicking")]

#[path = "../common/mod.rs"]
mod common;
mod s3;

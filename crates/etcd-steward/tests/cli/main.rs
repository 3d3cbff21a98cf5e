//! The commands for backups, run as a user runs them, on stores in folders. Tests that start an etcd are
//! named `etcd_…`, those that need the server of an object store `store_…`.

#![allow(clippy::unwrap_used, clippy::panic, reason = "in a test that is how an error is shown")]

mod bounds;
mod cases;
mod commands;
mod damage;
mod detours;
mod etcd;
mod fixtures;
mod format;
mod generated;
mod ids;
mod image;
mod kill;
mod live;
mod manifests;
mod names;
mod program;
#[path = "../../../etcd-storage/tests/common/rng.rs"]
mod rng;
#[path = "../../../etcd-storage/tests/common/server.rs"]
#[allow(dead_code, reason = "shared with the tests of the engine")]
mod server;
mod source;
mod store;
mod verdicts;

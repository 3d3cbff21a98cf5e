//! The engine with real backups and real etcd servers. These tests are one program, so that what they share is optimized
//! once.
#![allow(clippy::unwrap_used, clippy::panic, reason = "in a test that is how an error is shown")]

#[path = "../common/mod.rs"]
mod common;
mod damage;
mod data_dir;
mod etcd;
mod fixtures;
mod judged;
mod judges;
mod keys;
mod state;
mod trees;

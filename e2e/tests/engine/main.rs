//! The engine of `etcd-storage`, with real backups and real etcd servers. In that crate, these tests would be optimized
//! like its code, which takes longer than it saves.
#![allow(clippy::unwrap_used, clippy::panic, reason = "in a test that is how an error is shown")]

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

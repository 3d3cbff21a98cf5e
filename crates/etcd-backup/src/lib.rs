//! Takes, verifies, restores and queries backups of etcd. The sidecar and the command line are its two users.
//!
//! | to | begin with |
//! |---|---|
//! | plan, verify or restore what a store has, or read its [`keys`] | [`Backups`] |
//! | back a running cluster up | [`continuous::BackupOwner`] |
//! | write keys from the backups into a running cluster | [`key_restore::KeyRestore`] |
//!
//! Nothing here calls Kubernetes' API, or prints to a terminal.
//!
//! # Example
//!
#![doc = concat!("```no_run\n", include_str!("../examples/plan.rs"), "```")]

mod catalog;
pub mod continuous;
pub mod delta;
pub mod etcd;
pub mod full;
pub mod indexes;
pub mod key_counts;
pub mod key_restore;
pub mod keys;
pub mod keyspace;
pub mod restore;
pub mod snapshot;
mod stored_state;
pub mod verify;

pub use self::restore::Backups;

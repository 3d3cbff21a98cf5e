//! What the custom resources and the library for backups both have to know. Pure.

mod access;
mod chain;
pub mod defaults;
pub mod tolerant;
mod worth;

pub use self::{
    access::{BackupAccess, Mismatch},
    chain::{BackupKey, BackupKeys, ChainIdentity},
    worth::deltas_worth_a_full_snapshot,
};

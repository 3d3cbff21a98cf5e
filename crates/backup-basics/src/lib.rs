//! What the custom resources and the library for backups both have to know. Pure.

mod access;
mod chain;
pub mod defaults;
pub mod tolerant;

pub use self::{
    access::{BackupAccess, Mismatch},
    chain::{BackupKey, BackupKeys, ChainIdentity},
};

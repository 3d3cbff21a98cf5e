//! The cluster's backups. The steward beside the etcd leader is the backup owner and takes them; the others stand
//! by.
//!
//! While this member leads, `owner` runs these tasks, which share a `BackupContext`:
//!
//! - `snapshotter` takes full snapshots and deltas, and `upload` stores them.
//! - `auth` has a full snapshot taken when users or roles change.
//! - `secrets` reports credentials and keys that can't be used.
//! - `verification` reads the newest chain back, and looks for lost keys.
//! - `retention` deletes old backups, as far as both found the newer ones good.
//! - `prefix::watch` sees whether another cluster stores its backups in the same place.
//! - `secondary` copies all backups to a second store.
//!
//! The `fence` keeps a former leader from writing to the store. `chain` checks whose history stored snapshots
//! belong to, and `findings` keeps what the tasks have learned about them.

mod auth;
mod chain;
mod chunked_buffer;
mod context;
mod deduplicator;
mod delta;
mod fence;
mod fenced_store;
mod final_request;
mod findings;
mod health;
mod mounts;
mod owner;
mod prefix;
mod retention;
pub mod scratch;
mod secondary;
mod secrets;
mod settings;
mod snapshotter;
#[cfg(test)]
mod testing;
mod upload;
mod verification;

pub use self::{
    context::{BackupDependencies, SecondaryStore},
    mounts::Mounts,
    owner::BackupOwner,
    settings::{BackupSettings, SettingsError},
    snapshotter::OfflineSnapshots,
};

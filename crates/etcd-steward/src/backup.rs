//! The cluster's backups. The steward beside the etcd leader is the backup owner and takes them; the others stand
//! by.
//!
//! While this member leads, `owner` runs these tasks, which share a `BackupContext`:
//!
//! - `snapshotter` takes full snapshots and deltas, and `upload` stores them.
//! - `verification` reads the newest chain back, and `key_counts` looks for lost keys.
//! - `retention` deletes old backups, as far as both found the newer ones good.
//! - `prefix_watch` sees whether another cluster stores its backups in the same place.
//! - `secondary` copies all backups to a second store.
//!
//! The `fence` keeps a former leader from writing to the store.

mod chunked_buffer;
mod context;
mod deduplicator;
mod delta;
mod fence;
mod fenced_store;
mod full_presence;
mod health;
mod key_counts;
mod lineage;
mod origins;
mod other_fulls;
mod own_chain;
mod owner;
mod plausible_fulls;
mod precedence;
mod prefix;
mod prefix_watch;
mod retention;
mod secondary;
mod settings;
mod snapshotter;
#[cfg(test)]
mod testing;
mod upload;
mod verification;
mod verified;

pub use self::{
    context::{BackupDependencies, SecondaryStore},
    owner::BackupOwner,
    settings::{BackupSettings, SettingsError},
};

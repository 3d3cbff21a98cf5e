//! Takes the cluster's backups. The steward beside the etcd leader is the *backup owner*, and takes them. The other
//! stewards stand by. Those of a cluster that Druid doesn't run take `turns` instead.
//!
//! While this steward is elected, `owner` runs these tasks, which share a `BackupContext`:
//!
//! - `snapshotter` takes full snapshots and deltas, and `upload` stores them.
//! - `auth` requests a full snapshot when users or roles change.
//! - `secrets` reports credentials and keys that can't be used.
//! - `verification` reads the newest chain back, and its `key_counts` looks for keys that etcd has lost.
//! - `retention` deletes old backups, once newer ones have passed both of those checks.
//! - `prefix::watch` detects another cluster that stores its backups in the same place.
//! - `secondary` copies the backups to a second store.
//!
//! `findings` caches what these tasks have learned about the stored snapshots. All that they need of a steward's own member,
//! and all that they report about it, passes through [`Member`].
//!
//! # Invariants
//!
//! - The backup owner completes an upload to the first store, or deletes an object, only after it has confirmed that
//!   its member leads, or at least has a quorum if it takes turns (`fence`). Otherwise a leader that is cut off would write beside its successor.
//! - A delta continues only a chain that provably is this cluster's (`chain`), and leaves no gap (`snapshotter`).
//!   Otherwise a restore would mix the events of two clusters, or lack some.
//! - Older chains are deleted only after a newer full snapshot was read back, and has a plausible number of keys
//!   (`retention`). Otherwise the last chain that restores could be deleted.
//!
//! # Example
//!
//! `etcd-0` leads in Raft term 7, and has stored a full snapshot at revision 100 and deltas up to 140. It is cut off
//! while it uploads the delta 141-150, so its fence fails, and the upload is canceled. `etcd-1` wins term 8, and its
//! steward lists the store. The manifests name this cluster, and etcd has the event with which the last delta ends. So
//! the steward continues the chain: it watches etcd from revision 141, and needs no new full snapshot.
//!
//! See docs/design/0001-backup-owner.md.

mod auth;
mod chain;
mod chunked_buffer;
mod context;
mod deduplicator;
mod delta;
mod election;
mod facts;
mod fence;
mod fenced_store;
mod final_request;
mod findings;
mod handle;
mod health;
mod member;
mod metrics;
mod owner;
mod prefix;
mod retention;
mod room;
pub mod scratch;
mod secondary;
mod secrets;
mod settings;
mod snapshotter;
mod store_size;
#[cfg(test)]
mod testing;
mod turns;
mod upload;
mod verification;

pub use self::{
    context::{BackupDependencies, Cluster, SecondaryStore},
    facts::{ClusterFacts, Restoration},
    handle::{BackupError, BackupHandle, BackupState, Finality, NewestChain, SnapshotMarks},
    member::{Check, Coverage, Event, Finding, Member, Report},
    metrics::BackupMetrics,
    owner::BackupOwner,
    settings::BackupSettings,
    snapshotter::{OfflineSnapshots, StoppedEtcd},
};

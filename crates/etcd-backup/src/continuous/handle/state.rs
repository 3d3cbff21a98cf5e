//! What the backup owner knows about the backups.

use backup_basics::ChainIdentity;
use etcd_storage::auth::AuthState;
use snapstore::{Listing, SnapshotKind, SnapshotName, StoredSnapshot, timeline::Record};

use super::failures::{BackupFailure, BackupFailures};
use crate::continuous::facts::ClusterFacts;

#[derive(Debug, Clone, Default)]
pub struct BackupState {
    /// Whether this steward is the backup owner.
    pub is_owner: bool,
    /// When it has last become that.
    pub owned_since: jiff::Timestamp,
    pub chain: NewestChain,
    /// Where the chain is, and which keys it needs. `None` for a steward that runs alone.
    pub identity: Option<ChainIdentity>,
    /// The store has everything that was written before this time.
    pub covered_until: Option<jiff::Timestamp>,
    /// The revision up to which the cluster's data is stored.
    pub last_stored_revision: i64,
    /// Last known revision of the cluster.
    pub current_revision: i64,
    /// When the next full snapshot is due.
    pub next_full: Option<jiff::Timestamp>,
    pub failures: BackupFailures,
    /// Whether no delta can be stored before the next full snapshot.
    pub awaits_full: bool,
    /// When a final snapshot was requested, while that request stands. Each manifest gets this time.
    pub final_requested_at: Option<jiff::Timestamp>,
    /// Whether etcd is sending a full snapshot.
    pub reads_database: bool,
    /// The last full snapshot that this steward has stored, and the state of authentication in it. It is kept here
    /// because write-only credentials don't allow reading it from the manifest.
    pub own_full_auth: Option<(SnapshotName, AuthState)>,
    /// The state of authentication as etcd has last told it, for a steward that has no data directory to read it from.
    pub told_auth: Option<AuthState>,
    /// For a cluster that Druid doesn't run: what the steward has found out about it.
    pub found: ClusterFacts,
    /// For a cluster that Druid doesn't run: its members and how it began, as the draft of its timeline's record.
    pub origin: Record,
    /// A full snapshot whose chain couldn't be compared with etcd's keys, and why. No delta may continue that chain.
    pub unproven_chain: Option<(SnapshotName, String)>,
}

impl BackupState {
    /// The newest failure that keeps snapshots of this kind from being stored.
    pub fn newest_failure_of(&self, kind: SnapshotKind) -> Option<&BackupFailure> {
        // Deltas wait for a full snapshot, so its failure blocks them too.
        if self.awaits_full && kind == SnapshotKind::Delta {
            self.failures.newest()
        } else {
            self.failures.newest_of(kind)
        }
    }

    /// Number of revisions that were written, and are in no snapshot yet.
    pub fn uncovered_revisions(&self) -> i64 {
        self.current_revision
            .saturating_sub(self.last_stored_revision)
            .max(0)
    }
}

/// The newest full snapshot, and the deltas with later revisions.
#[derive(Debug, Clone, Default)]
pub struct NewestChain {
    pub full: Option<StoredSnapshot>,
    /// The deltas, in ascending order.
    pub deltas: Vec<StoredSnapshot>,
}

impl NewestChain {
    pub fn new(listing: &Listing) -> Self {
        let included = || listing.snapshots.iter().filter(|stored| !stored.excluded);
        let full = included()
            .rfind(|stored| stored.name.kind == SnapshotKind::Full)
            .cloned();
        let after = full.as_ref().map_or(0, |full| full.name.last_revision);
        let deltas = included()
            .filter(|stored| stored.name.kind == SnapshotKind::Delta && stored.name.last_revision > after)
            .cloned()
            .collect();
        Self { full, deltas }
    }

    /// The snapshot that the chain ends with.
    pub fn newest(&self) -> Option<&StoredSnapshot> {
        self.deltas.last().or(self.full.as_ref())
    }

    /// The revision at which the chain ends, or 0 if it has no snapshots.
    pub fn last_revision(&self) -> i64 {
        self.newest().map_or(0, |newest| newest.name.last_revision)
    }

    /// The full snapshot and the deltas.
    pub fn snapshots(&self) -> impl Iterator<Item = &StoredSnapshot> {
        self.full.iter().chain(&self.deltas)
    }
}

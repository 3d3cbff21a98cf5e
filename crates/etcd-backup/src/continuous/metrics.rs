//! The metrics of the backups, with the names that etcd-backup-restore uses where it has the same ones. Names and label
//! values are API: docs/reference/metrics.md lists them.

mod coverage;
mod optional;
mod snapshots;
mod store;

use process_basics::metrics::{Registrar, families::result};
use prometheus_client::encoding::EncodeLabelSet;

use self::{coverage::CoverageMetrics, snapshots::SnapshotMetrics, store::StoreMetrics};

/// Clones share their values.
#[derive(Debug, Clone)]
pub struct BackupMetrics {
    coverage: CoverageMetrics,
    snapshots: SnapshotMetrics,
    store: StoreMetrics,
}

impl BackupMetrics {
    pub fn register(registrar: &mut Registrar<'_>) -> Self {
        Self {
            coverage: CoverageMetrics::register(registrar),
            snapshots: SnapshotMetrics::register(registrar),
            store: StoreMetrics::register(registrar),
        }
    }

    /// This steward doesn't own the backups any more: numbers go to zero, and times and revisions disappear, so
    /// that stale values raise no alert.
    pub fn reset(&self) {
        self.coverage.reset();
        self.snapshots.reset();
        self.store.reset();
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct KindLabel {
    kind: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct KindResultLabels {
    kind: &'static str,
    succeeded: &'static str,
}

impl KindResultLabels {
    fn new(kind: &'static str, succeeded: bool) -> Self {
        Self {
            kind,
            succeeded: result(succeeded),
        }
    }
}

#[cfg(test)]
mod tests {
    use etcd_storage::compression::Compression;
    use jiff::Timestamp;
    use process_basics::metrics::Registry;
    use snapstore::SnapshotName;

    use super::*;

    /// Stale values would raise alerts.
    #[test]
    fn resets_the_backups_when_another_steward_owns_them() {
        let registry = Registry::default();
        let metrics = registry.register(BackupMetrics::register);
        let initial = registry.encode().unwrap();
        metrics.set_owner(true);
        metrics.set_uncovered(10, Some(Timestamp::UNIX_EPOCH));
        metrics.set_full_required(true);
        metrics.set_watch_behind(3);
        metrics.set_chain_verified(true);
        metrics.set_keys_collapsed(true);
        metrics.snapshot_stored(&SnapshotName::full(7, Timestamp::UNIX_EPOCH, Compression::Gzip));
        metrics.store.secondary_synced.set(Some(1));
        metrics.store.locked.set(2);
        metrics.store.deltas.set(4);
        metrics.store.delta_revisions.set(40);
        let owned = registry.encode().unwrap();
        metrics.reset();
        assert_ne!(owned, initial);
        let reset = registry.encode().unwrap();
        assert_eq!(reset, initial);
        for line in [
            "etcdbr_snapshot_required{kind=\"Full\"} 0",
            "etcdbr_uncovered_revisions 0",
            "etcdbr_snapshot_gc_total{kind=\"Chunk\",succeeded=\"false\"} 0",
            "etcdbr_snapshot_duration_seconds_count{kind=\"Incr\",succeeded=\"false\"} 0",
        ] {
            assert!(
                reset.lines().any(|found| found == line),
                "{line} is missing in\n{reset}"
            );
        }
        assert!(!reset.contains("\netcdbr_backup_covered_timestamp_seconds "));
    }
}

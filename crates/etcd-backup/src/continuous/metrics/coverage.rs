//! Metrics of the backup owner: how far the backups are behind the cluster.

use jiff::Timestamp;
use process_basics::metrics::{Registrar, families::register};
use prometheus_client::metrics::{family::Family, gauge::Gauge};
use snapstore::SnapshotKind;

use super::{BackupMetrics, KindLabel, optional::OptionalGauge};

#[derive(Debug, Clone)]
pub(super) struct CoverageMetrics {
    owner: Gauge,
    required: Family<KindLabel, Gauge>,
    uncovered: Gauge,
    covered: OptionalGauge,
    watch_behind: Gauge,
}

impl CoverageMetrics {
    pub(super) fn register(registrar: &mut Registrar<'_>) -> Self {
        let r = registrar;
        let metrics = Self {
            owner: register(
                r,
                "etcdbr_backup_owner",
                "1 while this steward is the backup owner, which takes the snapshots",
                Gauge::default(),
            ),
            required: register(
                r,
                "etcdbr_snapshot_required",
                "1 while there are changes that no snapshot contains (`Incr`), or that no full snapshot \
                 contains (`Full`)",
                Family::default(),
            ),
            uncovered: register(
                r,
                "etcdbr_uncovered_revisions",
                "Number of committed revisions that no stored snapshot contains",
                Gauge::default(),
            ),
            covered: register(
                r,
                "etcdbr_backup_covered_timestamp_seconds",
                "The last time at which the backups contained all revisions, as a Unix time",
                OptionalGauge::default(),
            ),
            watch_behind: register(
                r,
                "etcdbr_watch_behind_revisions",
                "Number of committed revisions that the backup owner hasn't yet received through its watch \
                 on etcd",
                Gauge::default(),
            ),
        };
        metrics.reset();
        metrics
    }

    /// See [`BackupMetrics::reset`].
    pub(super) fn reset(&self) {
        for gauge in [&self.owner, &self.uncovered, &self.watch_behind] {
            gauge.set(0);
        }
        self.set_required(SnapshotKind::Full, false);
        self.set_required(SnapshotKind::Delta, false);
        self.covered.set(None);
    }

    fn set_required(&self, kind: SnapshotKind, required: bool) {
        self.required
            .get_or_create(&KindLabel { kind: kind.as_str() })
            .set(i64::from(required));
    }
}

impl BackupMetrics {
    /// Sets the number of revisions that no snapshot has, and when there were none.
    pub fn set_uncovered(&self, revisions: i64, covered_until: Option<Timestamp>) {
        self.coverage.uncovered.set(revisions);
        self.coverage.covered.set(covered_until.map(Timestamp::as_second));
        self.coverage.set_required(SnapshotKind::Delta, revisions > 0);
    }

    /// Whether the cluster has revisions that no full snapshot has. Gardener alerts on an old full snapshot only then.
    pub fn set_full_required(&self, required: bool) {
        self.coverage.set_required(SnapshotKind::Full, required);
    }

    /// Sets how many revisions the watch has yet to deliver.
    pub fn set_watch_behind(&self, revisions: i64) {
        self.coverage.watch_behind.set(revisions.max(0));
    }

    /// Whether this steward owns the backups.
    pub fn set_owner(&self, owner: bool) {
        self.coverage.owner.set(i64::from(owner));
    }
}

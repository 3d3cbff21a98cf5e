//! Metrics of what is in the stores.

use std::time::Duration;

use jiff::Timestamp;
use process_basics::metrics::{
    Registrar,
    families::{Durations, ResultLabel, register, signed},
};
use prometheus_client::metrics::{counter::Counter, family::Family, gauge::Gauge};
use snapstore::{SnapshotKind, SnapshotName, StoredSnapshot, retention::RetentionSummary};

use super::{BackupMetrics, KindLabel, KindResultLabels, optional::OptionalGauge};

/// Label `kind` of the parts of a multipart upload, as in etcd-backup-restore.
const CHUNK: &str = "Chunk";

#[derive(Debug, Clone)]
pub(super) struct StoreMetrics {
    latest_revision: Family<KindLabel, Gauge>,
    latest_timestamp: Family<KindLabel, Gauge>,
    pub(super) deltas: Gauge,
    pub(super) delta_revisions: Gauge,
    collected: Family<KindResultLabels, Counter>,
    pub(super) locked: Gauge,
    secondary_syncs: Durations<ResultLabel>,
    pub(super) secondary_synced: OptionalGauge,
}

impl StoreMetrics {
    pub(super) fn register(registrar: &mut Registrar<'_>) -> Self {
        let r = registrar;
        let metrics = Self {
            latest_revision: register(
                r,
                "etcdbr_snapshot_latest_revision",
                "Last revision in the newest snapshot",
                Family::default(),
            ),
            latest_timestamp: register(
                r,
                "etcdbr_snapshot_latest_timestamp",
                "The time at which the newest snapshot was taken, as a Unix time. Until there is a delta, \
                 `Incr` reports the time of the full snapshot",
                Family::default(),
            ),
            deltas: register(
                r,
                "etcdbr_snapstore_latest_deltas_total",
                "Number of delta snapshots since the newest full snapshot",
                Gauge::default(),
            ),
            delta_revisions: register(
                r,
                "etcdbr_snapstore_latest_deltas_revisions_total",
                "Number of revisions in the delta snapshots since the newest full snapshot",
                Gauge::default(),
            ),
            collected: register(
                r,
                "etcdbr_snapshot_gc",
                "Number of old backups that retention has deleted, or failed to delete; series whose label \
                 `kind` is `Chunk` count parts of uploads",
                Family::default(),
            ),
            locked: register(
                r,
                "etcdbr_retention_locked_objects",
                "Number of old backups that the store doesn't allow to be deleted yet",
                Gauge::default(),
            ),
            secondary_syncs: Durations::register(
                r,
                "etcdbr_secondary_sync_duration_seconds",
                "Duration of the synchronizations of the second store",
            ),
            secondary_synced: register(
                r,
                "etcdbr_secondary_synced_timestamp_seconds",
                "The last time at which the second store contained all backups, as a Unix time",
                OptionalGauge::default(),
            ),
        };
        for succeeded in [true, false] {
            for kind in [SnapshotKind::Full.as_str(), SnapshotKind::Delta.as_str(), CHUNK] {
                let labels = KindResultLabels::new(kind, succeeded);
                drop(metrics.collected.get_or_create(&labels));
            }
            metrics.secondary_syncs.create(&ResultLabel::new(succeeded));
        }
        metrics
    }

    /// See [`BackupMetrics::reset`].
    pub(super) fn reset(&self) {
        for gauge in [&self.locked, &self.deltas, &self.delta_revisions] {
            gauge.set(0);
        }
        self.latest_revision.clear();
        self.latest_timestamp.clear();
        self.secondary_synced.set(None);
    }
}

impl BackupMetrics {
    /// `name` is the newest stored snapshot of its kind.
    pub fn snapshot_stored(&self, name: &SnapshotName) {
        let label = KindLabel {
            kind: name.kind.as_str(),
        };
        let metrics = &self.store;
        metrics
            .latest_revision
            .get_or_create(&label)
            .set(name.last_revision);
        metrics
            .latest_timestamp
            .get_or_create(&label)
            .set(name.created_on.as_second());
        // Gardener's alert about missing deltas needs a time to count from, even if none was ever stored.
        let delta = KindLabel {
            kind: SnapshotKind::Delta.as_str(),
        };
        if metrics.latest_timestamp.get(&delta).is_none() {
            metrics
                .latest_timestamp
                .get_or_create(&delta)
                .set(name.created_on.as_second());
            metrics
                .latest_revision
                .get_or_create(&delta)
                .set(name.last_revision);
        }
    }

    /// Sets the numbers of the deltas since the newest full snapshot.
    pub fn set_deltas(&self, deltas: &[StoredSnapshot]) {
        let revisions = |stored: &StoredSnapshot| stored.name.last_revision - stored.name.start_revision + 1;
        self.store.deltas.set(signed(deltas.len()));
        self.store.delta_revisions.set(deltas.iter().map(revisions).sum());
    }

    /// Counts the old backups that the retention has deleted, or failed to delete.
    pub fn collected(&self, collected: &RetentionSummary) {
        let add = |kind: &'static str, succeeded: bool, count: u64| {
            let labels = KindResultLabels::new(kind, succeeded);
            self.store.collected.get_or_create(&labels).inc_by(count);
        };
        add(SnapshotKind::Full.as_str(), true, collected.fulls);
        add(SnapshotKind::Delta.as_str(), true, collected.deltas);
        add(CHUNK, true, collected.chunks);
        for failed in &collected.failed {
            let kind = failed.name.as_ref().map_or(CHUNK, |name| name.kind.as_str());
            add(kind, false, 1);
        }
        self.store.locked.set(signed(collected.locked));
    }

    /// Observes how long a synchronization of the second store took.
    pub fn secondary_synced(&self, succeeded: bool, duration: Duration) {
        self.store
            .secondary_syncs
            .observe(&ResultLabel::new(succeeded), duration);
        if succeeded {
            let now = Timestamp::now().as_second();
            self.store.secondary_synced.set(Some(now));
        }
    }
}

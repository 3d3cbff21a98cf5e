//! Metrics of snapshots that are taken and verified.

use std::time::Duration;

use process_basics::metrics::{
    Registrar,
    families::{Durations, register},
};
use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{family::Family, gauge::Gauge},
};
use reason_codes::Reason;
use snapstore::SnapshotKind;

use super::{BackupMetrics, KindResultLabels};

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ErrorLabel {
    error: &'static str,
}

#[derive(Debug, Clone)]
pub(super) struct SnapshotMetrics {
    durations: Durations<KindResultLabels>,
    /// A gauge, since a counter's name would get `_total`, which etcd-backup-restore's doesn't have.
    failures: Family<ErrorLabel, Gauge>,
    full_failing: Gauge,
    verifications: Durations<KindResultLabels>,
    chain_verified: Gauge,
    keys_collapsed: Gauge,
}

impl SnapshotMetrics {
    pub(super) fn register(registrar: &mut Registrar<'_>) -> Self {
        let r = registrar;
        let metrics = Self {
            durations: Durations::register(
                r,
                "etcdbr_snapshot_duration_seconds",
                "Time from the start of a snapshot until it is stored, or has failed",
            ),
            failures: register(
                r,
                "etcdbr_snapshotter_failure",
                "Number of backup failures by reason; a gauge that only increases",
                Family::default(),
            ),
            full_failing: register(
                r,
                "etcdbr_full_snapshot_failing",
                "1 from the failure of a full snapshot until the next one is stored",
                Gauge::default(),
            ),
            verifications: Durations::register(
                r,
                "etcdbr_verification_duration_seconds",
                "Time to read a stored snapshot back",
            ),
            chain_verified: register(
                r,
                "etcdbr_backup_chain_verified",
                "1 if the newest backup chain (a full snapshot and its deltas) was read back and is intact, \
                 0 if it is damaged or hasn't been read yet",
                Gauge::default(),
            ),
            keys_collapsed: register(
                r,
                "etcdbr_snapshot_keys_collapsed",
                "1 if etcd may have lost keys: the newest full snapshot lacks most keys of the previous one, \
                 and no delta snapshot records their deletion",
                Gauge::default(),
            ),
        };
        // As in etcd-backup-restore, so that dashboards show a zero.
        drop(metrics.failures.get_or_create(&ErrorLabel { error: "" }));
        for succeeded in [true, false] {
            for kind in [SnapshotKind::Full, SnapshotKind::Delta] {
                let labels = KindResultLabels::new(kind.as_str(), succeeded);
                metrics.durations.create(&labels);
                metrics.verifications.create(&labels);
            }
        }
        metrics
    }

    /// See [`BackupMetrics::reset`].
    pub(super) fn reset(&self) {
        self.full_failing.set(0);
        self.chain_verified.set(0);
        self.keys_collapsed.set(0);
    }
}

impl BackupMetrics {
    /// Observes how long a snapshot took, whether it was stored or not.
    pub fn snapshot_ended(&self, kind: SnapshotKind, stored: bool, duration: Duration) {
        self.snapshots
            .durations
            .observe(&KindResultLabels::new(kind.as_str(), stored), duration);
    }

    pub fn snapshot_failed(&self, reason: Reason) {
        self.snapshots
            .failures
            .get_or_create(&ErrorLabel {
                error: reason.as_str(),
            })
            .inc();
    }

    pub fn set_full_failing(&self, failing: bool) {
        self.snapshots.full_failing.set(i64::from(failing));
    }

    /// Observes how long it took to read a stored snapshot back.
    pub fn verified(&self, kind: SnapshotKind, intact: bool, duration: Duration) {
        self.snapshots
            .verifications
            .observe(&KindResultLabels::new(kind.as_str(), intact), duration);
    }

    /// Whether the newest chain was read back and found intact.
    pub fn set_chain_verified(&self, verified: bool) {
        self.snapshots.chain_verified.set(i64::from(verified));
    }

    /// Whether the newest full snapshot has lost keys that no delta deletes.
    pub fn set_keys_collapsed(&self, collapsed: bool) {
        self.snapshots.keys_collapsed.set(i64::from(collapsed));
    }
}

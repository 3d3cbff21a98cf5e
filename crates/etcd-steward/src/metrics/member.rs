//! Metrics of the member and its data directory.

use std::{sync::atomic::AtomicU64, time::Duration};

use process_basics::metrics::{
    Registrar,
    families::{Durations, ResultLabel, register, result, signed},
};
use prometheus_client::{encoding::EncodeLabelSet, metrics::gauge::Gauge};

use super::Metrics;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RestoreLabels {
    /// What etcd-backup-restore calls a restore of one data directory.
    restore: &'static str,
    succeeded: &'static str,
}

impl RestoreLabels {
    fn new(succeeded: bool) -> Self {
        Self {
            restore: "single_node",
            succeeded: result(succeeded),
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct MemberMetrics {
    cluster_size: Gauge,
    is_learner: Gauge,
    behind: Gauge,
    caught_up: Gauge<f64, AtomicU64>,
    validations: Durations<ResultLabel>,
    restorations: Durations<RestoreLabels>,
}

impl MemberMetrics {
    pub(super) fn register(registrar: &mut Registrar<'_>) -> Self {
        let r = registrar;
        let metrics = Self {
            cluster_size: register(
                r,
                "etcdbr_cluster_size",
                "Desired number of members",
                Gauge::default(),
            ),
            is_learner: register(
                r,
                "etcdbr_is_learner",
                "1 while the member is a learner",
                Gauge::default(),
            ),
            behind: register(
                r,
                "etcdbr_member_behind",
                "Number of Raft entries that the member has yet to apply to catch up with the others",
                Gauge::default(),
            ),
            caught_up: register(
                r,
                "etcdbr_member_caught_up_ratio",
                "A learner's progress in catching up, from 0 to 1; 1 for a member that votes",
                Gauge::default(),
            ),
            validations: Durations::register(
                r,
                "etcdbr_validation_duration_seconds",
                "Duration of the checks of the data directory",
            ),
            restorations: Durations::register(
                r,
                "etcdbr_restoration_duration_seconds",
                "Duration of restores from the backups; the label `restore` is always `single_node`",
            ),
        };
        for succeeded in [true, false] {
            metrics.validations.create(&ResultLabel::new(succeeded));
            metrics.restorations.create(&RestoreLabels::new(succeeded));
        }
        metrics
    }
}

impl Metrics {
    /// Sets the number of wanted members.
    pub fn set_cluster_size(&self, members: usize) {
        self.member.cluster_size.set(signed(members));
    }

    pub fn set_learner(&self, learner: bool) {
        self.member.is_learner.set(i64::from(learner));
    }

    /// Sets the number of Raft entries that the member has yet to apply.
    pub fn set_behind(&self, entries: u64) {
        self.member.behind.set(signed(entries));
    }

    /// Sets how much of its data the member has, in percent.
    pub fn set_caught_up(&self, percent: i32) {
        self.member.caught_up.set(f64::from(percent) / 100.0);
    }

    /// Observes how long a check of the data directory took.
    pub fn validated(&self, valid: bool, duration: Duration) {
        self.member
            .validations
            .observe(&ResultLabel::new(valid), duration);
    }

    /// Observes how long a restore of the data directory took.
    pub fn restored(&self, succeeded: bool, duration: Duration) {
        self.member
            .restorations
            .observe(&RestoreLabels::new(succeeded), duration);
    }
}

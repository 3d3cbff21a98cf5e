//! Metrics of the calls that change the cluster's members.

use std::time::Duration;

use process_basics::metrics::{
    Registrar,
    families::{Durations, ResultLabel, register},
};
use prometheus_client::metrics::{counter::Counter, family::Family};

use super::Metrics;

/// A change of the cluster's members that the steward asks etcd for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MembershipChange {
    /// This member is added as a learner.
    AddLearner,
    /// This member becomes a voter.
    Promote,
    /// The member that had this name before, and has lost its data, is removed.
    Remove,
}

#[derive(Debug, Clone)]
pub(super) struct MembershipMetrics {
    learners: Family<ResultLabel, Counter>,
    added: Durations<ResultLabel>,
    promoted: Durations<ResultLabel>,
    removed: Durations<ResultLabel>,
}

impl MembershipMetrics {
    pub(super) fn register(registrar: &mut Registrar<'_>) -> Self {
        let r = registrar;
        let metrics = Self {
            learners: register(
                r,
                "etcdbr_is_learner_count",
                "How often this member was added as a learner",
                Family::default(),
            ),
            added: Durations::register(
                r,
                "etcdbr_add_learner_duration_seconds",
                "Duration of the calls to etcd that add this member as a learner",
            ),
            promoted: Durations::register(
                r,
                "etcdbr_member_promote_duration_seconds",
                "Duration of the calls to etcd that promote this member to a voter",
            ),
            removed: Durations::register(
                r,
                "etcdbr_member_remove_duration_seconds",
                "Duration of the calls to etcd that remove this member's earlier entry from the member list \
                 before it rejoins",
            ),
        };
        for succeeded in [true, false] {
            let label = ResultLabel::new(succeeded);
            for durations in [&metrics.added, &metrics.promoted, &metrics.removed] {
                durations.create(&label);
            }
            drop(metrics.learners.get_or_create(&label));
        }
        metrics
    }
}

impl Metrics {
    /// Observes how long a call that changes the cluster's members took.
    pub fn membership_changed(&self, change: MembershipChange, succeeded: bool, duration: Duration) {
        let label = ResultLabel::new(succeeded);
        let durations = match change {
            MembershipChange::AddLearner => {
                self.membership.learners.get_or_create(&label).inc();
                &self.membership.added
            }
            MembershipChange::Promote => &self.membership.promoted,
            MembershipChange::Remove => &self.membership.removed,
        };
        durations.observe(&label, duration);
    }
}

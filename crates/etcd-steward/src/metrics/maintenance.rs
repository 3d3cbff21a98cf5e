//! Metrics of the work on the whole cluster, which the steward beside the leader does.

use std::time::Duration;

use process_basics::metrics::{
    Registrar,
    families::{Durations, register, result, signed},
};
use prometheus_client::{encoding::EncodeLabelSet, metrics::gauge::Gauge};

use super::Metrics;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct EndpointLabels {
    endpoint: String,
    succeeded: &'static str,
}

#[derive(Debug, Clone)]
pub(super) struct MaintenanceMetrics {
    defragmentations: Durations<EndpointLabels>,
    differing: Gauge,
}

impl MaintenanceMetrics {
    pub(super) fn register(registrar: &mut Registrar<'_>) -> Self {
        let metrics = Self {
            defragmentations: Durations::register(
                registrar,
                "etcdbr_defragmentation_duration_seconds",
                "Duration of the defragmentations that this steward has run; `endpoint` is the member's \
                 client URL",
            ),
            differing: register(
                registrar,
                "etcdbr_members_differing",
                "Number of members whose data differed from that of the majority at the last comparison",
                Gauge::default(),
            ),
        };
        // As in etcd-backup-restore, so that dashboards show a zero.
        for succeeded in [true, false].map(result) {
            let endpoint = String::new();
            metrics
                .defragmentations
                .create(&EndpointLabels { endpoint, succeeded });
        }
        metrics
    }
}

impl Metrics {
    /// Observes how long the defragmentation of the member with this client URL took.
    pub fn defragmented(&self, endpoint: &str, succeeded: bool, duration: Duration) {
        let labels = EndpointLabels {
            endpoint: endpoint.to_owned(),
            succeeded: result(succeeded),
        };
        self.maintenance.defragmentations.observe(&labels, duration);
    }

    /// Sets the number of members whose data differs from the majority's. Returns the previous one.
    pub fn set_differing(&self, members: usize) -> usize {
        let previous = self.maintenance.differing.set(signed(members));
        usize::try_from(previous).unwrap_or(0)
    }
}

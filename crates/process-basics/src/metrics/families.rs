//! Labels and histograms that several metrics share.

use std::time::Duration;

use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{family::Family, histogram::Histogram},
    registry::Metric,
};

use super::Registrar;

/// In seconds: from a small delta to a large full snapshot.
const BUCKETS: [f64; 14] = [
    0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 180.0, 600.0, 1800.0, 3600.0,
];

/// Label `succeeded`: `true` or `false`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ResultLabel {
    succeeded: &'static str,
}

impl ResultLabel {
    pub fn new(succeeded: bool) -> Self {
        Self {
            succeeded: result(succeeded),
        }
    }
}

pub fn result(succeeded: bool) -> &'static str {
    if succeeded { "true" } else { "false" }
}

/// Histograms of seconds, one for each set of labels.
#[derive(Debug, Clone)]
pub struct Durations<L>(Family<L, Histogram, fn() -> Histogram>);

impl<L> Durations<L>
where
    L: Clone + std::hash::Hash + Eq,
    Family<L, Histogram, fn() -> Histogram>: Metric,
{
    pub fn register(registrar: &mut Registrar<'_>, name: &str, help: &str) -> Self {
        let new = || Histogram::new(BUCKETS);
        Self(register(
            registrar,
            name,
            help,
            Family::new_with_constructor(new as fn() -> Histogram),
        ))
    }

    pub fn observe(&self, labels: &L, duration: Duration) {
        self.0.get_or_create(labels).observe(duration.as_secs_f64());
    }

    /// Creates the series with zeros, so that the first observation shows as an increase.
    pub fn create(&self, labels: &L) {
        drop(self.0.get_or_create(labels));
    }
}

/// Adds a metric to the registry, and returns it.
pub fn register<M: Metric + Clone>(registrar: &mut Registrar<'_>, name: &str, help: &str, metric: M) -> M {
    registrar.register(name, help, metric.clone());
    metric
}

pub fn signed(value: impl TryInto<i64>) -> i64 {
    value.try_into().unwrap_or(i64::MAX)
}

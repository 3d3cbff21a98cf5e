//! The chart's monitoring in a real Prometheus.

mod alerts;
mod healthy;
mod on_call;
mod prometheus;
mod starts;

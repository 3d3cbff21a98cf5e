//! The metrics registry of a process. Dashboards and alerts depend on names and label values:
//! docs/reference/metrics.md lists them.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use prometheus_client::{
    collector::Collector,
    encoding::EncodeLabelSet,
    metrics::{family::Family, gauge::Gauge},
    registry::Metric,
};

pub mod families;
pub mod recent;
pub mod reference;

/// The registry of the process. Its parts add their metrics with [`Registry::register`].
#[derive(Debug, Clone, Default)]
pub struct Registry {
    registered: Arc<Mutex<Registered>>,
}

#[derive(Debug, Default)]
struct Registered {
    registry: prometheus_client::registry::Registry,
    names: Vec<String>,
}

/// Adds metrics to the registry, and keeps their names for the check of the reference.
#[derive(Debug)]
pub struct Registrar<'a>(&'a mut Registered);

impl Registrar<'_> {
    /// Adds a metric. The help text is also the one in the reference.
    pub fn register(&mut self, name: &str, help: &str, metric: impl Metric) {
        self.0.names.push(name.to_owned());
        self.0.registry.register(name, help, metric);
    }

    /// Adds metrics that are read at each scrape.
    pub fn register_collector(&mut self, collector: Box<dyn Collector>) {
        self.0.registry.register_collector(collector);
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Build {
    component: &'static str,
    version: &'static str,
}

impl Registry {
    /// Adds `<namespace>_build_info`, which is always 1.
    pub fn build_info(&self, namespace: &str, component: &'static str, version: &'static str) {
        let info = Family::<Build, Gauge>::default();
        info.get_or_create(&Build { component, version }).set(1);
        let name = format!("{namespace}_build_info");
        let help = "Always 1. The labels show the component and its version";
        self.register(|registrar| registrar.register(&name, help, info));
    }

    /// Calls `add` to add metrics, and returns its result.
    pub fn register<T>(&self, add: impl FnOnce(&mut Registrar<'_>) -> T) -> T {
        add(&mut Registrar(&mut self.registered()))
    }

    /// Adds a metric and returns it, for a field that is created and registered in one step.
    pub fn add<M: Metric + Clone>(&self, name: &str, help: &str, metric: M) -> M {
        self.register(|registrar| registrar.register(name, help, metric.clone()));
        metric
    }

    /// All metrics in OpenMetrics text.
    pub fn encode(&self) -> Result<String, std::fmt::Error> {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.registered().registry)?;
        Ok(text)
    }

    fn registered(&self) -> MutexGuard<'_, Registered> {
        self.registered.lock()
    }
}

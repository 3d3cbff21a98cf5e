//! The check that planned work is quiet: what goes well causes no Warning of Druid's, and no error.

use std::future::Future;

use anyhow::ensure;
use api::v1alpha1::{Etcd, EtcdOpsTask, LastError};
use k8s_openapi::api::core::v1::Event;
use kube::{
    ResourceExt as _,
    api::{DeleteParams, ListParams},
};

use crate::{TestNamespace, namespace::run};

/// The reporting controllers of Druid's Events.
const REPORTERS: [&str; 5] = [
    "compaction-controller",
    "custodian",
    "etcd-controller",
    "etcd-steward",
    "opstask-controller",
];

/// Like [`run`], for a scenario without faults and mistakes.
pub async fn run_quietly<F, Fut>(name: &str, scenario: F) -> anyhow::Result<()>
where
    F: FnOnce(TestNamespace) -> Fut,
    Fut: Future<Output = anyhow::Result<()>>,
{
    run(name, |ns| async move {
        Box::pin(scenario(ns.clone())).await?;
        Box::pin(ns.check_quiet()).await
    })
    .await
}

impl TestNamespace {
    /// Fails if Druid has published a Warning here, or an Etcd or a task has an error. An error of an Etcd that has passed
    /// is found by its Warning.
    pub async fn check_quiet(&self) -> anyhow::Result<()> {
        let all = ListParams::default();
        let events = self.api::<Event>().list(&warnings()).await?.items;
        let mut noise: Vec<_> = events.into_iter().filter_map(describe_warning).collect();
        for etcd in self.api::<Etcd>().list(&all).await? {
            let errors = etcd.status.iter().flat_map(|status| &status.last_errors);
            noise.extend(errors.map(|error| describe_error(&etcd.name_any(), error)));
        }
        for task in self.api::<EtcdOpsTask>().list(&all).await? {
            let errors = task.status.iter().flat_map(|status| &status.last_errors);
            noise.extend(errors.map(|error| describe_error(&task.name_any(), error)));
        }
        ensure!(noise.is_empty(), "good work wasn't quiet:\n{}", noise.join("\n"));
        Ok(())
    }

    /// Deletes the Warnings so far, for a scenario that begins with a mistake.
    pub async fn forget_warnings(&self) -> anyhow::Result<()> {
        let events = self.api::<Event>();
        events
            .delete_collection(&DeleteParams::default(), &warnings())
            .await?;
        Ok(())
    }
}

fn warnings() -> ListParams {
    ListParams::default().fields("type=Warning")
}

/// `None` if the Warning is one of Kubernetes.
fn describe_warning(event: Event) -> Option<String> {
    let reporter = event.reporting_component?;
    let [reason, object, note] =
        [event.reason, event.involved_object.name, event.message].map(Option::unwrap_or_default);
    REPORTERS
        .contains(&reporter.as_str())
        .then(|| format!("Warning {reason} of {object}, by {reporter}: {note}"))
}

fn describe_error(object: &str, error: &LastError) -> String {
    format!("error {} of {object}: {}", error.code, error.description)
}

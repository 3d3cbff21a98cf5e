//! Watches for pods of compaction Jobs that are evicted or preempted. They may be gone before their Job has failed.

use api::labels::{COMPONENT, component};
use futures::{StreamExt as _, stream};
use k8s_openapi::api::core::v1::Pod;
use kube::{
    Api,
    runtime::{WatchStreamExt as _, watcher},
};
use operator::{
    cache,
    job::{JobRunner, is_disrupted},
};
use tracing::warn;

/// Has the runner remember the disrupted pods. Never returns.
pub async fn watch(apis: Vec<Api<Pod>>, runner: &JobRunner) {
    let of_jobs = cache::selected(&format!("{COMPONENT}={}", component::COMPACTION_JOB));
    let watch = |api: Api<Pod>| {
        watcher(api, of_jobs.clone())
            .default_backoff()
            .touched_objects()
            .boxed()
    };
    let mut pods = stream::select_all(apis.into_iter().map(watch));
    while let Some(pod) = pods.next().await {
        match pod {
            Ok(pod) if is_disrupted(&pod) => runner.remember(pod),
            Ok(_) => {}
            Err(error) => warn!(%error, "the watch of the Jobs' pods failed, retrying"),
        }
    }
}

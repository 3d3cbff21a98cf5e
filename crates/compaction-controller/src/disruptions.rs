//! Remembers pods of compaction Jobs that were evicted, preempted or stopped. Only the pod says how its Job has ended, and it
//! may be deleted at once.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use api::labels::{COMPONENT, component};
use futures::{StreamExt as _, stream};
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::{
    Api,
    runtime::{WatchStreamExt as _, watcher},
};
use operator::{
    cache,
    job::{is_disrupted, is_pod_of},
};
use tracing::warn;

/// The result of a Job is reported within seconds.
const MAX_PODS: usize = 100;

/// The newest of these pods. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Disruptions(Arc<Mutex<VecDeque<Pod>>>);

impl Disruptions {
    /// Never returns.
    pub async fn watch(&self, apis: Vec<Api<Pod>>) {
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
                Ok(pod) if is_disrupted(&pod) => self.remember(pod),
                Ok(_) => {}
                Err(error) => warn!(%error, "watch of the Jobs' pods failed, retrying"),
            }
        }
    }

    pub(crate) fn remember(&self, mut pod: Pod) {
        (pod.spec, pod.metadata.managed_fields) = (None, None);
        let mut pods = self.pods();
        pods.retain(|known| known.metadata.uid != pod.metadata.uid);
        pods.push_front(pod);
        pods.truncate(MAX_PODS);
    }

    pub fn pod_of(&self, job: &Job) -> Option<Pod> {
        self.pods().iter().find(|pod| is_pod_of(pod, job)).cloned()
    }

    fn pods(&self) -> MutexGuard<'_, VecDeque<Pod>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

//! Looks at a cluster all through a run, and ends with the first violation.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use anyhow::bail;
use api::{labels, v1alpha1::Etcd};
use futures::{StreamExt as _, future::join_all};
use k8s_openapi::api::core::v1::Pod;
use kube::{
    ResourceExt as _,
    runtime::{
        WatchStreamExt as _,
        watcher::{Config, Event, watcher},
    },
};
use testkit::writer::Writer;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::{
    ETCD,
    checkers::{self, SAMPLE_INTERVAL},
    controllers::Controllers,
    history::{History, Sample},
};
use crate::{
    TestNamespace,
    client::{client_address, connect, pod_address},
};

/// Druid can't know of an eviction that comes between its look at the cluster and its own deletion of a pod.
const RACE_WITH_EVICTION: Duration = Duration::from_secs(3);

pub struct Observer {
    pub(super) ns: TestNamespace,
    pub(super) history: History,
    pub(super) controllers: Controllers,
    pub(super) writer: Arc<Writer>,
}

impl Observer {
    /// Only ends with a violation. It takes any deletion of a pod but an eviction for Druid's, and connects without TLS.
    pub async fn watch(self) -> anyhow::Result<Infallible> {
        tokio::select! {
            violation = Box::pin(self.compare_status()) => violation,
            violation = Box::pin(self.check_deletions()) => violation,
        }
    }

    /// Compares the status with what clients see.
    async fn compare_status(&self) -> anyhow::Result<Infallible> {
        let mut ticks = interval(SAMPLE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut samples = Vec::new();
        loop {
            ticks.tick().await;
            samples.extend(self.sample().await?);
            checkers::check_samples(&samples)?;
        }
    }

    /// Returns `None` while a controller is stopped or the Etcd is deleted: no status is owed then.
    pub(super) async fn sample(&self) -> anyhow::Result<Option<Sample>> {
        let ns = &self.ns;
        if !self.controllers.are_running() {
            return Ok(None);
        }
        let Some(etcd) = ns.api::<Etcd>().get_opt(ETCD).await? else {
            return Ok(None);
        };
        let pods = ns.pods(ETCD).await?.into_iter();
        let members = pods.map(|pod| serves(pod_address(&pod)));
        let service = client_address(ns, ETCD).await.ok();
        let (is_served, members) = tokio::join!(serves(service), join_all(members));
        let status = etcd.status.unwrap_or_default();
        let messages = status
            .conditions
            .iter()
            .map(|condition| condition.message.clone());
        let messages = messages
            .chain(status.last_errors.into_iter().map(|error| error.description))
            .chain(status.last_operation.map(|operation| operation.description));
        let records = self.history.records();
        Ok(Some(Sample {
            messages: messages.collect(),
            conditions: status.conditions,
            is_served,
            serving_members: members.into_iter().filter(|serves| *serves).count(),
            wanted_members: usize::try_from(etcd.spec.replicas)?,
            may_be_down: records.is_switched_off || records.is_harmed || self.writer.voters().len() < 3,
        }))
    }

    /// Checks each deletion of a pod that has served. Such a pod counts for the quorum also while a container restarts:
    /// the kubelet brings it back, which nobody can say of its successor.
    async fn check_deletions(&self) -> anyhow::Result<Infallible> {
        let of_members = format!("{}={}", labels::COMPONENT, labels::component::STATEFUL_SET);
        let mut events = watcher(self.ns.api::<Pod>(), Config::default().labels(&of_members))
            .default_backoff()
            .boxed();
        // Names of pods by their UID.
        let (mut served, mut evicted) = (BTreeMap::new(), BTreeMap::new());
        while let Some(event) = events.next().await {
            let (is_deleted, pod) = match event {
                Ok(Event::Apply(pod) | Event::InitApply(pod)) => {
                    (pod.metadata.deletion_timestamp.is_some(), pod)
                }
                Ok(Event::Delete(pod)) => (true, pod),
                Ok(Event::Init | Event::InitDone) | Err(_) => continue,
            };
            let (uid, records) = (pod.uid().unwrap_or_default(), self.history.records());
            if is_ready(&pod) && !is_deleted {
                served.insert(uid, pod.name_any());
            } else if is_deleted && let Some(name) = served.remove(&uid) {
                if records.evicted.contains_key(&uid) {
                    evicted.insert(uid, name);
                } else if !records.is_switched_off {
                    evicted.retain(|uid, _| {
                        records
                            .evicted
                            .get(uid)
                            .is_some_and(|at| at.elapsed() < RACE_WITH_EVICTION)
                    });
                    let others = served.values().chain(evicted.values()).cloned().collect();
                    checkers::check_deletion(&name, &others, &self.writer.voters())?;
                }
            }
        }
        bail!("the watch of the pods has ended")
    }
}

async fn serves(address: Option<String>) -> bool {
    let read = async {
        let url = format!("http://{}:2379", address?);
        connect(&[url], None).await.ok()?.get("/", None).await.ok()
    };
    matches!(timeout(SAMPLE_INTERVAL, read).await, Ok(Some(_)))
}

pub(super) fn is_ready(pod: &Pod) -> bool {
    let mut conditions = pod
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    pod.metadata.deletion_timestamp.is_none()
        && conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

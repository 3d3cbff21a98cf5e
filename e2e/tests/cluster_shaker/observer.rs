//! Looks at a cluster all through a run, and ends with the first violation.

use std::{collections::BTreeMap, convert::Infallible, time::Duration};

use anyhow::bail;
use api::{labels, v1alpha1::Etcd};
use e2e::{
    TestNamespace,
    probe::{client_address, pod_address},
};
use futures::{StreamExt as _, future::join_all};
use k8s_openapi::api::core::v1::Pod;
use kube::{
    ResourceExt as _,
    runtime::{
        WatchStreamExt as _,
        watcher::{Config, Event, watcher},
    },
};
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::{
    ETCD,
    checkers::{self, SAMPLE_INTERVAL},
    controllers::Controllers,
    history::{History, Sample},
    writer::connect_to,
};

/// Druid can't know of an eviction that comes between its look at the cluster and its own deletion of a pod.
const RACE_WITH_EVICTION: Duration = Duration::from_secs(3);

/// Compares the status with what clients see. No sample is taken while a controller is stopped.
pub(crate) async fn compare_status(
    ns: &TestNamespace,
    history: &History,
    controllers: &Controllers,
) -> anyhow::Result<Infallible> {
    let mut ticks = interval(SAMPLE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if controllers.are_running()
            && let Some(etcd) = ns.api::<Etcd>().get_opt(ETCD).await?
        {
            let sample = sample(ns, etcd, history).await?;
            let mut records = history.records();
            records.samples.push(sample);
            checkers::check_samples(&records.samples)?;
        }
    }
}

async fn sample(ns: &TestNamespace, etcd: Etcd, history: &History) -> anyhow::Result<Sample> {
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
    let records = history.records();
    Ok(Sample {
        messages: messages.collect(),
        conditions: status.conditions,
        is_served,
        serving_members: members.into_iter().filter(|serves| *serves).count(),
        wanted_members: usize::try_from(etcd.spec.replicas)?,
        may_be_down: records.is_switched_off || records.is_harmed || records.voters.len() < 3,
    })
}

async fn serves(address: Option<String>) -> bool {
    let read = async { connect_to(&address?).await.ok()?.get("/", None).await.ok() };
    matches!(timeout(SAMPLE_INTERVAL, read).await, Ok(Some(_)))
}

/// Checks each deletion of a pod that has served. Such a pod counts for the quorum also while a container restarts:
/// the kubelet brings it back, which nobody can say of its successor.
pub(crate) async fn check_deletions(ns: &TestNamespace, history: &History) -> anyhow::Result<Infallible> {
    let of_members = format!("{}={}", labels::COMPONENT, labels::component::STATEFUL_SET);
    let mut events = watcher(ns.api::<Pod>(), Config::default().labels(&of_members))
        .default_backoff()
        .boxed();
    // Names of pods by their UID.
    let (mut served, mut evicted) = (BTreeMap::new(), BTreeMap::new());
    while let Some(event) = events.next().await {
        let (is_deleted, pod) = match event {
            Ok(Event::Apply(pod) | Event::InitApply(pod)) => (pod.metadata.deletion_timestamp.is_some(), pod),
            Ok(Event::Delete(pod)) => (true, pod),
            Ok(Event::Init | Event::InitDone) | Err(_) => continue,
        };
        let (uid, records) = (pod.uid().unwrap_or_default(), history.records());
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
                checkers::check_deletion(&name, &others, &records.voters)?;
            }
        }
    }
    bail!("the watch of the pods has ended")
}

pub(crate) fn is_ready(pod: &Pod) -> bool {
    let mut conditions = pod
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    pod.metadata.deletion_timestamp.is_none()
        && conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

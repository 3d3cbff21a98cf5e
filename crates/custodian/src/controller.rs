//! The reconciler: dereference → report → write the status → publish Events.

use std::{collections::HashMap, sync::Arc, time::Duration};

use api::{
    Namespaced,
    conditions::{ALL_MEMBERS_READY, ALL_MEMBERS_UPDATED, READY},
    labels::{self, annotation, component},
    v1alpha1::{Condition, Etcd, EtcdMember, EtcdStatus, MemberStatus, find_condition},
};
use async_trait::async_trait;
use futures::{Stream, StreamExt as _};
use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    coordination::v1::Lease,
    core::v1::{ObjectReference, PersistentVolumeClaim, Pod},
};
use kube::{
    Resource, ResourceExt as _,
    runtime::{
        Controller,
        controller::Action,
        reflector::{ObjectRef, Store},
        watcher,
    },
};
use operator::{
    Context,
    apply::{ApplyError, Change},
    cache::{
        Cache, everything, in_own_task, managed, managed_component, trim_last_applied, watch, watch_changes,
        watch_trimmed,
    },
    reconcile::{Guarded, Reconciler},
};
use parking_lot::Mutex;
use process_basics::{HasReason, backoff, clock};
use reason_codes::Reason;

use crate::{
    announced::{self, DeferredWarnings},
    cluster::{Caches, trim_pod, trim_stateful_set},
    config::Config,
    heartbeats::Heartbeats,
    member::Thresholds,
    metrics::StatusCollector,
    report::{self, Report, STATUS_FIELDS},
    transitions::{self, Transition},
};

/// The etcd-controller has this time to create the objects of a new Etcd, before it is reported that they are missing.
const CREATION_TIME: Duration = Duration::from_secs(30);
/// The pods of a deleted Etcd have this time to terminate, before it is reported which of them remain.
const DELETION_TIME: Duration = Duration::from_secs(30);
/// A status that expires is reconciled this long afterwards, so that rounded times are in the past.
const EXPIRY_DELAY: Duration = Duration::from_secs(1);

/// Runs the custodian until the process stops.
pub async fn run(context: Context, config: Config) -> anyhow::Result<()> {
    let readiness = &context.readiness;
    let (etcds, etcd_stream) =
        watch_trimmed::<Etcd, Store<_>>(context.watched(), everything(), readiness, trim_last_applied);
    let (members, member_stream) = watch::<EtcdMember, Cache<_>>(context.watched(), everything(), readiness);
    let pods_of_members = managed_component(component::STATEFUL_SET);
    let (pods, pod_stream) =
        watch_trimmed::<Pod, Cache<_>>(context.watched(), pods_of_members, readiness, trim_pod);
    let (stateful_sets, set_stream) =
        watch_trimmed::<StatefulSet, Cache<_>>(context.watched(), managed(), readiness, trim_stateful_set);
    let heartbeats = Arc::new(Heartbeats::new(clock::now()));
    let (leases, lease_stream) =
        watch_changes::<Lease, Cache<_>, _>(context.watched(), managed(), readiness, {
            let (heartbeats, etcds) = (Arc::clone(&heartbeats), etcds.clone());
            move |lease| {
                // Heartbeats are recorded here, because the stream leaves out those of members that are ready.
                if let Ok(lease) = &lease.0 {
                    heartbeats.observe(lease, clock::now());
                }
                watched_part(lease, &etcds)
            }
        });
    let (claims, claim_stream) =
        watch::<PersistentVolumeClaim, Cache<_>>(context.watched(), managed(), readiness);

    let collector = StatusCollector {
        etcds: etcds.clone(),
        members: members.clone(),
        leases: leases.clone(),
        scope: context.scope.clone(),
    };
    context.metrics.registry.register(|registry| {
        registry.register_collector(Box::new(collector));
    });
    let lease_stream = in_own_task(observed_by(Arc::clone(&heartbeats), lease_stream, leases.clone()));
    let controller = Controller::for_stream(etcd_stream, etcds)
        .watches_stream(member_stream, |member| etcd_of(&member, labels::OWNED_BY))
        .watches_stream(pod_stream, |pod| etcd_of(&pod, labels::PART_OF))
        .watches_stream(set_stream, |set| etcd_of(&set, labels::PART_OF))
        .watches_stream(claim_stream, |claim| etcd_of(&claim, labels::PART_OF))
        .watches_stream(lease_stream, |lease| etcd_of(&lease, labels::PART_OF));
    let custodian = Custodian {
        context: context.clone(),
        caches: Caches {
            members,
            pods,
            stateful_sets,
            leases,
            claims,
            heartbeats,
        },
        config,
        last_reports: Mutex::default(),
    };
    operator::reconcile::run("custodian", controller, custodian, &context).await;
    Ok(())
}

/// The Etcd that a label of the object names.
fn etcd_of<K: Resource>(object: &K, label: &str) -> Option<ObjectRef<Guarded<Etcd>>> {
    let etcd = object.labels().get(label)?;
    Some(ObjectRef::new(etcd).within(&object.namespace_any()))
}

fn member_reference(etcd: &Etcd, member: String) -> ObjectReference {
    ObjectReference {
        api_version: Some(EtcdMember::api_version(&()).into_owned()),
        kind: Some(EtcdMember::kind(&()).into_owned()),
        namespace: etcd.namespace(),
        name: Some(member),
        ..ObjectReference::default()
    }
}

/// Records the heartbeats that a watch reports, and its interruptions.
fn observed_by(
    heartbeats: Arc<Heartbeats>,
    events: impl Stream<Item = Result<Guarded<Lease>, watcher::Error>> + Send + 'static,
    leases: Cache<Lease>,
) -> impl Stream<Item = Result<Guarded<Lease>, watcher::Error>> + Send + 'static {
    events.inspect(move |event| match event {
        Ok(guarded) => {
            let (namespace, name) = (guarded.namespace_any(), guarded.name_any());
            if leases.get(&namespace, &name).is_none() {
                heartbeats.forget(&namespace, &name);
            } else if let Ok(lease) = &guarded.0 {
                heartbeats.observe(lease, clock::now());
            }
        }
        Err(_) => heartbeats.interrupted(clock::now()),
    })
}

/// The part of a member's Lease whose changes trigger a reconcile: the member's record, and its heartbeat unless the
/// member is ready. The heartbeats of ready members come every few seconds and change nothing. If they stop, the
/// reconcile that is scheduled for their expiry notices it.
fn watched_part(lease: &Guarded<Lease>, etcds: &Store<Guarded<Etcd>>) -> impl PartialEq + use<> {
    let etcd = etcd_of(lease, labels::PART_OF).and_then(|etcd| etcds.get(&etcd));
    let is_expected = etcd.is_some_and(|etcd| is_ready(&etcd, &lease.name_any()));
    let spec = lease.0.as_ref().ok().and_then(|lease| lease.spec.as_ref());
    let heartbeat = spec.filter(|_| !is_expected).cloned();
    let mut record = lease.annotations().clone();
    record.remove(annotation::RAFT_INDEX);
    record.remove(annotation::RAFT_INDEX_ETCD_UID);
    // In etcd-druid's pods, only the holder shows a new role.
    (
        heartbeat,
        record,
        spec.and_then(|spec| spec.holder_identity.clone()),
    )
}

fn is_ready(etcd: &Guarded<Etcd>, member: &str) -> bool {
    let status = etcd.0.as_ref().ok().and_then(|etcd| etcd.status.as_ref());
    status.is_some_and(|status| {
        status
            .members
            .iter()
            .any(|summary| summary.name == member && summary.status == MemberStatus::Ready)
    })
}

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct StatusNotWritten(#[from] ApplyError);

impl HasReason for StatusNotWritten {
    fn reason(&self) -> Reason {
        Reason::StatusNotWritten
    }
}

/// What was last reported for an Etcd.
#[derive(Clone, Debug, Default)]
struct LastReport {
    status: EtcdStatus,
    /// The newest leader; kept while there is none.
    leader: Option<String>,
    deferred: DeferredWarnings,
}

struct Custodian {
    context: Context,
    caches: Caches,
    config: Config,
    /// By the UID of the Etcd. Only the custodian writes these fields, so this is their newest state, even if
    /// the cache doesn't have it yet. After a start it is read from the Etcds.
    last_reports: Mutex<HashMap<String, LastReport>>,
}

#[async_trait]
impl Reconciler for Custodian {
    type Error = StatusNotWritten;
    type Object = Etcd;

    const SETTLE_TIME: Duration = Duration::from_millis(500);

    async fn reconcile(&self, etcd: Arc<Etcd>) -> Result<Action, StatusNotWritten> {
        if etcd.spec.external_members_field().is_some() {
            return Ok(Action::await_change());
        }
        let now = clock::now();
        if let Some(remaining) = creation_time_left(&etcd, now).or_else(|| deletion_time_left(&etcd, now)) {
            return Ok(Action::requeue(remaining));
        }
        let cluster = self.caches.dereference(&etcd);
        let last = self.last_report(&etcd);
        let thresholds = Thresholds {
            unknown: self.config.unknown_threshold.into(),
            not_ready: self.config.not_ready_threshold.into(),
            watched_since: self.caches.heartbeats.watched_since(),
        };
        let Report { status, valid_until } = Report::new(&cluster, &last.status, thresholds, clock::now());
        let change = match self.write_status(&etcd, &last.status, &status).await {
            // The watch brings the newer Etcd.
            Err(error) if error.is_conflict() => return Ok(Action::await_change()),
            written => written?,
        };
        let mut events = if change == Change::None {
            Vec::new()
        } else {
            transitions::between(&last.status, &status, last.leader.as_deref())
        };
        let change = announced::Change {
            cluster: &cluster,
            after: &status,
            now: clock::now(),
        };
        let deferred = last.deferred.review(change, &mut events);
        let valid_until = valid_until.into_iter().chain(deferred.deadline()).min();
        self.remember(&etcd, &last, &status, deferred);
        self.publish_events(&etcd, events).await;
        Ok(valid_until.map_or_else(Action::await_change, |time| {
            Action::requeue(backoff::until(time).saturating_add(EXPIRY_DELAY))
        }))
    }

    fn forget(&self, etcd: &impl Resource) {
        self.last_reports.lock().remove(&etcd.uid().unwrap_or_default());
    }

    fn unknown_if_undecodable(_: &[Condition]) -> &'static [&'static str] {
        &[READY, ALL_MEMBERS_READY]
    }
}

/// `None` once the etcd-controller has reconciled the Etcd, or has reported why it can't.
fn creation_time_left(etcd: &Etcd, now: Timestamp) -> Option<Duration> {
    let is_reconciled = etcd
        .status
        .as_ref()
        .is_some_and(|status| status.observed_generation.is_some() || !status.last_errors.is_empty());
    let created = etcd.metadata.creation_timestamp.as_ref()?.0;
    time_left(CREATION_TIME, created, now).filter(|_| !is_reconciled)
}

/// `None` unless the Etcd was deleted a short time ago.
fn deletion_time_left(etcd: &Etcd, now: Timestamp) -> Option<Duration> {
    let deleted = etcd.metadata.deletion_timestamp.as_ref()?.0;
    time_left(DELETION_TIME, deleted, now)
}

fn time_left(time: Duration, begin: Timestamp, now: Timestamp) -> Option<Duration> {
    let age = Duration::try_from(now.duration_since(begin)).unwrap_or_default();
    time.checked_sub(age).filter(|left| !left.is_zero())
}

impl Custodian {
    /// Writes the status. `AllMembersUpdated` becomes True only under an optimistic lock, because a stale Etcd from the
    /// cache may lack the error of a rollback.
    async fn write_status(
        &self,
        etcd: &Etcd,
        last: &EtcdStatus,
        status: &EtcdStatus,
    ) -> Result<Change, ApplyError> {
        let is_updated = |status: &EtcdStatus| {
            find_condition(&status.conditions, ALL_MEMBERS_UPDATED).is_some_and(Condition::is_true)
        };
        let (applier, fields) = (
            &self.context.applier,
            serde_json::to_value(status).unwrap_or_default(),
        );
        if is_updated(status) && !is_updated(last) {
            applier
                .apply_status_if_current(etcd, &fields, &STATUS_FIELDS)
                .await
        } else {
            applier.apply_status(etcd, &fields, &STATUS_FIELDS).await
        }
    }

    /// Publishes the Events, unless the Etcd is being deleted: its members are expected to stop then.
    async fn publish_events(&self, etcd: &Etcd, transitions: Vec<Transition>) {
        if etcd.metadata.deletion_timestamp.is_some() {
            return;
        }
        for event in transitions {
            let events = match event.member {
                Some(member) => self.context.events.related_to(member_reference(etcd, member)),
                None => self.context.events.clone(),
            };
            if event.is_warning {
                events.warning(etcd, "Observe", event.reason, event.note).await;
            } else {
                events.normal(etcd, "Observe", event.reason, event.note).await;
            }
        }
    }

    fn last_report(&self, etcd: &Etcd) -> LastReport {
        let last = self
            .last_reports
            .lock()
            .get(&etcd.uid().unwrap_or_default())
            .cloned();
        last.unwrap_or_else(|| {
            let mut status = etcd.status.clone().unwrap_or_default();
            status.conditions.retain(|condition| !condition.is_placeholder());
            LastReport {
                leader: report::leader(&status).map(str::to_owned),
                status,
                deferred: DeferredWarnings::default(),
            }
        })
    }

    fn remember(&self, etcd: &Etcd, last: &LastReport, status: &EtcdStatus, deferred: DeferredWarnings) {
        let report = LastReport {
            deferred,
            status: status.clone(),
            leader: report::leader(status)
                .map(str::to_owned)
                .or_else(|| last.leader.clone()),
        };
        self.last_reports
            .lock()
            .insert(etcd.uid().unwrap_or_default(), report);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use kube::{
        core::DeserializeGuard,
        runtime::{reflector, watcher::Event},
    };
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_deletion_is_reported_on_if_it_takes_long() {
        let deleted: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        for (seconds, left) in [(10, Some(20)), (30, None)] {
            let etcd =
                json!({"metadata": {"name": "main", "deletionTimestamp": deleted}, "spec": {"replicas": 1}});
            let etcd = serde_json::from_value(etcd).unwrap();
            let found = deletion_time_left(&etcd, deleted + Duration::from_secs(seconds));
            assert_eq!(found, left.map(Duration::from_secs), "{seconds}");
        }
    }

    /// The heartbeats of a healthy cluster come every few seconds, also where members report in their Leases.
    #[test]
    fn expected_heartbeats_do_not_matter() {
        let (etcds, mut writer) = reflector::store();
        let members =
            json!([{"name": "main-0", "status": "Ready"}, {"name": "main-1", "status": "NotReady"}]);
        let etcd = json!({
            "metadata": {"name": "main", "namespace": "ns"}, "spec": {"replicas": 2}, "status": {"members": members},
        });
        writer.apply_watcher_event(&Event::Apply(serde_json::from_value(etcd).unwrap()));
        let lease = |name: &str, second: u32, annotations: Value| {
            let lease = json!({
                "metadata": {
                    "name": name, "namespace": "ns", "labels": {labels::PART_OF: "main"}, "annotations": annotations,
                },
                "spec": {"renewTime": format!("2026-01-01T00:00:{second:02}.000000Z")},
            });
            DeserializeGuard(Ok(serde_json::from_value::<Lease>(lease).unwrap()))
        };
        let matters = |before: &Guarded<Lease>, after: &Guarded<Lease>| {
            watched_part(before, &etcds) != watched_part(after, &etcds)
        };
        let index = |index: &str| json!({annotation::RAFT_INDEX: index});
        let ready = lease("main-0", 1, index("7"));
        assert!(!matters(&ready, &lease("main-0", 2, index("8"))));
        let reported = json!({annotation::MEMBER_STATUS: "{}"});
        assert!(matters(&ready, &lease("main-0", 2, reported)));
        let not_ready = lease("main-1", 1, index("7"));
        assert!(matters(&not_ready, &lease("main-1", 2, index("7"))));
    }

    #[test]
    fn a_new_etcd_is_reported_on_once_its_objects_exist() {
        let created: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        for (seconds, status, left) in [
            (10, json!({}), Some(20)),
            (10, json!({"observedGeneration": 1}), None),
            (10, json!({"lastErrors": [{"code": "SecretNotFound"}]}), None),
            (30, json!({}), None),
        ] {
            let etcd = json!({
                "metadata": {"name": "main", "creationTimestamp": created}, "spec": {"replicas": 1}, "status": status,
            });
            let etcd = serde_json::from_value(etcd).unwrap();
            let found = creation_time_left(&etcd, created + Duration::from_secs(seconds));
            assert_eq!(found, left.map(Duration::from_secs), "{seconds} {status}");
        }
    }

    #[test]
    fn a_deleted_lease_is_forgotten_even_if_it_cannot_be_decoded() {
        let at = |text: &str| text.parse::<Timestamp>().unwrap();
        let metadata = json!({"name": "main-0", "namespace": "ns"});
        let manifest = |renew_time: &str| json!({"metadata": metadata, "spec": {"renewTime": renew_time}});
        let (first, second) = ("2026-01-01T00:00:00.000000Z", "2026-06-01T00:00:00.000000Z");
        for (last, is_decoded) in [(first, true), ("no time", false)] {
            let heartbeats = Arc::new(Heartbeats::new(at(first)));
            let observe = |renew_time: &str| {
                let lease: Lease = serde_json::from_value(manifest(renew_time)).unwrap();
                heartbeats.observe(&lease, at("2027-01-01T00:00:00Z"))
            };
            observe(first);
            let deleted: Guarded<Lease> = serde_json::from_value(manifest(last)).unwrap();
            assert_eq!(deleted.0.is_ok(), is_decoded);
            let leases: Cache<Lease> = std::iter::empty::<Guarded<Lease>>().collect();
            let events = observed_by(
                Arc::clone(&heartbeats),
                futures::stream::iter([Ok(deleted)]),
                leases,
            );
            assert_eq!(events.count().now_or_never(), Some(1));
            // Only the first heartbeat of a Lease counts with its own time.
            assert_eq!(observe(second), Some(at(second)), "{last}");
        }
    }
}

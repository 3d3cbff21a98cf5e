//! A cluster whose objects tests can change, and checks of its status.

use api::v1alpha1::{Etcd, EtcdMember};
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    coordination::v1::Lease,
    core::v1::{PersistentVolumeClaim, Pod},
};
use operator::reconcile::Guarded;

use super::*;
use crate::{cluster::ObservedMember, heartbeats::renew_time};

pub(super) fn now() -> Timestamp {
    "2026-05-04T10:30:00Z".parse().unwrap()
}

/// The time `seconds` before [`now`], in the format of Kubernetes objects.
pub(super) fn ago(seconds: i64) -> String {
    format!(
        "{:.6}",
        Timestamp::from_second(now().as_second() - seconds).unwrap()
    )
}

pub(super) fn in_secs(seconds: i64) -> Timestamp {
    Timestamp::from_second(now().as_second() + seconds).unwrap()
}

pub(super) const THRESHOLDS: Thresholds = Thresholds {
    unknown: std::time::Duration::from_mins(1),
    not_ready: std::time::Duration::from_mins(5),
    watched_since: Timestamp::MIN,
};

pub(super) fn parse<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

/// The objects of the Etcd `main`. All members serve until a test changes them.
#[derive(Clone)]
pub(super) struct TestCluster {
    pub(super) replicas: i32,
    /// Replicas of the StatefulSet, if they differ from those of the Etcd.
    pub(super) stateful_set_replicas: Option<i32>,
    pub(super) stateful_set_annotations: Value,
    pub(super) has_store: bool,
    /// What the etcd-controller has written.
    pub(super) etcd_status: Value,
    pub(super) members: Vec<Value>,
    pub(super) update_revision: &'static str,
}

pub(super) fn serving(ordinal: u32) -> Value {
    json!({
        "etcdMember": {
            "apiVersion": "druid.gardener.cloud/v1alpha1", "kind": "EtcdMember",
            "metadata": {"name": format!("main-{ordinal}")},
            "status": {
                "id": format!("a{ordinal}"), "clusterID": "c1", "raftTerm": 2, "state": "Started",
                "etcdVersion": "3.5.21",
                "role": if ordinal == 0 { "Leader" } else { "Follower" },
                "conditions": [{"type": "Ready", "status": "True", "reason": "Serving"}],
            },
        },
        "lease": {"metadata": {}, "spec": {
            "holderIdentity": format!("a{ordinal}:c1:{}", if ordinal == 0 { "Leader" } else { "Member" }),
            "renewTime": ago(5),
        }},
        "pod": {
            "metadata": {"labels": {"controller-revision-hash": "main-new"}},
            "status": {"conditions": [{"type": "ContainersReady", "status": "True"}]},
        },
        "claim": {
            "metadata": {"name": format!("main-main-{ordinal}")},
            "spec": {"resources": {"requests": {"storage": "16Gi"}}},
            "status": {"phase": "Bound", "capacity": {"storage": "16Gi"}},
        },
    })
}

impl TestCluster {
    pub(super) fn new(replicas: i32) -> Self {
        Self {
            replicas,
            stateful_set_replicas: None,
            stateful_set_annotations: json!({}),
            has_store: false,
            etcd_status: json!({"observedGeneration": 4}),
            members: (0..u32::try_from(replicas).unwrap()).map(serving).collect(),
            update_revision: "main-new",
        }
    }

    /// Sets a value of a member, by its JSON pointer, or removes it if the value is null.
    pub(super) fn set(mut self, ordinal: usize, path: &str, value: Value) -> Self {
        let (parent, key) = path.rsplit_once('/').unwrap();
        let parent = self.members[ordinal].pointer_mut(parent).unwrap();
        if value.is_null() {
            parent.as_object_mut().unwrap().remove(key);
        } else {
            parent[key] = value;
        }
        self
    }

    pub(super) fn observed(&self) -> ObservedCluster {
        let store = json!({"provider": "Local", "prefix": "main"});
        let backup = if self.has_store {
            json!({"store": store})
        } else {
            json!({})
        };
        let object = |member: &Value, key: &str| member.get(key).cloned();
        let members = self
            .members
            .iter()
            .enumerate()
            .map(|(ordinal, member)| ObservedMember {
                name: format!("main-{ordinal}"),
                ordinal: ordinal.try_into().unwrap(),
                etcd_member: object(member, "etcdMember")
                    .map(|json| Arc::new(parse::<Guarded<EtcdMember>>(json))),
                lease: object(member, "lease").map(|json| Arc::new(parse::<Lease>(json))),
                heartbeat: object(member, "lease").and_then(|json| renew_time(&parse(json))),
                serves_unreported: member["servesUnreported"] == true,
                pod: object(member, "pod").map(|json| {
                    let mut pod: Pod = parse(json);
                    crate::cluster::trim_pod(&mut pod);
                    Arc::new(pod)
                }),
                claim: object(member, "claim").map(|json| Arc::new(parse::<PersistentVolumeClaim>(json))),
            });
        let replicas = self.stateful_set_replicas.unwrap_or(self.replicas);
        let set: StatefulSet = parse(json!({
            "metadata": {"generation": 1, "annotations": self.stateful_set_annotations},
            "spec": {"replicas": replicas, "selector": {}, "serviceName": "", "template": {}},
            "status": {
                "replicas": replicas, "readyReplicas": replicas, "observedGeneration": 1,
                "updateRevision": self.update_revision, "currentRevision": "main-old",
            },
        }));
        ObservedCluster {
            members: members.collect(),
            stateful_set: Some(Arc::new(set)),
            etcd: Arc::new(parse::<Etcd>(json!({
                "apiVersion": "druid.gardener.cloud/v1alpha1", "kind": "Etcd",
                "metadata": {"name": "main", "namespace": "ns", "generation": 4},
                "spec": {"replicas": self.replicas, "backup": backup}, "status": self.etcd_status,
            }))),
        }
    }

    /// Also checks that the status is at rest. Each write of a status triggers another report, so a status that changes
    /// without a cause is written over and over.
    pub(super) fn report(&self, previous: &EtcdStatus, now: Timestamp) -> Report {
        let report = Report::new(&self.observed(), previous, THRESHOLDS, now);
        let later = now + std::time::Duration::from_secs(1);
        if report.valid_until.is_none_or(|end| end > later) {
            let repeated = Report::new(&self.observed(), &report.status, THRESHOLDS, later);
            assert_eq!(
                json!(repeated.status),
                json!(report.status),
                "the status isn't at rest"
            );
        }
        report
    }

    pub(super) fn status(&self) -> EtcdStatus {
        self.report(&EtcdStatus::default(), now()).status
    }

    /// Reasons of the Events when the status changes from that of `self` to that of `next`.
    pub(super) fn events(&self, next: &Self) -> Vec<&'static str> {
        let before = self.status();
        let after = next.report(&before, in_secs(1)).status;
        transitions::between(&before, &after, leader(&before))
            .into_iter()
            .map(|event| event.reason.as_str())
            .collect()
    }
}

pub(super) fn assert_condition(status: &EtcdStatus, type_: &str, expected: (&str, &str)) {
    let condition = find_condition(&status.conditions, type_).unwrap();
    let found = (condition.status.to_string(), condition.reason.as_str());
    assert_eq!((found.0.as_str(), found.1), expected, "{type_}");
}

pub(super) const UNCHANGED: &str = "";
pub(super) const POD: &str = "/pod";
pub(super) const RENEW_TIME: &str = "/lease/spec/renewTime";

pub(super) fn with_backup(mut cluster: TestCluster) -> TestCluster {
    cluster.has_store = true;
    let snapshots = json!({
        "lastFull": {"name": "v2/Full-1", "timestamp": "2026-05-04T10:00:00Z"},
        "lastDelta": {"name": "v2/Incr-2", "timestamp": ago(30)},
        "coveredUntil": ago(30),
    });
    cluster.set(0, "/etcdMember/status/snapshots", snapshots).set(
        0,
        "/etcdMember/status/backupOwner",
        json!(true),
    )
}

pub(super) fn with_owner_condition(cluster: TestCluster, status: &str, reason: &str) -> TestCluster {
    let conditions = json!([
        {"type": "Ready", "status": "True", "reason": "Serving"},
        {"type": "BackupReady", "status": status, "reason": reason, "message": "no such bucket"},
    ]);
    cluster.set(0, "/etcdMember/status/conditions", conditions)
}

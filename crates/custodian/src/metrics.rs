//! Metrics of the Etcds' statuses. Each scrape reads them from the cache, so that a series exists exactly as
//! long as its Etcd.

use api::{
    Namespaced,
    conditions::READY,
    fleet::{self, BackupState, UpdateState},
    member_record,
    v1alpha1::{BackupProof, ConditionStatus, Etcd, EtcdMember, EtcdStatus, find_condition},
};
use k8s_openapi::api::coordination::v1::Lease;
use kube::{ResourceExt as _, runtime::reflector::Store};
use operator::{cache::Cache, reconcile::Guarded, scope::Scope};
use process_basics::clock;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric as _},
    metrics::{MetricType, gauge::ConstGauge},
};

struct EtcdGauge {
    name: &'static str,
    help: &'static str,
    /// The value for an Etcd; `None`: the Etcd has no series.
    value: fn(&Etcd) -> Option<i64>,
}

const GAUGES: [EtcdGauge; 8] = [
    EtcdGauge {
        name: "etcddruid_etcd_quorate",
        help: "1 if a majority of the members is serving, otherwise 0; absent while the state is unknown",
        value: |etcd| quorate(etcd.status.as_ref()?),
    },
    EtcdGauge {
        name: "etcddruid_etcd_members",
        help: "Desired number of members (`spec.replicas`)",
        value: |etcd| Some(etcd.spec.replicas.into()),
    },
    EtcdGauge {
        name: "etcddruid_etcd_members_ready",
        help: "Number of desired members that are serving",
        value: |etcd| {
            let (ready, _) = etcd.status.as_ref()?.members_ready.as_deref()?.split_once('/')?;
            ready.parse().ok()
        },
    },
    EtcdGauge {
        name: "etcddruid_etcd_backup_covered_timestamp_seconds",
        help: "The time up to which the backups contain all writes, as a Unix time",
        value: |etcd| Some(etcd.status.as_ref()?.last_backup_time.as_ref()?.0.as_second()),
    },
    EtcdGauge {
        name: "etcddruid_etcd_backup_proof_failed",
        help: "1 if a test restore (proof) found the backups damaged or different from the cluster, and no later \
            test restore has cleared that failure",
        value: |etcd| Some(proof(etcd)?.verdict.is_failure().into()),
    },
    EtcdGauge {
        name: "etcddruid_etcd_backup_proven_timestamp_seconds",
        help: "The last time that a test restore (proof) matched the cluster's data, as a Unix time",
        value: |etcd| Some(proof(etcd)?.last_proven_time.as_ref()?.0.as_second()),
    },
    EtcdGauge {
        name: "etcddruid_etcd_backup_proof_restore_seconds",
        help: "Duration of the last successful test restore (proof), measured until the restored etcd was serving",
        value: |etcd| proof(etcd)?.restore_seconds,
    },
    EtcdGauge {
        name: "etcddruid_etcd_backup_proof_due_timestamp_seconds",
        help: "The time at which the next test restore (proof) is due, as a Unix time. The schedule counts from the \
            last successful proof or from when the cluster became ready, whichever is later. Absent while the Etcd \
            is hibernated",
        value: proof_due,
    },
];

#[derive(Clone, Debug, EncodeLabelSet, Eq, Hash, PartialEq)]
struct Labels {
    namespace: String,
    etcd: String,
}

/// Collects [`GAUGES`] from the cached Etcds that this installation manages.
#[derive(Debug)]
pub struct StatusCollector {
    pub etcds: Store<Guarded<Etcd>>,
    pub members: Cache<EtcdMember>,
    pub leases: Cache<Lease>,
    pub scope: Scope,
}

impl StatusCollector {
    /// Reads only the leader's record, because the caches decode each object that is read.
    fn backup_state(&self, etcd: &Etcd) -> BackupState {
        let namespace = etcd.namespace_any();
        let record = fleet::serving_leader(etcd).and_then(|name| {
            let lease = self.leases.get(&namespace, name);
            let decoded = lease.as_ref().and_then(|lease| lease.0.as_ref().ok());
            member_record::choose(self.members.get(&namespace, name), decoded)
        });
        let status = record
            .as_ref()
            .and_then(|record| record.0.as_ref().ok()?.status.as_ref());
        BackupState::of(etcd, status.map(|status| &status.snapshots), clock::now())
    }
}

impl Collector for StatusCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let etcds = self.etcds.state_filter(|etcd| self.scope.contains(etcd));
        for EtcdGauge { name, help, value } in GAUGES {
            let mut gauge = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for etcd in etcds.iter().filter_map(|guard| guard.0.as_ref().ok()) {
                let Some(value) = value(etcd) else { continue };
                let labels = Labels {
                    namespace: etcd.namespace_any(),
                    etcd: etcd.name_any(),
                };
                ConstGauge::new(value).encode(gauge.encode_family(&labels)?)?;
            }
        }
        let decoded = etcds.iter().filter_map(|guard| guard.0.as_ref().ok());
        encode_conditions(decoded.clone(), &mut encoder)?;
        encode_states(
            "etcddruid_etcd_backup_state",
            "1 for each Etcd; the label `state` says how much of the Etcd's data the backups contain",
            decoded
                .clone()
                .map(|etcd| (etcd, self.backup_state(etcd).as_str())),
            &mut encoder,
        )?;
        encode_states(
            "etcddruid_etcd_update_state",
            "1 for each Etcd; the label `state` says how far the newest change has been rolled out",
            decoded.clone().map(|etcd| (etcd, UpdateState::of(etcd).as_str())),
            &mut encoder,
        )?;
        encode_members(decoded, &mut encoder)
    }
}

fn proof(etcd: &Etcd) -> Option<&BackupProof> {
    etcd.status.as_ref()?.backup_proof.as_ref()
}

fn proof_due(etcd: &Etcd) -> Option<i64> {
    let schedule = etcd.proof_schedule().filter(|_| etcd.spec.replicas > 0)?;
    let proven = proof(etcd).and_then(|proof| proof.last_proven_time.clone());
    // A cluster that has just woken up had no chance to be proven.
    let ready = etcd
        .condition(READY)
        .and_then(|ready| ready.last_transition_time.clone());
    let since = proven.max(ready).max(etcd.creation_timestamp())?;
    Some(schedule.next_after(since.0)?.as_second())
}

fn quorate(status: &EtcdStatus) -> Option<i64> {
    match find_condition(&status.conditions, READY)?.status {
        ConditionStatus::True => Some(1),
        ConditionStatus::False | ConditionStatus::Inactive => Some(0),
        _ => None,
    }
}

/// The conditions of Etcds as a metric, so that alerts and the status never disagree.
fn encode_conditions<'a>(
    etcds: impl Iterator<Item = &'a Etcd>,
    encoder: &mut DescriptorEncoder<'_>,
) -> std::fmt::Result {
    let help = "1 for each condition of an Etcd, with its current status and reason";
    let mut gauge = encoder.encode_descriptor("etcddruid_etcd_condition", help, None, MetricType::Gauge)?;
    for etcd in etcds {
        let (namespace, name) = (etcd.namespace_any(), etcd.name_any());
        for condition in etcd.status.iter().flat_map(|status| &status.conditions) {
            // Alerts know three statuses, and tell a hibernation by its reason.
            let status = match &condition.status {
                ConditionStatus::Inactive => &ConditionStatus::False,
                status => status,
            };
            let labels = [
                ("namespace", namespace.as_str()),
                ("etcd", name.as_str()),
                ("type", condition.type_.as_str()),
                ("status", status.as_str()),
                ("reason", condition.reason.as_str()),
            ];
            ConstGauge::new(1_i64).encode(gauge.encode_family(&labels)?)?;
        }
    }
    Ok(())
}

/// One of the states of [`fleet`] as a metric, so that the dashboard and `druidctl status` give the same answer.
fn encode_states<'a>(
    metric: &'static str,
    help: &'static str,
    states: impl Iterator<Item = (&'a Etcd, &'static str)>,
    encoder: &mut DescriptorEncoder<'_>,
) -> std::fmt::Result {
    let mut gauge = encoder.encode_descriptor(metric, help, None, MetricType::Gauge)?;
    for (etcd, state) in states {
        let (namespace, name) = (etcd.namespace_any(), etcd.name_any());
        let labels = [
            ("namespace", namespace.as_str()),
            ("etcd", name.as_str()),
            ("state", state),
        ];
        ConstGauge::new(1_i64).encode(gauge.encode_family(&labels)?)?;
    }
    Ok(())
}

/// `status.members` of Etcds as a metric. A member's reason tells why it doesn't start, which no condition of its Etcd does.
fn encode_members<'a>(
    etcds: impl Iterator<Item = &'a Etcd>,
    encoder: &mut DescriptorEncoder<'_>,
) -> std::fmt::Result {
    let help = "1 for each member of an Etcd, with its current status and reason";
    let mut gauge =
        encoder.encode_descriptor("etcddruid_etcd_member_status", help, None, MetricType::Gauge)?;
    for etcd in etcds {
        let (namespace, name) = (etcd.namespace_any(), etcd.name_any());
        for member in etcd.status.iter().flat_map(|status| &status.members) {
            let labels = [
                ("namespace", namespace.as_str()),
                ("etcd", name.as_str()),
                ("member", member.name.as_str()),
                ("status", member.status.as_str()),
                ("reason", member.reason.as_str()),
            ];
            ConstGauge::new(1_i64).encode(gauge.encode_family(&labels)?)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use api::labels::annotation;
    use kube::runtime::{reflector, watcher};
    use process_basics::metrics::Registry;
    use serde_json::json;

    use super::*;

    fn registry_of(
        etcds: Store<Guarded<Etcd>>,
        members: Cache<EtcdMember>,
        leases: Cache<Lease>,
    ) -> Registry {
        let collector = StatusCollector {
            etcds,
            members,
            leases,
            scope: Scope::default(),
        };
        let metrics = Registry::default();
        metrics.register(|registry| {
            registry.register_collector(Box::new(collector));
        });
        metrics
    }

    /// `a` reports in its EtcdMember, `b` in its Lease, and `c` nowhere.
    #[test]
    fn the_state_of_backups_comes_from_the_record_of_the_leader() {
        let (store, mut writer) = reflector::store();
        for name in ["a", "b", "c"] {
            let etcd = json!({
                "metadata": {"name": name, "namespace": "ns"},
                "spec": {"replicas": 1, "backup": {"store": {"provider": "S3"}}},
                "status": {
                    "lastBackupTime": "1970-01-01T00:01:00Z",
                    "conditions": [{"type": "Ready", "status": "True"}, {"type": "BackupReady", "status": "True"}],
                    "members": [{"name": format!("{name}-0"), "role": "Leader", "status": "Ready"}],
                },
            });
            let etcd: Guarded<Etcd> = serde_json::from_value(etcd).unwrap();
            writer.apply_watcher_event(&watcher::Event::Apply(etcd));
        }
        let status = json!({"snapshots": {
            "uncoveredRevisions": 0, "coveredUntil": clock::now(), "lastFull": {"timestamp": "1970-01-01T00:01:00Z"},
        }});
        let member = json!({"metadata": {"name": "a-0", "namespace": "ns"}, "status": status});
        let member: Guarded<EtcdMember> = serde_json::from_value(member).unwrap();
        let annotations = json!({annotation::MEMBER_STATUS: status.to_string()});
        let lease = json!({"metadata": {"name": "b-0", "namespace": "ns", "annotations": annotations}});
        let lease: Guarded<Lease> = serde_json::from_value(lease).unwrap();
        let metrics = registry_of(store, Cache::from_iter([member]), Cache::from_iter([lease]));
        let text = metrics.encode().unwrap();
        for (name, state) in [("a", "Complete"), ("b", "Complete"), ("c", "Trailing")] {
            let line =
                format!(r#"etcddruid_etcd_backup_state{{namespace="ns",etcd="{name}",state="{state}"}} 1"#);
            assert!(text.lines().any(|l| l == line), "{line} in\n{text}");
        }
    }

    #[test]
    fn series_exist_as_long_as_their_etcd() {
        let etcd = |name: &str, ready: &str| {
            let etcd = json!({
                "apiVersion": "druid.gardener.cloud/v1alpha1", "kind": "Etcd",
                "metadata": {"name": name, "namespace": "ns"},
                "spec": {"replicas": 3, "backup": {"store": {"provider": "S3"}, "proof": {"schedule": "0 * * * *"}}},
                "status": {
                    "membersReady": "2/3", "lastBackupTime": "1970-01-01T00:01:00Z",
                    "backupProof": {
                        "verdict": "Damaged", "message": "", "restoreSeconds": 12,
                        "lastAttemptTime": "1970-01-01T05:00:00Z", "lastProvenTime": "1970-01-01T00:02:00Z",
                    },
                    "conditions": [{"type": "Ready", "status": ready}],
                    "members": [{"name": "m-0", "status": "NotReady", "reason": "WrongVolume"}],
                },
            });
            serde_json::from_value::<Guarded<Etcd>>(etcd).unwrap()
        };
        let (store, mut writer) = reflector::store();
        let metrics = registry_of(store, Cache::from_iter([]), Cache::from_iter([]));
        writer.apply_watcher_event(&watcher::Event::Apply(etcd("a", "True")));
        writer.apply_watcher_event(&watcher::Event::Apply(etcd("b", "Unknown")));
        let text = metrics.encode().unwrap();
        for line in [
            r#"etcddruid_etcd_condition{namespace="ns",etcd="b",type="Ready",status="Unknown",reason=""} 1"#,
            r#"etcddruid_etcd_member_status{namespace="ns",etcd="b",member="m-0",status="NotReady",reason="WrongVolume"} 1"#,
            r#"etcddruid_etcd_backup_state{namespace="ns",etcd="b",state="Unknown"} 1"#,
            r#"etcddruid_etcd_update_state{namespace="ns",etcd="b",state="Unknown"} 1"#,
            r#"etcddruid_etcd_quorate{namespace="ns",etcd="a"} 1"#,
            r#"etcddruid_etcd_members{namespace="ns",etcd="b"} 3"#,
            r#"etcddruid_etcd_members_ready{namespace="ns",etcd="b"} 2"#,
            r#"etcddruid_etcd_backup_covered_timestamp_seconds{namespace="ns",etcd="b"} 60"#,
            r#"etcddruid_etcd_backup_proof_failed{namespace="ns",etcd="b"} 1"#,
            r#"etcddruid_etcd_backup_proven_timestamp_seconds{namespace="ns",etcd="b"} 120"#,
            r#"etcddruid_etcd_backup_proof_restore_seconds{namespace="ns",etcd="b"} 12"#,
            r#"etcddruid_etcd_backup_proof_due_timestamp_seconds{namespace="ns",etcd="b"} 3600"#,
        ] {
            assert!(text.lines().any(|l| l == line), "{line} in\n{text}");
        }
        assert!(!text.contains(r#"quorate{namespace="ns",etcd="b"}"#), "{text}");
        process_basics::metrics::reference::check("custodian", &metrics);
        writer.apply_watcher_event(&watcher::Event::Delete(etcd("a", "True")));
        assert!(!metrics.encode().unwrap().contains(r#"etcd="a""#));
    }
}

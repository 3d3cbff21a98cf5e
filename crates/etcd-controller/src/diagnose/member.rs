//! Why a member doesn't serve although Kubernetes reports no fault of its pod. Pure.

use std::time::Duration;

use api::{
    conditions::{member as reason, member_fault},
    names::ETCD_CONTAINER,
    takeover::is_pod_of_etcd_druid,
    v1alpha1::{Alarm, Condition, EtcdMemberStatus, find_condition},
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;

use super::{Finding, excerpt, has_lasted, readiness};
use crate::{
    observe::{
        member_objects::{is_drained, is_restoring},
        pods::{is_ready, pod_condition, running_container},
    },
    progress::Blockage,
};

/// Longer than the 30 seconds for which DNS caches hide a new pod from the other members.
const PATIENCE: Duration = Duration::from_secs(35);

/// `None` if the member serves, or has been missing only for a moment.
pub(super) fn finding(pod: &Pod, report: Option<&EtcdMemberStatus>, now: Timestamp) -> Option<Finding> {
    // Without a steward in the pod, a report is missing or outdated.
    if is_pod_of_etcd_druid(pod) {
        return None;
    }
    let (name, ready) = (pod.name_any(), readiness(report));
    let of_pod = pod_condition(pod, "Ready")
        .and_then(|ready| ready.last_transition_time.as_ref())
        .or(pod.metadata.creation_timestamp.as_ref());
    let since = match ready.filter(|_| is_ready(pod)) {
        Some(ready) if ready.is_true() => return None,
        Some(ready) => of_pod.max(ready.last_transition_time.as_ref()),
        None => of_pod,
    };
    if !has_lasted(since, PATIENCE, now) {
        return None;
    }
    if running_container(pod, ETCD_CONTAINER).is_none() {
        return Some(Finding::Delay(format!("pod {name} is starting")));
    }
    if report.is_some_and(is_drained) {
        return Some(Finding::Delay(format!(
            "{name} has no clients while it is defragmented or removed"
        )));
    }
    let initialized = report.and_then(|report| find_condition(&report.conditions, reason::INITIALIZED));
    let cause = initialized
        .into_iter()
        .chain(ready)
        .find(|condition| !condition.is_true());
    let is_failing = cause.is_some_and(|cause| {
        matches!(
            cause.reason.as_str(),
            reason::NOT_SERVING | reason::VOLUME_UNWRITABLE | reason::RESTORATION_FAILED
        )
    });
    if !is_failing && report.is_some_and(is_restoring) {
        return Some(Finding::Delay(format!("the data of {name} is being restored")));
    }
    if report.is_some_and(|report| report.alarms.contains(&Alarm::Corrupt)) {
        return Some(Finding::Fault(Blockage {
            code: member_fault::MEMBER_NOT_SERVING,
            description: format!(
                "etcd has raised the alarm CORRUPT for {name}: replace the member, and disarm the alarm"
            ),
        }));
    }
    Some(match cause {
        Some(cause) => of_condition(&name, cause),
        None => Finding::NeedsOthers(Blockage {
            code: member_fault::MEMBER_NOT_SERVING,
            description: format!(
                "the steward of {name} doesn't report the member's state: see its log, and check that it reaches the \
                 API server"
            ),
        }),
    })
}

fn of_condition(name: &str, condition: &Condition) -> Finding {
    let (why, message) = (condition.reason.as_str(), excerpt(&condition.message));
    let fault = |code, remedy: &str| Blockage {
        code,
        description: format!("{name} doesn't serve ({why}): {message}{remedy}"),
    };
    match why {
        // The messages have figures of progress, which would change the status each time.
        reason::VALIDATING
        | reason::LEARNER
        | reason::RECOVERING
        | reason::SCALED_IN
        | reason::CONFIG_OUTDATED => Finding::Delay(format!("{name} doesn't serve yet ({why})")),
        reason::NOT_SERVING => Finding::Fault(fault(
            member_fault::ETCD_FAILING,
            "; check etcd's options, certificates and volume",
        )),
        // The data is intact, so this is no lost member, and nobody is advised to recover the cluster.
        reason::VOLUME_UNWRITABLE => Finding::Fault(fault(
            member_fault::ETCD_FAILING,
            "; for a full volume, raise spec.storageCapacity",
        )),
        reason::NO_LEADER | reason::NO_QUORUM => Finding::NeedsOthers(fault(
            member_fault::MEMBER_NOT_SERVING,
            "; check the other members, and the network between them. On the volumes of a larger Etcd, begin with its \
             number of replicas",
        )),
        reason::QUORUM_MISSING
        | reason::CORRUPT_ALARM
        | reason::MEMBERS_UNKNOWN
        | reason::WAITING_TO_JOIN
        | reason::FIRST_MEMBER_RESTORING
        | reason::NO_CLUSTER_TO_JOIN
        | reason::DATA_UNCONFIRMED => Finding::NeedsOthers(fault(member_fault::MEMBER_NOT_SERVING, "")),
        _ => Finding::Fault(fault(member_fault::MEMBER_NOT_SERVING, "")),
    }
}

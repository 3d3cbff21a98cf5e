//! The state of a task, and the times that follow from it. Pure.

use std::time::Duration;

use api::{
    labels::finalizer::OPS_TASK,
    v1alpha1::{Etcd, EtcdOpsTask, LastOperationState, LastOperationType, TaskState},
};
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt as _;

const MIN_RETRY_DELAY: SignedDuration = SignedDuration::from_secs(1);
const MAX_RETRY_DELAY: SignedDuration = SignedDuration::from_secs(30);

/// The state in the status. `None` for a task that no controller has seen yet.
pub(crate) fn state(task: &EtcdOpsTask) -> Option<&TaskState> {
    task.status.as_ref()?.state.as_ref()
}

/// Whether the task has succeeded, failed or was rejected.
pub(crate) fn is_finished(task: &EtcdOpsTask) -> bool {
    state(task).is_some_and(TaskState::is_terminal)
}

/// Whether the task has started and not finished.
pub(crate) fn is_running(task: &EtcdOpsTask) -> bool {
    state(task) == Some(&TaskState::InProgress)
}

/// Whether the task has its finalizer, which means that its work may still have to be stopped.
pub(crate) fn has_finalizer(task: &EtcdOpsTask) -> bool {
    task.finalizers().iter().any(|name| name == OPS_TASK)
}

pub(crate) fn has_cleanup_ended(task: &EtcdOpsTask) -> bool {
    let last = task
        .status
        .as_ref()
        .and_then(|status| status.last_operation.as_ref());
    last.is_some_and(|last| {
        last.type_ == LastOperationType::Cleanup && last.state != LastOperationState::InProgress
    })
}

/// When the task has finished or, if it hasn't, when it was deleted.
pub(crate) fn ended_at(task: &EtcdOpsTask) -> Option<Timestamp> {
    let status = task.status.as_ref().filter(|_| is_finished(task));
    let finished = status.and_then(|status| status.last_transition_time.as_ref());
    Some(finished.or(task.metadata.deletion_timestamp.as_ref())?.0)
}

/// When the finished task is deleted. `None` before it has finished.
pub(crate) fn expires_at(task: &EtcdOpsTask) -> Option<Timestamp> {
    let finished_at = task.status.as_ref()?.last_transition_time.as_ref()?.0;
    let ttl = SignedDuration::from_secs(task.spec.ttl_seconds_after_finished.into());
    is_finished(task).then(|| add(finished_at, ttl))
}

/// Whether Flux or Argo CD keeps the task applied. Such a task isn't deleted after its time to live, because the tool
/// would create it again, and it would run again.
pub(crate) fn is_kept_applied(task: &EtcdOpsTask) -> bool {
    let has = |key: &str| task.labels().contains_key(key) || task.annotations().contains_key(key);
    let is_tracked = [
        "kustomize.toolkit.fluxcd.io/name",
        "helm.toolkit.fluxcd.io/name",
        "argocd.argoproj.io/tracking-id",
        "argocd.argoproj.io/instance",
    ]
    .into_iter()
    .any(has);
    // Hooks are meant to run each time, and nothing prunes them.
    is_tracked && !has("argocd.argoproj.io/hook") && !has("helm.sh/hook")
}

/// Whether this is the Etcd that the task was created for, and not a later one of the same name.
pub(crate) fn belongs_to(task: &EtcdOpsTask, etcd: &Etcd) -> bool {
    match task.status.as_ref().and_then(|status| status.etcd_uid.as_ref()) {
        Some(uid) => etcd.metadata.uid.as_ref() == Some(uid),
        None => etcd.metadata.creation_timestamp <= task.metadata.creation_timestamp,
    }
}

/// How long the task may run: the timeout in its spec, or else `of_type`, the default of its type.
pub(crate) fn timeout(task: &EtcdOpsTask, of_type: Duration) -> Duration {
    let seconds = task
        .spec
        .timeout_seconds
        .and_then(|seconds| seconds.try_into().ok());
    seconds.map_or(of_type, Duration::from_secs)
}

/// When the task times out: its [`timeout`] after its start.
pub(crate) fn deadline(task: &EtcdOpsTask, of_type: Duration, now: Timestamp) -> Timestamp {
    let timeout = SignedDuration::try_from(timeout(task, of_type)).unwrap_or(SignedDuration::MAX);
    add(started_at(task, now), timeout)
}

/// When the task started, or `now` if it is just starting.
pub(crate) fn started_at(task: &EtcdOpsTask, now: Timestamp) -> Timestamp {
    let started = task.status.as_ref().and_then(|status| status.started_at.as_ref());
    started.map_or(now, |time| time.0)
}

/// The delay before the next try: a quarter of the time since the start, between 1 and 30 seconds, and not
/// beyond the deadline.
pub(crate) fn retry_delay(started_at: Timestamp, deadline: Timestamp, now: Timestamp) -> Duration {
    let delay = (now.duration_since(started_at) / 4).clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
    let time_left = deadline.duration_since(now).max(SignedDuration::from_millis(100));
    delay.min(time_left).unsigned_abs()
}

fn add(time: Timestamp, duration: SignedDuration) -> Timestamp {
    time.checked_add(duration).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_700_000_000 + second).unwrap()
    }

    /// A task that started at second 0, and whose state changed last at second 1.
    fn task(state: &str) -> EtcdOpsTask {
        task_with_status(&json!({"state": state, "startedAt": at(0), "lastTransitionTime": at(1)}))
    }

    fn task_with_status(status: &Value) -> EtcdOpsTask {
        serde_json::from_value(json!({
            "apiVersion": "druid.gardener.cloud/v1alpha1", "kind": "EtcdOpsTask",
            "metadata": {"name": "t", "namespace": "ns"},
            "spec": {
                "etcdName": "main", "ttlSecondsAfterFinished": 60,
                "config": {"onDemandSnapshot": {"type": "delta"}},
            },
            "status": status,
        }))
        .unwrap()
    }

    #[test]
    fn only_a_finished_task_expires() {
        assert_eq!(expires_at(&task("InProgress")), None);
        for state in ["Succeeded", "Failed", "Rejected"] {
            assert_eq!(expires_at(&task(state)), Some(at(1 + 60)), "{state}");
        }
    }

    #[test]
    fn the_deadline_counts_from_the_start() {
        let ten = Duration::from_secs(10);
        let running = task("InProgress");
        assert_eq!(deadline(&running, ten, at(7)), at(10));
        assert_eq!(deadline(&task_with_status(&Value::Null), ten, at(7)), at(17));
        assert_eq!(deadline(&running, Duration::MAX, at(7)), Timestamp::MAX);
    }

    #[test]
    fn retry_delays_grow_and_end_at_the_deadline() {
        for (elapsed, left, millis) in [
            (0, 60, 1000),
            (8, 60, 2000),
            (400, 600, 30_000),
            (400, 5, 5000),
            (400, 0, 100),
        ] {
            let delay = retry_delay(at(0), at(elapsed + left), at(elapsed));
            assert_eq!(delay.as_millis(), millis, "{elapsed} {left}");
        }
    }

    #[test]
    fn a_task_belongs_to_no_later_etcd_of_the_same_name() {
        let metadata = json!({"uid": "new", "creationTimestamp": at(5)});
        let etcd = serde_json::from_value(json!({"metadata": metadata, "spec": {"replicas": 1}})).unwrap();
        for (uid, created, expected) in [
            (Some("new"), 5, true),
            (Some("old"), 5, false),
            (None, 5, true),
            (None, 4, false),
        ] {
            let mut task = task_with_status(&json!({"etcdUID": uid}));
            task.metadata = serde_json::from_value(json!({"creationTimestamp": at(created)})).unwrap();
            assert_eq!(belongs_to(&task, &etcd), expected, "{uid:?} {created}");
        }
    }

    #[test]
    fn tasks_from_git_are_kept_but_for_hooks() {
        let (tracked, hook) = ("argocd.argoproj.io/tracking-id", "argocd.argoproj.io/hook");
        for (metadata, expected) in [
            (json!({}), false),
            (
                json!({"labels": {"kustomize.toolkit.fluxcd.io/name": "apps"}}),
                true,
            ),
            (json!({"annotations": {tracked: "x"}}), true),
            (json!({"annotations": {tracked: "x", hook: "PreSync"}}), false),
        ] {
            let mut task = task("Succeeded");
            task.metadata = serde_json::from_value(metadata).unwrap();
            assert_eq!(is_kept_applied(&task), expected, "{:?}", task.metadata);
        }
    }
}

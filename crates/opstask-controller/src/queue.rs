//! Decides which task runs next. Pure.
//!
//! # Invariants
//!
//! - The tasks of one queue run one at a time, in the order of their creation. Operations on one cluster would
//!   otherwise disturb each other.
//! - A recovery waits only for other recoveries, and starts even while another task runs. That task probably waits for
//!   the quorum, so the two would block each other until it times out.
//! - A task that has ended blocks its queue for as long as it has its finalizer, because its work may still run.
//!
//! # Example
//!
//! Etcd `main` has a running defragmentation and a pending snapshot when it loses its quorum. A recovery that is
//! created now starts at once. When it has locked the Etcd, the driver fails the defragmentation with `Preempted`. The
//! snapshot stays pending until both of them have ended and lost their finalizers.

use api::{steward::store_location, v1alpha1::EtcdOpsTask};
use kube::ResourceExt as _;

use crate::status::lifecycle::{has_finalizer, is_finished, is_running, state};

pub(crate) fn is_same_queue(task: &EtcdOpsTask, other: &EtcdOpsTask) -> bool {
    task.metadata.namespace == other.metadata.namespace
        && name(task).is_some_and(|own| Some(own) == name(other))
}

/// The name of a task's queue within its namespace. For most tasks, this is the name of the Etcd.
///
/// A copy is queued by its target store: it may wait for a final snapshot, and must not block the task that takes it.
/// Proofs have a queue of their own, because they take long and change no data.
pub(crate) fn name(task: &EtcdOpsTask) -> Option<String> {
    if task.spec.config.verify_backups.is_some() {
        return Some(format!("{}/proofs", task.spec.etcd_name.as_ref()?));
    }
    let target = || store_location(&task.spec.config.etcd_copy_backups.as_ref()?.target_store, None);
    target().or_else(|| task.spec.etcd_name.clone())
}

pub(crate) fn is_recovery(task: &EtcdOpsTask) -> bool {
    task.spec.config.quorum_loss_recovery.is_some()
}

/// The name of the task that must finish before this one can start.
pub(crate) fn blocked_by<'a>(
    task: &EtcdOpsTask,
    others: impl IntoIterator<Item = &'a EtcdOpsTask>,
) -> Option<String> {
    let others = others
        .into_iter()
        .filter(|other| is_same_queue(task, other) && other.uid() != task.uid());
    let ahead = first(others).filter(|first| rank(first) < rank(task));
    ahead.map(kube::ResourceExt::name_any)
}

/// The task that can start next among the `tasks` of one queue. `None` while a task that has started blocks it.
pub(crate) fn next<'a>(tasks: impl IntoIterator<Item = &'a EtcdOpsTask>) -> Option<&'a EtcdOpsTask> {
    first(tasks.into_iter()).filter(|task| !has_started(task))
}

fn first<'a>(tasks: impl Iterator<Item = &'a EtcdOpsTask>) -> Option<&'a EtcdOpsTask> {
    tasks
        .filter(|task| !is_released(task))
        .min_by_key(|task| rank(task))
}

/// The sort key of a queue: recoveries come first, then tasks that have started, then the oldest.
fn rank(task: &EtcdOpsTask) -> impl Ord + use<> {
    (!is_recovery(task), !has_started(task), position(task))
}

fn has_started(task: &EtcdOpsTask) -> bool {
    is_running(task) || is_finished(task)
}

/// Whether the task has ended, and its work is stopped. Only Druid's finalizer counts, because somebody else's may keep
/// a deleted task for ever.
fn is_released(task: &EtcdOpsTask) -> bool {
    (is_finished(task) || task.metadata.deletion_timestamp.is_some()) && !has_finalizer(task)
}

/// The sort key for the order of creation. Creation times are whole seconds, so ties are broken by the resource version
/// with which the task was first seen, and then by name.
fn position(task: &EtcdOpsTask) -> impl Ord + use<> {
    let created = task.creation_timestamp().map(|time| time.0);
    let version = match &task.status {
        Some(status) if state(task).is_some() => &status.initial_resource_version,
        _ => &task.metadata.resource_version,
    };
    let version = version.as_ref().and_then(|version| version.parse::<u128>().ok());
    (created, version, task.name_any())
}

#[cfg(test)]
mod tests {
    use api::labels::finalizer::OPS_TASK;
    use serde_json::json;

    use super::*;

    fn task(name: &str, etcd: Option<&str>, second: u8, state: &str) -> EtcdOpsTask {
        serde_json::from_value(json!({
            "apiVersion": "druid.gardener.cloud/v1alpha1", "kind": "EtcdOpsTask",
            "metadata": {
                "name": name, "namespace": "ns", "uid": name,
                "creationTimestamp": format!("2026-01-01T00:00:{second:02}Z"),
            },
            "spec": {"etcdName": etcd, "config": {"onDemandSnapshot": {"type": "full"}}},
            "status": {"state": state},
        }))
        .unwrap()
    }

    /// Deleted, with this finalizer left.
    fn deleted(mut task: EtcdOpsTask, finalizer: &str) -> EtcdOpsTask {
        task.metadata.deletion_timestamp = task.metadata.creation_timestamp.clone();
        task.metadata.finalizers = Some(vec![finalizer.to_owned()]);
        task
    }

    #[test]
    fn tasks_run_in_the_order_of_their_creation() {
        let this = || task("m", Some("main"), 5, "Pending");
        for (others, want) in [
            (vec![], None),
            (vec![this()], None),
            (vec![task("a", Some("main"), 4, "Pending")], Some("a")),
            (vec![task("z", Some("main"), 4, "Pending")], Some("z")),
            (vec![task("a", Some("main"), 6, "Pending")], None),
            (vec![task("a", Some("main"), 5, "Pending")], Some("a")),
            (vec![task("z", Some("main"), 5, "Pending")], None),
            // A running task blocks all others.
            (vec![task("z", Some("main"), 5, "InProgress")], Some("z")),
            (
                vec![
                    task("a", Some("main"), 1, "Pending"),
                    task("b", Some("main"), 2, "InProgress"),
                ],
                Some("b"),
            ),
            (vec![task("a", Some("main"), 4, "Succeeded")], None),
            (vec![task("a", Some("main"), 4, "Rejected")], None),
            (vec![task("a", Some("other"), 4, "InProgress")], None),
            (
                vec![deleted(task("a", Some("main"), 4, "InProgress"), OPS_TASK)],
                Some("a"),
            ),
            (
                vec![deleted(task("a", Some("main"), 4, "InProgress"), "example.com/x")],
                None,
            ),
            // A state of a newer version may not be final.
            (vec![task("a", Some("main"), 4, "Paused")], Some("a")),
        ] {
            let names: Vec<_> = others.iter().map(kube::ResourceExt::name_any).collect();
            assert_eq!(blocked_by(&this(), &others).as_deref(), want, "{names:?}");
        }
    }

    #[test]
    fn tasks_of_one_second_keep_their_order_when_they_are_written() {
        let [mut first, mut second] = ["z", "a"].map(|name| task(name, Some("main"), 5, "Pending"));
        first.metadata.resource_version = Some("101".to_owned());
        first.status.as_mut().unwrap().initial_resource_version = Some("99".to_owned());
        (second.metadata.resource_version, second.status) = (Some("100".to_owned()), None);
        assert_eq!(blocked_by(&second, [&first]).unwrap(), "z");
        assert_eq!(blocked_by(&first, [&second]), None);
    }

    /// Each reconcile makes requests, so only the task that can start is reconciled when another one ends.
    #[test]
    fn one_task_is_next() {
        let pending = |name, second| task(name, Some("main"), second, "Pending");
        let ended = task("a", Some("main"), 1, "Succeeded");
        let running = task("z", Some("main"), 9, "InProgress");
        let released = deleted(pending("b", 2), "example.com/x");
        for (tasks, want) in [
            (vec![], None),
            (vec![ended.clone()], None),
            (
                vec![pending("d", 4), ended.clone(), released, pending("c", 3)],
                Some("c"),
            ),
            (vec![ended, pending("c", 3), running], None),
        ] {
            let found = next(&tasks).map(kube::ResourceExt::name_any);
            assert_eq!(found.as_deref(), want, "{tasks:?}");
        }
    }

    fn with_config(mut task: EtcdOpsTask, config: serde_json::Value) -> EtcdOpsTask {
        task.spec.config = serde_json::from_value(config).unwrap();
        task
    }

    #[test]
    fn a_recovery_waits_only_for_recoveries_and_their_clean_up() {
        let recovery = |name, second, state| {
            with_config(
                task(name, Some("main"), second, state),
                json!({"quorumLossRecovery": {}}),
            )
        };
        let this = recovery("m", 5, "Pending");
        assert_eq!(
            blocked_by(&this, &[task("a", Some("main"), 1, "InProgress")]),
            None
        );
        assert_eq!(
            blocked_by(&task("a", Some("main"), 1, "Pending"), [&this]).unwrap(),
            "m"
        );
        let mut failed = recovery("a", 1, "Failed");
        assert_eq!(blocked_by(&this, [&failed]), None);
        failed.finalizers_mut().push(OPS_TASK.to_owned());
        assert_eq!(blocked_by(&this, [&failed]).unwrap(), "a");
    }

    #[test]
    fn a_proof_holds_up_only_proofs() {
        let proof =
            |name, state| with_config(task(name, Some("main"), 1, state), json!({"verifyBackups": {}}));
        let running = proof("a", "InProgress");
        assert_eq!(
            blocked_by(&task("m", Some("main"), 5, "Pending"), [&running]),
            None
        );
        assert_eq!(blocked_by(&proof("m", "Pending"), [&running]).unwrap(), "a");
    }

    #[test]
    fn copies_to_one_place_wait_for_each_other() {
        let copy = |name, prefix: &str| {
            let stores = json!({"sourceStore": {}, "targetStore": {"provider": "S3", "prefix": prefix}});
            with_config(task(name, None, 5, "Pending"), json!({"etcdCopyBackups": stores}))
        };
        assert_eq!(blocked_by(&copy("m", "x"), &[copy("a", "x")]).unwrap(), "a");
        assert_eq!(blocked_by(&copy("m", "x"), &[copy("a", "y")]), None);
    }

    #[test]
    fn a_task_without_an_etcd_is_never_blocked() {
        let this = task("m", None, 5, "Pending");
        assert_eq!(blocked_by(&this, &[task("a", None, 4, "InProgress")]), None);
    }
}

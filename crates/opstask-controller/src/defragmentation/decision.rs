//! Decides whether an Etcd gets a task that defragments it, by its schedule or by the sizes of its databases. Pure.
//!
//! # Invariants
//!
//! - An Etcd has at most one automatic task, and the outcome of one is recorded before the next starts.
//! - A task is created only while `Ready` and `AllMembersReady` are True, since it would be rejected otherwise, and
//!   never while members join, leave or are recovered.
//! - A scheduled task starts within [`STARTING_DEADLINE`] of its time, or not at all. If Druid has chosen that time in
//!   the maintenance window, the task also starts before the window ends.
//!
//! # Example
//!
//! The schedule says 03:00, when one member is down, so the time is recorded as missed. At 03:40 all members serve.
//! `main-0` could reclaim 50 MiB of its 200 MiB, which is more than the minimum of 10%, so a task starts. Had the
//! member come back after 05:00, the Etcd would have waited for its next scheduled time, or for its threshold.

use api::{
    conditions::{ALL_MEMBERS_READY, READY, task::SUCCEEDED},
    defragmentation::{MIN_GAIN_BYTES, MIN_GAIN_PERCENT, reason},
    labels::annotation,
    quantity,
    v1alpha1::{AutomaticDefragmentation, Etcd, EtcdMemberStatus, EtcdOpsTask, TaskState, find_condition},
};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt as _;
use operator::children::is_controlled_by;

use crate::{preconditions::membership_change, status::lifecycle};

/// The conditions of the Etcd without which a task would be rejected.
pub(super) const NEEDED_CONDITIONS: [&str; 2] = [READY, ALL_MEMBERS_READY];
/// No task starts later than this after a scheduled time, which users choose for its low load.
const STARTING_DEADLINE: SignedDuration = SignedDuration::from_hours(2);
/// The pause after a scheduled task has failed. It doubles with each further failure.
const RETRY_DELAY: SignedDuration = SignedDuration::from_mins(5);
/// The pause after a task before the threshold can cause another, because the reported sizes may be stale. It doubles
/// like [`RETRY_DELAY`].
const THRESHOLD_DELAY: SignedDuration = SignedDuration::from_hours(1);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Decision {
    /// Do nothing until this time, or until an object changes.
    Wait(Option<Timestamp>),
    /// Write this to the status of the Etcd.
    Record(AutomaticDefragmentation),
    /// Create a task, in place of the finished one. The steward compares `min_reclaimable` with the true sizes, and so
    /// skips the members that were defragmented before.
    Start {
        record: AutomaticDefragmentation,
        min_reclaimable: u64,
    },
}

/// Decides the next step. `task` is the existing task that has the name of the Etcd's automatic task, if any.
pub(super) fn decide(
    etcd: &Etcd,
    members: &[EtcdMemberStatus],
    task: Option<&EtcdOpsTask>,
    now: Timestamp,
) -> Decision {
    // The etcd-controller reports an invalid spec.
    let Ok(schedule) = etcd.defragmentation_schedule() else {
        return Decision::Wait(None);
    };
    let next = schedule.next_after(now);
    let wait_until = |time| Decision::Wait(next.into_iter().chain([time]).min());
    let mut record = etcd
        .status
        .as_ref()
        .and_then(|status| status.defragmentation.clone())
        .unwrap_or_default();
    if task.is_some_and(|task| !lifecycle::is_finished(task) || !is_controlled_by(task, etcd)) {
        return Decision::Wait(next);
    }
    if record.state == Some(TaskState::InProgress) {
        return Decision::Record(ended(record, task, now));
    }
    if etcd.spec.replicas == 0 || etcd.metadata.deletion_timestamp.is_some() {
        return Decision::Wait(None);
    }
    let due = due_time(etcd, now);
    let handled = record
        .last_schedule_time
        .as_ref()
        .or(etcd.metadata.creation_timestamp.as_ref());
    let unhandled = due.filter(|due| handled.is_none_or(|handled| handled.0.as_second() < due.as_second()));
    if let Some(obstacle) = obstacle(etcd) {
        let missed = unhandled.map(|due| format!("{due:.0}: {obstacle}"));
        if missed.is_none() || missed == record.missed {
            return Decision::Wait(next);
        }
        return Decision::Record(AutomaticDefragmentation { missed, ..record });
    }
    let sizes = sizes(members);
    if let Some(due) = unhandled {
        (record.last_schedule_time, record.failures, record.missed) = (Some(Time(due)), None, None);
        return by_schedule(record, &sizes, now);
    }
    // A scheduled task that has failed is retried with backoff, for as long as its time is still due.
    if due.is_some() && record.failures.is_some() && record.reason.as_deref() == Some(reason::SCHEDULED) {
        return match pause_end(&record, RETRY_DELAY, now) {
            Some(time) => wait_until(time),
            None => by_schedule(record, &sizes, now),
        };
    }
    let threshold = etcd.defragmentation_threshold().unwrap_or(0);
    if threshold == 0 || sizes.iter().all(|size| size.reclaimable < threshold) {
        return Decision::Wait(next);
    }
    match pause_end(&record, THRESHOLD_DELAY, now) {
        Some(time) => wait_until(time),
        // The task takes members from half the threshold on. Those that are close to it would otherwise soon need a
        // task of their own.
        None => start(record, reason::THRESHOLD_REACHED, threshold / 2, now),
    }
}

/// The scheduled time for which a task may start now.
fn due_time(etcd: &Etcd, now: Timestamp) -> Option<Timestamp> {
    let due = etcd.defragmentation_schedule().ok()?.last_until(now)?;
    // A window of less than a minute may not contain the scheduled time, and mustn't prevent all defragmentations.
    let has_window_ended = etcd.defragmentation_window().is_some_and(|window| {
        let is_open = |time| window.next_begin(time) == Ok(None);
        is_open(due) && !is_open(now)
    });
    (now.duration_since(due) < STARTING_DEADLINE && !has_window_ended).then_some(due)
}

/// Why no task can start now. The text is in the past tense, because it is recorded for a missed time.
fn obstacle(etcd: &Etcd) -> Option<String> {
    if etcd.recovery().is_some() {
        return Some("a recovery was under way".to_owned());
    }
    if etcd.outdated_steward().is_some() {
        return Some("a member ran an outdated version of the steward".to_owned());
    }
    if let Some(change) = membership_change(etcd) {
        return Some(format!("{change} was under way"));
    }
    NEEDED_CONDITIONS
        .into_iter()
        .find_map(|type_| match etcd.condition(type_) {
            Some(condition) if condition.is_true() => None,
            Some(_) => Some(format!("the condition {type_} wasn't True")),
            None => Some(format!("the Etcd had no condition {type_} yet")),
        })
}

/// Whether this is an automatic task that the Etcd doesn't call for any more. The task may have waited in its queue for
/// hours.
pub(crate) fn is_outdated(task: &EtcdOpsTask, etcd: &Etcd, now: Timestamp) -> bool {
    match task
        .annotations()
        .get(annotation::DEFRAGMENTATION_REASON)
        .map(String::as_str)
    {
        Some(reason::SCHEDULED) => due_time(etcd, now).is_none(),
        Some(reason::THRESHOLD_REACHED) => etcd.defragmentation_threshold().unwrap_or(0) == 0,
        _ => false,
    }
}

/// The database file of a member, in bytes.
struct DbSize {
    total: u64,
    reclaimable: u64,
}

/// The sizes that the members report.
fn sizes(members: &[EtcdMemberStatus]) -> Vec<DbSize> {
    let size = |member: &EtcdMemberStatus| {
        let total = quantity::bytes(member.db_size.as_ref()?).ok()?;
        let in_use = quantity::bytes(member.db_size_in_use.as_ref()?).ok()?;
        Some(DbSize {
            total,
            reclaimable: total.saturating_sub(in_use),
        })
    };
    members.iter().filter_map(size).collect()
}

/// Starts a scheduled task if a member has enough to reclaim. Otherwise only records that the time was handled.
fn by_schedule(record: AutomaticDefragmentation, sizes: &[DbSize], now: Timestamp) -> Decision {
    let min_gain = |size: &DbSize| (size.total / 100 * MIN_GAIN_PERCENT).max(MIN_GAIN_BYTES);
    match sizes
        .iter()
        .filter(|size| size.reclaimable >= min_gain(size))
        .map(min_gain)
        .min()
    {
        Some(min_reclaimable) => start(record, reason::SCHEDULED, min_reclaimable, now),
        None => Decision::Record(AutomaticDefragmentation {
            failures: None,
            ..record
        }),
    }
}

fn start(
    mut record: AutomaticDefragmentation,
    reason: &str,
    min_reclaimable: u64,
    now: Timestamp,
) -> Decision {
    (record.state, record.last_transition_time) = (Some(TaskState::InProgress), Some(Time(now)));
    (record.reason, record.message) = (Some(reason.to_owned()), None);
    Decision::Start {
        record,
        min_reclaimable,
    }
}

/// Adds the outcome of the task to the record. A task that somebody has deleted doesn't count as a failure, so it isn't
/// retried.
fn ended(
    mut record: AutomaticDefragmentation,
    task: Option<&EtcdOpsTask>,
    now: Timestamp,
) -> AutomaticDefragmentation {
    let state = task.and_then(lifecycle::state);
    let outcome = task.and_then(|task| find_condition(&task.status.as_ref()?.conditions, SUCCEEDED));
    let message = outcome.map_or("the task was deleted before it finished", |outcome| {
        &outcome.message
    });
    let has_failed = state.is_some_and(|state| *state != TaskState::Succeeded);
    record.failures = has_failed.then(|| record.failures.unwrap_or(0).saturating_add(1));
    record.state = Some(state.cloned().unwrap_or(TaskState::Failed));
    (record.message, record.last_transition_time) = (Some(format!("{message:.1000}")), Some(Time(now)));
    record
}

/// When the pause after the last task ends, unless it is over.
fn pause_end(record: &AutomaticDefragmentation, first: SignedDuration, now: Timestamp) -> Option<Timestamp> {
    let doublings = record.failures.unwrap_or(0).clamp(1, 5) - 1;
    let end = record
        .last_transition_time
        .as_ref()?
        .0
        .checked_add(first * (1_i32 << doublings))
        .ok()?;
    (now < end).then_some(end)
}

#[cfg(test)]
mod tests;

//! Decides whether snapshots are stored in time. Pure.
//!
//! A full snapshot is overdue when its scheduled time and the timeout of a snapshot have passed. Deltas are overdue
//! when the members haven't reported for three delta periods plus [`MemberSnapshots::REPORT_INTERVAL`] that the backups
//! are up to date.
//!
//! # Example
//!
//! The delta period is 20 seconds, and the backup owner last reported that all writes until 10:00 are stored. Without
//! another report, `BackupReady` becomes False at 10:13. If the owner reports a failure, it becomes False at once.

use std::time::Duration;

use api::{
    conditions::{BACKUP_READY, DELTA_BACKUP_READY, FULL_BACKUP_READY},
    duration::InvalidDuration,
    schedule::{InvalidSchedule, Schedule},
    v1alpha1::{Condition, ConditionStatus, Etcd, MemberSnapshots, UnknownStoreProvider},
};
use jiff::Timestamp;
use reason_codes::Reason;

use super::reported::ReportedBackups;
use crate::member::saturating_add;

const FOREIGN_LEADER_ADVICE: &str = "Only the leader takes backups, and the leader isn't a member of this Etcd: \
     transfer the leadership with `etcdctl move-leader`";

#[derive(Debug, thiserror::Error)]
enum SpecError {
    #[error("spec.backup.store.provider: {0}")]
    Provider(#[from] UnknownStoreProvider),
    #[error("spec.backup.fullSnapshotSchedule: {0}")]
    Schedule(#[from] InvalidSchedule),
    #[error("spec.backup: {0}")]
    Duration(#[from] InvalidDuration),
}

/// When snapshots are due.
struct BackupSchedule {
    full: Schedule,
    /// Time between deltas; `None` when they are off.
    delta_period: Option<Duration>,
    /// How long a full snapshot may take.
    timeout: Duration,
}

impl BackupSchedule {
    fn new(etcd: &Etcd) -> Result<Self, SpecError> {
        etcd.spec.backup_store()?;
        let spec = &etcd.spec.backup;
        Ok(Self {
            full: etcd.full_snapshot_schedule()?,
            delta_period: spec.delta_snapshot_period()?,
            timeout: spec.snapshot_timeout()?,
        })
    }

    /// When the next full snapshot is overdue, if the newest one was taken at `last`.
    fn full_overdue_at(&self, last: Timestamp) -> Timestamp {
        let due = self.full.next_after(last);
        due.map_or(Timestamp::MAX, |due| saturating_add(due, self.timeout))
    }

    /// When changes are overdue that were made after `covered_until`.
    fn delta_overdue_at(&self, covered_until: Timestamp) -> Timestamp {
        self.delta_period.map_or(Timestamp::MAX, |period| {
            let tolerance = period
                .saturating_mul(3)
                .saturating_add(MemberSnapshots::REPORT_INTERVAL);
            saturating_add(covered_until, tolerance)
        })
    }
}

/// The conditions on backups, as far as the schedule and the members' reports decide them.
pub(super) struct Timeliness {
    /// `BackupReady`.
    pub(super) ready: Condition,
    /// `FullBackupReady` and, if deltas are taken, `DeltaBackupReady`. Empty if the spec is invalid, and while a
    /// foreign voter leads: no snapshot of either kind is this Etcd's to take then.
    pub(super) by_type: Vec<Condition>,
    /// When one of the conditions changes if nothing is reported.
    pub(super) valid_until: Option<Timestamp>,
}

/// Compares the reported snapshots with the schedule. `previous` is the last `BackupReady`.
pub(super) fn assess(
    etcd: &Etcd,
    reported: &ReportedBackups<'_>,
    previous: Option<&Condition>,
    now: Timestamp,
) -> Timeliness {
    let schedule = match BackupSchedule::new(etcd) {
        Ok(schedule) => schedule,
        Err(error) => {
            let unknown = condition(ConditionStatus::Unknown, Reason::Unknown, error.to_string());
            return Timeliness {
                ready: unknown,
                by_type: Vec::new(),
                valid_until: None,
            };
        }
    };
    let (condition, valid_until) = assess_schedule(&schedule, reported, previous, now);
    let is_pending = condition.reason == Reason::BackupPending;
    let by_kind = if reported.has_foreign_leader {
        Vec::new()
    } else {
        assess_kinds(&schedule, reported, is_pending, now)
    };
    let full = reported.full.map(|(time, _)| schedule.full_overdue_at(time));
    let delta = reported
        .covered_until
        .map(|until| schedule.delta_overdue_at(until));
    let changes = [valid_until, full, delta].into_iter().flatten();
    let valid_until = changes.filter(|at| *at > now && *at < Timestamp::MAX).min();
    Timeliness {
        ready: condition,
        by_type: by_kind,
        valid_until,
    }
}

/// The condition, and when it changes if nothing is reported.
type TimedCondition = (Condition, Option<Timestamp>);

/// `BackupReady`. A known cause of failure comes first, even if the stored snapshots aren't overdue yet.
fn assess_schedule(
    schedule: &BackupSchedule,
    reported: &ReportedBackups<'_>,
    previous: Option<&Condition>,
    now: Timestamp,
) -> TimedCondition {
    if let Some(owner) = &reported.owner_without_steward {
        let message = format!(
            "etcd is serving, but no backups are taken, because the sidecar of member {owner} is down: see the log \
             of its container etcd-steward; {}",
            describe_stored(reported, schedule)
        );
        return (
            condition(ConditionStatus::False, Reason::StewardDown, message),
            None,
        );
    }
    if let Some(owner) = reported
        .lock_out
        .or(reported.owner_condition)
        .filter(|owner| owner.is_false())
    {
        let reason = if owner.reason.is_empty() {
            Reason::BackupFailed.as_str()
        } else {
            &owner.reason
        };
        let message = format!("{}; {}", owner.message, describe_stored(reported, schedule));
        let failed = Condition::new(BACKUP_READY, ConditionStatus::False, reason, message);
        return (failed, None);
    }
    let (Some((full, _)), Some(covered_until)) = (reported.full, reported.covered_until) else {
        return without_full_snapshot(schedule, reported, previous, now);
    };
    let full_overdue_at = schedule.full_overdue_at(full);
    let delta_overdue_at = schedule.delta_overdue_at(covered_until);
    let stored = describe_stored(reported, schedule);
    let overdue_at = full_overdue_at.min(delta_overdue_at);
    if now < overdue_at {
        return (
            condition(ConditionStatus::True, Reason::BackupSucceeded, stored),
            Some(overdue_at),
        );
    }
    if let Some(deadline) = pending_deadline(schedule, previous, now).filter(|deadline| now < *deadline) {
        let message = format!("waiting for a new snapshot, which is due by {deadline:.0}; {stored}");
        return pending(reported, message, deadline);
    }
    let cause = if now >= full_overdue_at {
        "the scheduled full snapshot is overdue"
    } else {
        "no member has confirmed that the latest changes are backed up"
    };
    overdue(reported, &format!("{cause}; {stored}"))
}

/// Whether the snapshots of each kind are up to date. Their messages don't change with each snapshot.
fn assess_kinds(
    schedule: &BackupSchedule,
    reported: &ReportedBackups<'_>,
    is_pending: bool,
    now: Timestamp,
) -> Vec<Condition> {
    let judge = |type_, overdue_at: Option<Timestamp>, what: &str| match overdue_at {
        Some(overdue_at) if now < overdue_at => {
            let message = format!("{what} are stored on schedule");
            Condition::new(type_, ConditionStatus::True, Reason::BackupSucceeded, message)
        }
        _ if is_pending => {
            let message = format!("it is too early to say whether {what} are stored on schedule");
            Condition::new(type_, ConditionStatus::Unknown, Reason::BackupPending, message)
        }
        _ => {
            let message = format!("{what} are overdue");
            Condition::new(type_, ConditionStatus::False, Reason::BackupOverdue, message)
        }
    };
    let full = reported.full.map(|(time, _)| schedule.full_overdue_at(time));
    let mut conditions = vec![judge(FULL_BACKUP_READY, full, "full snapshots")];
    if schedule.delta_period.is_some() {
        let covered_until = reported.covered_until.filter(|_| reported.full.is_some());
        let delta = covered_until.map(|until| schedule.delta_overdue_at(until));
        conditions.push(judge(DELTA_BACKUP_READY, delta, "delta snapshots"));
    }
    conditions
}

/// Without any full snapshot the condition is pending for as long as a snapshot may take, then overdue.
fn without_full_snapshot(
    schedule: &BackupSchedule,
    reported: &ReportedBackups<'_>,
    previous: Option<&Condition>,
    now: Timestamp,
) -> TimedCondition {
    let deadline = pending_deadline(schedule, previous, now).unwrap_or_else(|| match previous {
        Some(previous) if previous.is_false() => Timestamp::MIN,
        _ => saturating_add(now, schedule.timeout),
    });
    if now < deadline {
        let message = format!("the first full snapshot isn't stored yet; it is due by {deadline:.0}");
        return pending(reported, message, deadline);
    }
    overdue(reported, "no full snapshot is stored")
}

/// When a pending condition becomes overdue. An Etcd that wakes up from hibernation, has a new store, or was locked
/// out, gets the time that a full snapshot may take.
fn pending_deadline(
    schedule: &BackupSchedule,
    previous: Option<&Condition>,
    now: Timestamp,
) -> Option<Timestamp> {
    let previous = previous?;
    let since = match Reason::parse(&previous.reason) {
        Some(Reason::NotChecked | Reason::OtherStore | Reason::LockedOut) => now,
        Some(Reason::BackupPending) => previous.last_transition_time.as_ref().map_or(now, |time| time.0),
        _ => return None,
    };
    Some(saturating_add(since, schedule.timeout))
}

fn pending(reported: &ReportedBackups<'_>, state: String, deadline: Timestamp) -> TimedCondition {
    let message = if reported.has_foreign_leader {
        format!("{state}. {FOREIGN_LEADER_ADVICE}")
    } else {
        state
    };
    (
        condition(ConditionStatus::Unknown, Reason::BackupPending, message),
        Some(deadline),
    )
}

fn overdue(reported: &ReportedBackups<'_>, cause: &str) -> TimedCondition {
    let advice = if reported.has_foreign_leader {
        FOREIGN_LEADER_ADVICE
    } else {
        "See the Events of the Etcd, and the log of the container etcd-steward in the leader's pod"
    };
    let message = format!("{cause}. {advice}");
    (
        condition(ConditionStatus::False, Reason::BackupOverdue, message),
        None,
    )
}

/// The newest snapshots, and when the next full one is due.
fn describe_stored(reported: &ReportedBackups<'_>, schedule: &BackupSchedule) -> String {
    let Some((full_time, full)) = reported.full else {
        return "no full snapshot is stored".to_owned();
    };
    let delta = match reported.delta {
        Some((time, delta)) => format!(", newest delta {} taken at {time:.0}", delta.name),
        None if schedule.delta_period.is_some() => ", no delta since".to_owned(),
        None => String::new(),
    };
    let next = schedule
        .full
        .next_after(full_time)
        .map_or_else(String::new, |due| format!("; next full snapshot due at {due:.0}"));
    format!(
        "newest full snapshot {} taken at {full_time:.0}{delta}{next}",
        full.name
    )
}

fn condition(status: ConditionStatus, reason: Reason, message: impl Into<String>) -> Condition {
    Condition::new(BACKUP_READY, status, reason, message)
}

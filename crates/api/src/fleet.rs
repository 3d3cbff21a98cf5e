//! Decides what an Etcd would lose with all its volumes, and how far an update has come on it. `druidctl status` and the
//! custodian's metrics both answer from here, so that they can't disagree.
//!
//! # Invariants
//!
//! - Backups are `Complete` only on evidence. Without it, they are `Trailing` or worse.
//! - Only the Etcd and the record of its leader are needed, so a fleet takes no request for each Etcd.
//!
//! # Example
//!
//! Deltas are stored every five minutes. The last one, of 10:00, has left no revision uncovered. The steward compares
//! the revisions again only at 10:05, so the backups are `Trailing` until then. If nothing was written by that time, they
//! become `Complete`, and stay so while `status.lastBackupTime` ages between the steward's reports.

#[cfg(test)]
mod tests;

use std::time::Duration;

use jiff::Timestamp;
use kube::ResourceExt as _;
use reason_codes::Reason;
use serde::Serialize;

use crate::{
    conditions::{ALL_MEMBERS_UPDATED, BACKUP_READY, COMPACTION_SUCCEEDED, READY, member},
    labels::annotation,
    v1alpha1::{CauseType, Condition, Etcd, MemberRole, MemberSnapshots, MemberStatus},
};

/// How often a steward compares the cluster's revision with the backups if it stores no periodic deltas.
const CHECK_INTERVAL_WITHOUT_DELTAS: Duration = Duration::from_mins(1);
/// The time that the result of such a comparison may take to reach the member's record.
const CHECK_DELAY: Duration = Duration::from_secs(30);

/// What the backups have of an Etcd's data, from worst to best.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub enum BackupState {
    /// The spec names no store.
    NoStore,
    /// Nothing is stored yet, or the present store and keys couldn't restore it.
    NoBackup,
    /// Nothing is reported, or something shows that the backups may not restore.
    Unknown,
    /// What was written after `status.lastBackupTime` may be missing. That is normal while clients write.
    Trailing,
    /// The Etcd is idle or hibernates, and the backups have its last write.
    Complete,
}

impl BackupState {
    /// `of_leader` is from the record of the member that [`serving_leader`] names.
    pub fn of(etcd: &Etcd, of_leader: Option<&MemberSnapshots>, now: Timestamp) -> Self {
        let condition = match (etcd.spec.backup_store(), etcd.condition(BACKUP_READY)) {
            (Ok(None), _) => return Self::NoStore,
            (Ok(Some(_)), Some(condition)) => condition,
            _ => return Self::Unknown,
        };
        let covered_until = etcd
            .status
            .as_ref()
            .and_then(|status| status.last_backup_time.as_ref());
        // The custodian gives this reason only once the members have stopped.
        let is_complete = if condition.reason == Reason::NotChecked {
            condition.is_true() && etcd.spec.replicas == 0
        } else {
            are_backups_current(etcd, of_leader) && of_leader.is_some_and(|report| is_idle(etcd, report, now))
        };
        if covered_until.is_none() {
            Self::NoBackup
        } else if may_not_restore(etcd, condition) {
            Self::Unknown
        } else if is_complete {
            Self::Complete
        } else {
            Self::Trailing
        }
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::NoStore => "NoStore",
            Self::NoBackup => "NoBackup",
            Self::Unknown => "Unknown",
            Self::Trailing => "Trailing",
            Self::Complete => "Complete",
        }
    }
}

/// The name of the leader, if it serves. Only its record is up to date about the backups.
pub fn serving_leader(etcd: &Etcd) -> Option<&str> {
    let mut members = etcd.status.as_ref()?.members.iter();
    let leader =
        members.find(|one| one.status == MemberStatus::Ready && one.role == Some(MemberRole::Leader))?;
    Some(leader.name.as_str())
}

/// Whether the backups work, and had every write when the leader last reported.
pub fn are_backups_current(etcd: &Etcd, of_leader: Option<&MemberSnapshots>) -> bool {
    let is_true = |type_: &str| etcd.condition(type_).is_some_and(Condition::is_true);
    is_true(READY)
        && is_true(BACKUP_READY)
        && of_leader.is_some_and(|report| report.uncovered_revisions == Some(0))
}

/// Whether the steward has compared the revisions again since its newest snapshot, and still reports. Right after a
/// snapshot, a cluster that is written to may have no uncovered revisions either.
fn is_idle(etcd: &Etcd, report: &MemberSnapshots, now: Timestamp) -> bool {
    let Ok(period) = etcd.spec.backup.delta_snapshot_period() else {
        return false;
    };
    let interval = period.unwrap_or(CHECK_INTERVAL_WITHOUT_DELTAS);
    let age = |time: Timestamp| Duration::try_from(now.duration_since(time)).unwrap_or_default();
    let snapshots = report.last_full.iter().chain(&report.last_delta);
    let newest = snapshots
        .filter_map(|info| Some(info.timestamp.as_ref()?.0))
        .max();
    let reported = report.covered_until.as_ref().map(|time| time.0);
    newest.is_some_and(|time| age(time) > interval.saturating_add(CHECK_DELAY))
        && reported.is_some_and(|time| age(time) <= interval.saturating_add(MemberSnapshots::REPORT_INTERVAL))
}

/// Whether `status.lastBackupTime` may promise too much. It stays when a stored snapshot turns out damaged or missing.
fn may_not_restore(etcd: &Etcd, condition: &Condition) -> bool {
    let proof = etcd
        .status
        .as_ref()
        .and_then(|status| status.backup_proof.as_ref());
    let verified = etcd.condition(member::BACKUP_VERIFIED);
    // `BackupReady` doesn't repeat a failed compaction in hibernation, or while it has a failure of its own.
    let compacted = etcd.condition(COMPACTION_SUCCEEDED);
    proof.is_some_and(|proof| proof.verdict.is_failure())
        || verified.is_some_and(|verified| !verified.is_true())
        || compacted.is_some_and(|compacted| compacted.reason == Reason::ChainDamaged)
        || Reason::is_among(
            &condition.reason,
            &[Reason::SnapshotMissing, Reason::CompactionFailed],
        )
}

/// How far the newest change has come on an Etcd, from worst to best. The status doesn't tell a user's edit from an update
/// of Druid, except in `Halted` and `Pending`.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub enum UpdateState {
    /// A member has failed with the change: see `status.rollback`.
    Failed,
    /// An error keeps the change from the members.
    Blocked,
    /// The update of Druid is held back, because it has failed elsewhere.
    Halted,
    /// Nothing is reported, or the Etcd is suspended.
    Unknown,
    /// The members are getting the change.
    Updating,
    /// Not all members have the update of Druid. They get it in the maintenance window, or on request.
    Pending,
    /// The spec asks for no members.
    Hibernated,
    /// All members have the newest pods, configuration and version of etcd.
    Updated,
}

impl UpdateState {
    pub fn of(etcd: &Etcd) -> Self {
        let Some(status) = &etcd.status else {
            return Self::Unknown;
        };
        if status.rollback.is_some() {
            return Self::Failed;
        }
        let operation = status.last_operation.as_ref();
        if operation.is_some_and(|last| last.cause_type() == Some(&CauseType::UpdateHalted)) {
            return Self::Halted;
        }
        if etcd.spec.replicas == 0 {
            return Self::Hibernated;
        }
        // The template of a suspended Etcd isn't updated, so pods that match it may be of any release.
        let is_suspended = etcd
            .annotations()
            .contains_key(annotation::SUSPEND_SPEC_RECONCILE);
        match etcd.condition(ALL_MEMBERS_UPDATED).filter(|_| !is_suspended) {
            Some(updated) if updated.is_false() => match Reason::parse(&updated.reason) {
                Some(Reason::UpdatePending) => Self::Pending,
                Some(Reason::NotAllMembersUpdated | Reason::NotChecked) => Self::Updating,
                _ => Self::Blocked,
            },
            Some(_) if etcd.has_unseen_edit() => Self::Updating,
            // The condition is True while a new default version of etcd waits.
            Some(updated) if updated.is_true() && status.target_version.is_some() => Self::Pending,
            Some(updated) if updated.is_true() => Self::Updated,
            _ => Self::Unknown,
        }
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Failed => "Failed",
            Self::Blocked => "Blocked",
            Self::Halted => "Halted",
            Self::Unknown => "Unknown",
            Self::Updating => "Updating",
            Self::Pending => "Pending",
            Self::Hibernated => "Hibernated",
            Self::Updated => "Updated",
        }
    }
}

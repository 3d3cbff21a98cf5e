//! Decides the Etcd's conditions on backups, and its `lastBackupTime`. Pure.
//!
//! That a snapshot was stored doesn't show that it can be restored, because the store or the keys may have changed
//! since. So the newest chain is compared with the current spec each time. See
//! docs/design/0046-backup-readiness.md.
//!
//! # Invariants
//!
//! - No condition on a store's backups is True while the store or the keys of the spec don't match its newest chain,
//!   whether the Etcd runs or hibernates. People and the etcd-controller rely on `BackupReady` before they delete
//!   volumes.
//! - Whether the backups were up to date at a hibernation is remembered apart from that comparison, in
//!   `newestBackups.upToDate`. So taking back a wrong edit brings the condition back.
//! - Once the StatefulSet of a deleted Etcd is gone, the conditions don't change any more.
//!
//! # Example
//!
//! An Etcd hibernates after a final snapshot that is encrypted with key `a`, and `BackupReady` is True. Somebody
//! replaces `a` by `b` in the Secret. No member runs that could notice it, but the fingerprints differ, so
//! `BackupReady` becomes False and `lastBackupTime` is removed. When `a` is put back, `BackupReady` is True again.

mod reported;
mod schedule;

use std::time::Duration;

use api::{
    backup_access::{BackupAccess, Mismatch},
    conditions::{
        BACKUP_READY, COMPACTION_SUCCEEDED, DELTA_BACKUP_READY, FULL_BACKUP_READY,
        member::{BACKUP_PLAUSIBLE, BACKUP_VERIFIED, SECONDARY_BACKUP_READY},
    },
    v1alpha1::{
        ChainIdentity, Condition,
        ConditionStatus::{self, False, True, Unknown},
        EtcdSpec, EtcdStatus, NewestBackups, SnapshotType, find_condition,
    },
};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use reason_codes::Reason;

use self::reported::{ReportedBackups, is_possible};
use crate::{
    cluster::{ObservedCluster, has_encryption_keys},
    member::{AssessedMember, backup_owner, saturating_add},
    member_conditions::of_owner,
};

/// A busy cluster stores a delta every few seconds. The status of the Etcd isn't written more often than this
/// for them.
const MIN_UPDATE_INTERVAL: Duration = Duration::from_mins(1);

/// The state of the backups.
#[derive(Clone, Debug, Default)]
pub struct BackupHealth {
    /// Empty if the spec has no store.
    pub conditions: Vec<Condition>,
    /// `status.newestBackups`: what has to be remembered about the newest chain while no member runs.
    pub newest: Option<NewestBackups>,
    /// `status.lastBackupTime`: everything that was written until then can be restored.
    pub covered_until: Option<Time>,
    /// When a condition changes if nothing is reported.
    pub valid_until: Option<Timestamp>,
}

/// Assesses the backups. `previous` is the status that was reported last.
pub fn assess(
    cluster: &ObservedCluster,
    members: &[AssessedMember<'_>],
    previous: &EtcdStatus,
    now: Timestamp,
) -> BackupHealth {
    let (spec, hibernates) = (&cluster.etcd.spec, cluster.wanted_members() == 0);
    if matches!(spec.backup_store(), Ok(None)) {
        // Nothing is written in hibernation, so the chain is still the newest if the store comes back.
        let newest = previous.newest_backups.clone().filter(|_| hibernates);
        return BackupHealth {
            newest,
            ..BackupHealth::default()
        };
    }
    if cluster.is_torn_down() {
        return last_health(previous);
    }
    let reported = ReportedBackups::new(members, previous, now);
    let access = cluster.etcd.backup_access();
    let newest = newest_backups(&reported, access.as_ref(), previous, hibernates);
    let mismatch = compare(access.as_ref(), newest.chain.as_ref());

    let before = find_condition(&previous.conditions, BACKUP_READY);
    let schedule::Timeliness {
        ready: in_time,
        by_type,
        valid_until,
    } = schedule::assess(&cluster.etcd, &reported, before, now);
    let ready = match (&mismatch, &newest.up_to_date) {
        // A running backup owner ends a mismatch by beginning a new chain. If that fails, its error is more useful than
        // the mismatch, so the last arm reports it.
        (Some(mismatch), _) if hibernates || !is_failure(&in_time) => {
            mismatched(BACKUP_READY, mismatch, hibernates)
        }
        (_, Some(up_to_date)) => hibernated(BACKUP_READY, up_to_date.clone()),
        (_, None) => not_encrypted(spec, members).unwrap_or(in_time),
    };
    let owner = backup_owner(members).and_then(|owner| owner.reported);
    // `FullBackupReady` and `DeltaBackupReady` repeat `BackupReady` in a hibernation, a mismatch or a failure. But if
    // only one type of snapshot fails, the other type keeps its own condition.
    let unaffected = match owner.and_then(|owner| owner.snapshots.failing_type.as_ref()) {
        Some(SnapshotType::Full) => Some(DELTA_BACKUP_READY),
        Some(SnapshotType::Delta) => Some(FULL_BACKUP_READY),
        _ => None,
    };
    let applies_to_both_types = hibernates || mismatch.is_some();
    let mut conditions = by_type;
    for part in &mut conditions {
        if applies_to_both_types || (is_failure(&ready) && unaffected != Some(part.type_.as_str())) {
            *part = Condition {
                type_: part.type_.clone(),
                ..ready.clone()
            };
        }
    }
    // What the owner has found out about a mismatched chain is passed on only if it isn't True.
    let findings = [BACKUP_VERIFIED, BACKUP_PLAUSIBLE].map(|type_| of_owner(members, type_));
    conditions.extend(
        findings
            .into_iter()
            .flatten()
            .filter(|found| mismatch.is_none() || !found.is_true()),
    );
    conditions.extend(secondary(cluster, members, &reported, &newest));
    conditions.push(if hibernates {
        ready
    } else {
        with_compaction(ready, cluster)
    });

    let is_lost = mismatch.as_ref().is_some_and(Mismatch::prevents_restore);
    let health = BackupHealth {
        conditions,
        newest: Some(newest),
        covered_until: reported.covered_until.filter(|_| !is_lost).map(Time),
        valid_until,
    };
    limit_updates(health, previous, now)
}

/// Repeats the previous conditions for an Etcd that is being deleted. Its members and their records disappear, but
/// `BackupReady` still decides whether its claims are deleted.
fn last_health(previous: &EtcdStatus) -> BackupHealth {
    let types = [
        BACKUP_READY,
        FULL_BACKUP_READY,
        DELTA_BACKUP_READY,
        BACKUP_VERIFIED,
        BACKUP_PLAUSIBLE,
        SECONDARY_BACKUP_READY,
    ];
    let last = |type_| find_condition(&previous.conditions, type_).cloned();
    BackupHealth {
        conditions: types.into_iter().filter_map(last).collect(),
        newest: previous.newest_backups.clone(),
        covered_until: previous.last_backup_time.clone(),
        valid_until: None,
    }
}

/// Why the store and keys of `access` don't match the chain. `None` if they do, or if either is unknown.
fn compare(access: Option<&BackupAccess>, chain: Option<&ChainIdentity>) -> Option<Mismatch> {
    access?.opens(chain?).err()
}

/// Whether backups fail for a known cause, and aren't only late.
fn is_failure(ready: &Condition) -> bool {
    ready.is_false() && ready.reason != Reason::BackupOverdue
}

/// Builds `status.newestBackups`. Its `up_to_date` is set exactly while the Etcd hibernates.
fn newest_backups(
    reported: &ReportedBackups<'_>,
    access: Option<&BackupAccess>,
    previous: &EtcdStatus,
    hibernates: bool,
) -> NewestBackups {
    let before = previous.newest_backups.as_ref();
    let full_snapshot = reported.full.map(|(_, full)| full.name.clone());
    // Stewards of earlier releases record no identity of their chain. While they run, the chain is assumed to follow
    // the spec. In hibernation, the last assumption is kept, so that later edits show as a mismatch.
    let assumed = || {
        let kept = before
            .filter(|_| hibernates)
            .and_then(|before| before.chain.clone());
        let known = access.filter(|access| access.keys.is_some() && reported.full.is_some());
        kept.or_else(|| known.map(BackupAccess::any_chain))
    };
    let up_to_date = hibernates.then(|| match before {
        // Backups that were on schedule may still lack the last writes if the final snapshot was skipped.
        _ if reported.lacks_writes() => False,
        // The report of the final snapshot may arrive after the hibernation was seen, because the watch of the
        // StatefulSet may be ahead of the watch of the members.
        Some(before) if reported.is_final() && before.full_snapshot != full_snapshot => True,
        Some(NewestBackups {
            up_to_date: Some(status),
            ..
        }) => status.clone(),
        _ => find_condition(&previous.conditions, BACKUP_READY).map_or(Unknown, |last| last.status.clone()),
    });
    NewestBackups {
        chain: reported
            .record
            .and_then(|record| record.chain.clone())
            .or_else(assumed),
        full_snapshot,
        has_deltas: reported.delta.is_some(),
        up_to_date,
    }
}

/// `SecondaryBackupReady`. `None` without a second store, and until the backup owner has tried to copy.
fn secondary(
    cluster: &ObservedCluster,
    members: &[AssessedMember<'_>],
    reported: &ReportedBackups<'_>,
    newest: &NewestBackups,
) -> Option<Condition> {
    let access = cluster
        .etcd
        .spec
        .backup
        .secondary_access(cluster.etcd.backup_secrets())?;
    let copy = reported.record.and_then(|record| record.secondary_chain.as_ref());
    let mismatch = compare(Some(&access), copy)
        .map(|mismatch| mismatched(SECONDARY_BACKUP_READY, &mismatch, newest.up_to_date.is_some()));
    let Some(up_to_date) = &newest.up_to_date else {
        let copied = of_owner(members, SECONDARY_BACKUP_READY)?;
        return Some(mismatch.filter(|_| copied.is_true()).unwrap_or(copied));
    };
    Some(mismatch.unwrap_or_else(|| match (reported.record, copy) {
        (Some(_), None) => {
            let message =
                "the members haven't copied the newest backups to the second store: wake the Etcd up by raising \
                 spec.replicas, so that they can finish the copy";
            Condition::new(SECONDARY_BACKUP_READY, False, Reason::BackupOverdue, message)
        }
        (_, Some(_)) if reported.is_final() => hibernated(SECONDARY_BACKUP_READY, up_to_date.clone()),
        _ => hibernated(SECONDARY_BACKUP_READY, Unknown),
    }))
}

fn mismatched(type_: &str, mismatch: &Mismatch, hibernates: bool) -> Condition {
    let (status, advice) = match mismatch {
        Mismatch::KeysUnknown => (Unknown, "If this persists, see the etcd-controller's log"),
        Mismatch::SecretMissing(_) => (
            False,
            "Create the Secret again. Until then, don't delete the members' volumes, because these backups can't be \
             restored",
        ),
        _ if hibernates => (
            False,
            "Revert the change of the spec or the Secret, or raise spec.replicas so that the members store new \
             backups. Until then, don't delete the members' volumes",
        ),
        _ => (
            False,
            "The members will store new backups once their pods use the changed settings",
        ),
    };
    Condition::new(type_, status, mismatch.reason(), format!("{mismatch}. {advice}"))
}

fn hibernated(type_: &str, up_to_date: ConditionStatus) -> Condition {
    let message = match up_to_date {
        True => {
            "the Etcd is scaled to zero; its backups were up to date when it stopped, and their store and \
             keys haven't changed"
        }
        _ => {
            "the Etcd is scaled to zero, and it isn't certain that the backups contain its last writes: don't \
             delete the members' volumes"
        }
    };
    Condition::new(type_, up_to_date, Reason::NotChecked, message)
}

/// A False `BackupReady` if the spec asks for encryption, but the backup owner's pod has no keys.
///
/// The steward itself reports success for unencrypted snapshots while the spec can't be applied.
fn not_encrypted(spec: &EtcdSpec, members: &[AssessedMember<'_>]) -> Option<Condition> {
    let owner = backup_owner(members).filter(|_| spec.backup.encryption.is_some())?;
    let pod = owner.observed.pod.as_ref()?.spec.as_ref()?;
    (!has_encryption_keys(pod)).then(|| {
        let message = format!(
            "the pod of member {} doesn't use spec.backup.encryption yet: until that pod is replaced, the member \
             stores unencrypted snapshots, or none",
            owner.observed.name
        );
        Condition::new(BACKUP_READY, False, Reason::NotEncrypted, message)
    })
}

/// Adds a failed compaction to `BackupReady`. A compaction reads the backups as a restore does, so damage or a crash
/// makes the condition False. Other failures are only mentioned in its message.
fn with_compaction(mut backup: Condition, cluster: &ObservedCluster) -> Condition {
    let failed = cluster
        .etcd
        .condition(COMPACTION_SUCCEEDED)
        .filter(|last| last.is_false());
    let Some(failed) = failed.filter(|_| !backup.is_false()) else {
        return backup;
    };
    if Reason::is_among(&failed.reason, &[Reason::ChainDamaged, Reason::ProcessFailure]) {
        let message = format!(
            "the backups may not be restorable, because their compaction has failed: {}",
            failed.message
        );
        return Condition::new(backup.type_, False, Reason::CompactionFailed, message);
    }
    backup.message = format!(
        "{}; the backups aren't compacted: {}",
        backup.message, failed.reason
    );
    backup
}

/// Keeps the previous message and time for [`MIN_UPDATE_INTERVAL`] if only a newer delta is stored.
fn limit_updates(mut health: BackupHealth, previous: &EtcdStatus, now: Timestamp) -> BackupHealth {
    let next_update = previous
        .last_backup_time
        .as_ref()
        .filter(|time| is_possible(time.0, now))
        .map_or(now, |time| saturating_add(time.0, MIN_UPDATE_INTERVAL));
    let has_succeeded =
        |ready: &Condition| ready.type_ == BACKUP_READY && ready.reason == Reason::BackupSucceeded;
    if now < next_update
        && health.newest == previous.newest_backups
        && let Some(before) = previous.conditions.iter().find(|ready| has_succeeded(ready))
        && let Some(ready) = health.conditions.iter_mut().find(|ready| has_succeeded(ready))
    {
        if before.message != ready.message {
            health.valid_until = health.valid_until.into_iter().chain([next_update]).min();
        }
        ready.message.clone_from(&before.message);
        health.covered_until.clone_from(&previous.last_backup_time);
    }
    health
}

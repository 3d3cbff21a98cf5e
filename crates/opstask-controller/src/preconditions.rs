//! Preconditions that several types of tasks share. Pure.
//!
//! The driver rejects a task whose preconditions aren't met when it is its turn, with all errors at once. The one
//! exception is a task that was created together with its Etcd: see [`awaits_new_cluster`].

use std::{sync::Arc, time::Duration};

use api::{
    conditions::READY,
    quorum::spare_voters,
    v1alpha1::{Etcd, EtcdMember, MembershipChange, StoreSpec},
};
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt as _;
use reason_codes::Reason;

use crate::task::{TaskContext, TaskError};

/// Runs `checks` on the task's Etcd, and returns their errors. If the Etcd doesn't exist, that is the only error.
pub(crate) fn of_etcd<const N: usize>(
    context: &TaskContext,
    checks: impl FnOnce(&Etcd) -> [Result<(), TaskError>; N],
) -> Vec<TaskError> {
    match etcd_exists(context) {
        Ok(etcd) => checks(etcd).into_iter().filter_map(Result::err).collect(),
        Err(error) => vec![error],
    }
}

/// The Etcd of a task, or an error if it doesn't exist.
pub(crate) fn etcd_exists(context: &TaskContext) -> Result<&Etcd, TaskError> {
    context.etcd.as_deref().ok_or_else(|| {
        let name = context.task.spec.etcd_name.as_deref().unwrap_or_default();
        let message = format!("there is no Etcd {name} in this namespace, or it was created after the task");
        TaskError::permanent("ERR_GET_ETCD", Reason::EtcdNotFound, message)
    })
}

pub(crate) fn backups_enabled(etcd: &Etcd) -> Result<(), TaskError> {
    backup_store(etcd).map(drop)
}

/// The backup store of the Etcd, or an error if it has none.
pub(crate) fn backup_store(etcd: &Etcd) -> Result<&StoreSpec, TaskError> {
    let message = match etcd.spec.backup_store() {
        Ok(Some((_, store))) => return Ok(store),
        Ok(None) => format!(
            "backups of Etcd {} are off: set spec.backup.store",
            etcd.name_any()
        ),
        Err(error) => format!("the backup store of Etcd {} is invalid: {error}", etcd.name_any()),
    };
    Err(TaskError::permanent(
        "ERR_BACKUP_NOT_ENABLED",
        Reason::BackupNotEnabled,
        message,
    ))
}

/// Fails if the cluster may have voters that aren't members of this Etcd.
///
/// A recovery or a rewind can't stop such voters. They could go on serving beside the new cluster: a split brain.
pub(crate) fn has_only_own_members(context: &TaskContext, etcd: &Etcd) -> Result<(), TaskError> {
    let statuses = context.members.iter().filter_map(|member| member.status.as_ref());
    match api::voters::reason_to_refuse_new_cluster(etcd, statuses) {
        Some(message) => Err(TaskError::permanent(
            NOT_READY_CODE,
            Reason::InExistingCluster,
            message,
        )),
        None => Ok(()),
    }
}

/// Names the change for which members are joining or leaving, for messages. `None` if there is none.
pub(crate) fn membership_change(etcd: &Etcd) -> Option<&'static str> {
    Some(match etcd.membership_change()? {
        MembershipChange::Volumes => "a change of volumes",
        MembershipChange::Scaling => "scaling",
    })
}

/// Whether the quorum needs every member, as with one or two of them.
pub(crate) fn needs_every_member(etcd: &Etcd) -> bool {
    spare_voters(etcd.intended_members().len()) == 0
}

/// Fails unless the Etcd is awake, and a quorum of its members is ready.
pub(crate) fn etcd_ready(etcd: &Etcd) -> Result<(), TaskError> {
    // Conditions aren't updated while an Etcd is scaled to zero.
    awake(etcd)?;
    condition_true(etcd, READY, Reason::EtcdNotReady)
}

const NOT_READY_CODE: &str = "ERR_ETCD_NOT_READY";

/// Fails if the Etcd hibernates, and its pods are gone.
pub(crate) fn awake(etcd: &Etcd) -> Result<(), TaskError> {
    if etcd.spec.replicas == 0
        && etcd
            .status
            .as_ref()
            .is_some_and(|status| status.replicas == Some(0))
    {
        let message = format!(
            "Etcd {} is scaled to zero, but this task needs running members",
            etcd.name_any()
        );
        return Err(TaskError::permanent(
            NOT_READY_CODE,
            Reason::EtcdNotReady,
            message,
        ));
    }
    Ok(())
}

/// Fails with `reason` unless the Etcd's condition of this type is True.
pub(crate) fn condition_true(etcd: &Etcd, type_: &str, reason: Reason) -> Result<(), TaskError> {
    let name = etcd.name_any();
    let message = match etcd.condition(type_) {
        Some(found) if found.is_true() => return Ok(()),
        Some(found) => format!(
            "condition {type_} of Etcd {name} is {}, but it must be True ({}: {})",
            found.status, found.reason, found.message
        ),
        None => format!("Etcd {name} has no condition {type_} yet, but it must be True"),
    };
    Err(TaskError::permanent(NOT_READY_CODE, reason, message))
}

/// How often a task checks whether its new Etcd is ready.
pub(crate) const FORMATION_INTERVAL: Duration = Duration::from_secs(3);

/// Whether a task should wait for its cluster to form, instead of being rejected.
///
/// A YAML manifest may contain an Etcd and a task for it, and the Etcd can't be ready when the task is first seen.
/// Such a task waits if the Etcd's readiness is all that it lacks, for at most `FORMATION_TIMEOUT`.
pub(crate) fn awaits_new_cluster(context: &TaskContext, unmet: &[TaskError], now: Timestamp) -> bool {
    const MAX_CREATION_GAP: SignedDuration = SignedDuration::from_secs(10);
    const FORMATION_TIMEOUT: SignedDuration = SignedDuration::from_mins(10);
    let etcd = context.etcd.as_deref().filter(|etcd| etcd.spec.replicas > 0);
    let created = etcd
        .and_then(Etcd::creation_timestamp)
        .zip(context.task.creation_timestamp());
    created.is_some_and(|(etcd, task)| {
        task.0.duration_since(etcd.0) <= MAX_CREATION_GAP && now.duration_since(etcd.0) < FORMATION_TIMEOUT
    }) && !unmet.is_empty()
        && unmet.iter().all(|error| error.code == NOT_READY_CODE)
}

/// Fails unless the members have stewards that can do the work of a task. There are no stewards while
/// etcd-druid runs the cluster.
pub(crate) fn has_supported_stewards(etcd: &Etcd) -> Result<(), TaskError> {
    if etcd.is_of_etcd_druid() {
        let message = format!(
            "Etcd {} can't run tasks until Druid has taken it over from etcd-druid: see its condition TakenOver",
            etcd.name_any()
        );
        return Err(TaskError::permanent(
            NOT_READY_CODE,
            Reason::NotTakenOver,
            message,
        ));
    }
    match etcd.outdated_steward() {
        Some(error) => Err(TaskError::permanent(
            NOT_READY_CODE,
            Reason::StewardOutdated,
            error.description.clone(),
        )),
        None => Ok(()),
    }
}

/// Fails if a steward lacks a capability. `lack` completes the message "the steward can't ...".
pub(crate) fn stewards_have(
    members: &[Arc<EtcdMember>],
    capability: &str,
    lack: &str,
) -> Result<(), TaskError> {
    let lacks_it = |member: &&Arc<EtcdMember>| {
        let status = member.status.as_ref();
        status.is_some_and(|status| !status.capabilities.iter().any(|name| name == capability))
    };
    let Some(member) = members.iter().find(lacks_it) else {
        return Ok(());
    };
    let message = format!("the steward of member {} can't {lack}", member.name_any());
    Err(TaskError::permanent(
        NOT_READY_CODE,
        Reason::StewardOutdated,
        message,
    ))
}

/// Fails if a recovery or a rewind has locked the Etcd.
pub(crate) fn unlocked(etcd: &Etcd) -> Result<(), TaskError> {
    let Some(recovery) = etcd.recovery() else {
        return Ok(());
    };
    let message = format!(
        "task {} is recovering or rewinding the cluster: create this task again afterwards",
        recovery.task
    );
    Err(TaskError::permanent(
        "ERR_OPERATION_CANCELLED",
        Reason::Preempted,
        message,
    ))
}

//! Task type `quorumLossRecovery`: one member makes a new cluster of the backups or of its own data, and the others join it.
//!
//! The task changes nothing but the status of the Etcd. The etcd-controller passes `status.recovery` on to the members, and their
//! stewards do the work. See docs/design/0031-quorum-loss-recovery.md.

pub(super) mod offer;
pub(super) mod outage;
pub(super) mod plan;
pub(super) mod survey;

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use api::{
    capability::Capability,
    conditions::task::SUCCEEDED,
    conditions::{member as member_condition, ready},
    v1alpha1::{
        Condition, Etcd, EtcdMemberStatus, EtcdOpsTask, QuorumLossRecoveryConfig, Recovery, RecoveryOption,
        RecoveryPhase, RecoverySource, find_condition,
    },
};
use async_trait::async_trait;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::{Client, ResourceExt as _};
use service::clock;
use steward_client::{TaskCalls, locator};
use steward_proto::v1::{Availability, CreateSnapshotRequest, SnapshotType};

use self::{
    plan::{QUORUM_NOT_LOST, Remains},
    survey::{ERROR_CODE, Member, describe},
};
use super::snapshot;
use crate::{
    preconditions,
    status::{
        etcd::{known_revisions, set_known_revisions, set_recovery},
        lifecycle,
    },
    task::{Execution, Handler, TaskContext, TaskError, TaskProgress, own_config},
    work,
};

const INSPECT: &str = "Inspect";
pub(super) const STOP: &str = "Stop";
pub(super) const RESTORE: &str = "Restore";
pub(super) const JOIN: &str = "Join";
pub(super) const SNAPSHOT: &str = "Snapshot";

const TIMEOUT: Duration = Duration::from_hours(3);
/// How long a recovery waits for all members to answer. A pod that only restarts may have the newest data.
const AWAIT_ALL_MEMBERS: SignedDuration = SignedDuration::from_mins(1);
/// How long a member has to join. They do so one at a time, and each gets the whole database. A slower member may need what
/// the lock holds back: a new spec, or a new volume.
const JOIN_TIMEOUT: SignedDuration = SignedDuration::from_mins(30);
/// Polls for progress, and for members that report in Leases. Changes of EtcdMembers trigger a reconcile at
/// once.
pub(super) const WAIT_FOR_MEMBERS: Execution = Execution::Waiting(Duration::from_secs(5));

#[derive(Clone)]
pub(crate) struct QuorumLossRecovery {
    pub(crate) client: Client,
    pub(crate) stewards: Arc<dyn TaskCalls>,
}

#[async_trait]
impl Handler for QuorumLossRecovery {
    fn timeout(&self, _: &EtcdOpsTask) -> Duration {
        TIMEOUT
    }

    /// Checks only the Etcd object. The step `Inspect` asks the members themselves.
    fn unmet_preconditions(&self, context: &TaskContext) -> Vec<TaskError> {
        let needs_store =
            config(&context.task).is_ok_and(|config| config.source == Some(RecoverySource::Backup));
        preconditions::of_etcd(context, |etcd| {
            [
                preconditions::awake(etcd).and_then(|()| not_ready(etcd)),
                preconditions::some_steward_can(context, Capability::Recover, ERROR_CODE),
                preconditions::has_only_own_members(context, etcd),
                if needs_store {
                    preconditions::backups_enabled(etcd)
                } else {
                    Ok(())
                },
            ]
        })
    }

    async fn confirm_unmet(&self, context: &TaskContext, mut unmet: Vec<TaskError>) -> Vec<TaskError> {
        if let Some(etcd) = &context.etcd
            && let Some(index) = unmet.iter().position(|error| error.reason == QUORUM_NOT_LOST)
        {
            let members = survey::members(&*self.stewards, etcd, "").await;
            if !members.iter().any(|member| member.is(Availability::Serving)) {
                unmet.remove(index);
            }
        }
        unmet
    }

    async fn execute(
        &self,
        context: &TaskContext,
        progress: &mut TaskProgress,
    ) -> Result<Execution, TaskError> {
        let (task, etcd) = (&context.task, preconditions::etcd_exists(context)?);
        let has_ordered =
            own_recovery(task, etcd).is_some_and(|recovery| recovery.phase != RecoveryPhase::Stopping);
        if clock::now() >= deadline(task) && !has_ordered && !progress.has_completed(RESTORE) {
            // The consent has run out, maybe while no controller ran. The driver ends the task.
            return Ok(WAIT_FOR_MEMBERS);
        }
        if progress.enter(INSPECT) {
            return self.inspect(context, etcd, progress).await;
        }
        if config(task)?.source.is_none() {
            let advice =
                "nothing was changed. To recover, create a task with one of the sources in status.result";
            return Ok(Execution::Done(format!("{}: {advice}", progress.message)));
        }
        if progress.enter(STOP) {
            let execution = self.stop(context, etcd, progress).await;
            return outage::limit_recovery(execution, INSPECT, progress, clock::now());
        }
        if progress.enter(RESTORE) {
            let (recovery, members) = self.advance(task, etcd, RecoveryPhase::Restoring).await?;
            let execution = wait_for_restore(&recovery, remains(context, &members), progress);
            return outage::limit_recovery(execution, INSPECT, progress, clock::now());
        }
        if progress.enter(JOIN) {
            let (recovery, members) = self.advance(task, etcd, RecoveryPhase::Joining).await?;
            set_known_revisions(&self.client, etcd, &[]).await?;
            return wait_for_joins(&recovery, &members, progress);
        }
        self.unlock(task, etcd).await?;
        if preconditions::backups_enabled(etcd).is_ok() && progress.enter(SNAPSHOT) {
            return self.take_snapshot(context, etcd, progress).await;
        }
        "recovered".clone_into(&mut progress.message);
        let done = progress.steps.iter().skip_while(|step| step.name != RESTORE);
        Ok(Execution::Done(
            done.filter_map(|step| step.message.as_deref())
                .collect::<Vec<_>>()
                .join("; "),
        ))
    }

    async fn cancel(&self, context: &TaskContext, _: &TaskProgress) -> Result<(), TaskError> {
        let Some(etcd) = &context.etcd else {
            return Ok(());
        };
        self.unlock(&context.task, etcd).await?;
        let status = context.task.status.as_ref();
        let end = status.and_then(|status| find_condition(&status.conditions, SUCCEEDED));
        if end.is_some_and(|end| end.reason == plan::NEWER_DATA_FOUND) {
            // The failure has told the user of the newer data, so the next task is a new choice.
            set_known_revisions(&self.client, etcd, &[]).await?;
        }
        Ok(())
    }

    fn recovery_hint(&self, progress: &TaskProgress) -> Option<&'static str> {
        Some(if progress.has_completed(RESTORE) {
            "The recovered cluster serves: the other members join it, and its backups begin, by themselves"
        } else if progress.has_completed(STOP) {
            "No data was deleted. If the new cluster was complete, the members join it; otherwise they start on what they \
             had, and another task can try again"
        } else {
            "No data was changed: to try again, create another task"
        })
    }
}

impl QuorumLossRecovery {
    /// The step `Inspect`: lists the possible sources in the status and, once they are written there, locks the Etcd.
    async fn inspect(
        &self,
        context: &TaskContext,
        etcd: &Etcd,
        progress: &mut TaskProgress,
    ) -> Result<Execution, TaskError> {
        let (task, config) = (&context.task, config(&context.task)?);
        if own_recovery(task, etcd).is_some() {
            return Ok(progress.complete(progress.message.clone()));
        }
        if let Some(other) = etcd.recovery() {
            progress.message = format!("waits for the lock of task {} to be removed", other.task);
            return Ok(WAIT_FOR_MEMBERS);
        }
        let members = survey::sources(&*self.stewards, etcd, &task.uid().unwrap_or_default(), progress).await;
        // A member that lists the backups may still fail to download them. If all do, the options say why.
        if let Some(failure) = survey::failed_check_of_backups(&members)
            && let Ok(next) = progress.pass_on(survey::readers_of_backups(&members).len(), failure)
        {
            return Ok(next);
        }
        let remains = remains(context, &members);
        let result = progress.result.quorum_loss_recovery.get_or_insert_default();
        let known = match config.source {
            Some(_) => remains.known_at_choice(&result.known_revisions, known_revisions(etcd)),
            None => remains.known_revisions(),
        };
        result.known_revisions.clone_from(&known);
        let written = summarize(&result.options);
        result.options = remains.options();
        progress.message = summarize(&result.options);

        let now = clock::now();
        let is_early = now.duration_since(lifecycle::started_at(task, now)) < AWAIT_ALL_MEMBERS;
        // A pod that has just started may not be reachable by its name yet, and a look would offer nothing.
        let sees_nothing = config.source.is_none() && members.iter().all(|member| member.error.is_some());
        if remains.is_checking(config.source.as_ref())
            || (is_early && (sees_nothing || members.iter().any(Member::is_starting)))
        {
            "the members check what is left".clone_into(&mut progress.message);
            return Ok(WAIT_FOR_MEMBERS);
        }
        if config.source.is_some() {
            remains.check_loss(is_early)?;
            let recovery = Recovery {
                etcd_uid: etcd.uid(),
                deadline: Some(Time(deadline(task))),
                ..remains.plan(task, config)?
            };
            match remains.check_none_beyond(&known, recovery.min_revision) {
                // The names of unchecked backups may promise more than they restore.
                Err(_) if remains.is_checking(Some(&RecoverySource::Backup)) => return Ok(WAIT_FOR_MEMBERS),
                checked => checked?,
            }
            if written != progress.message {
                return Ok(Execution::Waiting(Duration::ZERO));
            }
            set_recovery(&self.client, etcd, Some(&recovery)).await?;
        } else {
            set_known_revisions(&self.client, etcd, &known).await?;
        }
        Ok(progress.complete(format!("{}; {}", describe(&members), progress.message)))
    }

    /// Waits until so many members have stopped that the old cluster can't have a quorum again.
    async fn stop(
        &self,
        context: &TaskContext,
        etcd: &Etcd,
        progress: &mut TaskProgress,
    ) -> Result<Execution, TaskError> {
        let recovery = held_lock(&context.task, etcd)?;
        let members = survey::members(&*self.stewards, etcd, &recovery.uid).await;
        let remains = remains(context, &members);
        remains.check_unchanged(recovery)?;
        let result = progress.result.quorum_loss_recovery.get_or_insert_default();
        remains.check_none_beyond(&result.known_revisions, recovery.min_revision)?;
        let stopping: Vec<_> = recovery.members.iter().map(|name| find(&members, name)).collect();
        Ok(wait_for(
            stopping.iter(),
            Availability::Stopped,
            "have stopped",
            progress,
        ))
    }

    /// Sets the phase of the recovery, and asks the members how far they are.
    pub(super) async fn advance(
        &self,
        task: &EtcdOpsTask,
        etcd: &Etcd,
        phase: RecoveryPhase,
    ) -> Result<(Recovery, Vec<Member>), TaskError> {
        let recovery = Recovery {
            phase,
            ..held_lock(task, etcd)?.clone()
        };
        set_recovery(&self.client, etcd, Some(&recovery)).await?;
        let members = survey::members(&*self.stewards, etcd, &recovery.uid).await;
        Ok((recovery, members))
    }

    pub(super) async fn unlock(&self, task: &EtcdOpsTask, etcd: &Etcd) -> Result<(), TaskError> {
        if own_recovery(task, etcd).is_some() {
            set_recovery(&self.client, etcd, None).await?;
        }
        Ok(())
    }

    async fn take_snapshot(
        &self,
        context: &TaskContext,
        etcd: &Etcd,
        progress: &mut TaskProgress,
    ) -> Result<Execution, TaskError> {
        let request = CreateSnapshotRequest {
            r#type: SnapshotType::Full.into(),
            request_id: context.task.uid().unwrap_or_default(),
            r#async: true,
            ..CreateSnapshotRequest::default()
        };
        let stewards = locator::by_rank(etcd, &context.members);
        Ok(
            match work::operation::take_snapshot(&*self.stewards, etcd, &stewards, &request, progress).await?
            {
                ControlFlow::Break(running) => running,
                ControlFlow::Continue(result) => progress.complete(snapshot::snapshot_result(result).message),
            },
        )
    }
}

fn config(task: &EtcdOpsTask) -> Result<&QuorumLossRecoveryConfig, TaskError> {
    own_config(task.spec.config.quorum_loss_recovery.as_ref())
}

/// Fails if the Etcd is ready.
fn not_ready(etcd: &Etcd) -> Result<(), TaskError> {
    if etcd.condition(ready::TYPE).is_some_and(Condition::is_true) {
        let message = format!(
            "Etcd {} has a quorum: members that are lost rejoin it by themselves",
            etcd.name_any()
        );
        return Err(TaskError::permanent(ERROR_CODE, QUORUM_NOT_LOST, message));
    }
    Ok(())
}

pub(super) fn own_recovery<'a>(task: &EtcdOpsTask, etcd: &'a Etcd) -> Option<&'a Recovery> {
    etcd.recovery()
        .filter(|recovery| Some(&recovery.uid) == task.metadata.uid.as_ref())
}

pub(super) fn remains<'a>(context: &'a TaskContext, members: &'a [Member]) -> Remains<'a> {
    let status = context.etcd.as_ref().and_then(|etcd| etcd.status.as_ref());
    let records = context.members.iter().filter_map(|member| member.status.as_ref());
    Remains {
        members,
        recorded_cluster: status.and_then(|status| status.cluster_id.as_deref()),
        restored_cluster: EtcdMemberStatus::restored_cluster(records),
    }
    .by_stewards()
}

/// The task's lock. Whoever removes it aborts the recovery.
pub(super) fn held_lock<'a>(task: &EtcdOpsTask, etcd: &'a Etcd) -> Result<&'a Recovery, TaskError> {
    own_recovery(task, etcd).ok_or_else(|| {
        let message = "status.recovery of the Etcd was removed, so the members may have started again";
        TaskError::permanent(ERROR_CODE, "LockLost", message.to_owned())
    })
}

fn deadline(task: &EtcdOpsTask) -> Timestamp {
    lifecycle::deadline(task, TIMEOUT, clock::now())
}

fn summarize(options: &[RecoveryOption]) -> String {
    let sources = options
        .iter()
        .map(|option| match (option.member.as_deref(), option.revision) {
            (name, Some(revision)) => format!("{} at revision {revision}", name.unwrap_or("backup")),
            (Some(name), None) => format!("{name} not on offer"),
            (None, None) => "no backup".to_owned(),
        });
    sources.collect::<Vec<_>>().join(", ")
}

/// The member with this name. Its state is unknown if the Etcd doesn't list it any more.
fn find(members: &[Member], name: &str) -> Member {
    let found = members.iter().find(|member| member.name == name).cloned();
    found.unwrap_or_else(|| Member {
        name: name.to_owned(),
        ..Member::default()
    })
}

/// Completes the step when all `members` are as `wanted`, which `verb` describes.
fn wait_for<'a>(
    members: impl Iterator<Item = &'a Member>,
    wanted: Availability,
    verb: &str,
    progress: &mut TaskProgress,
) -> Execution {
    let (done, others): (Vec<_>, Vec<_>) = members.partition(|member| member.is(wanted));
    progress.message = format!("{}/{} members {verb}", done.len(), done.len() + others.len());
    progress.percent = (100 * done.len())
        .checked_div(done.len() + others.len())
        .and_then(|percent| percent.try_into().ok());
    if others.is_empty() {
        return progress.complete(progress.message.clone());
    }
    if let Some(step) = progress.steps.last_mut() {
        step.message = Some(describe(others));
    }
    WAIT_FOR_MEMBERS
}

pub(super) fn wait_for_joins(
    recovery: &Recovery,
    members: &[Member],
    progress: &mut TaskProgress,
) -> Result<Execution, TaskError> {
    let result = progress.result.quorum_loss_recovery.as_ref();
    if let Some(recovered) = result.and_then(|result| result.cluster_id.as_deref()) {
        plan::check_one_cluster(members, recovered)?;
    }
    let joining = members
        .iter()
        .filter(|member| member.is_wanted && recovery.members.contains(&member.name));
    // Each member that serves adds the time for the next one.
    let serving = joining
        .clone()
        .filter(|member| member.is(Availability::Serving))
        .count();
    let limit = JOIN_TIMEOUT * i32::try_from(serving).unwrap_or(1).max(1);
    let execution = wait_for(joining, Availability::Serving, "vote", progress);
    let step = progress.steps.last().filter(|step| step.completed_at.is_none());
    let started = step.and_then(|step| step.started_at.as_ref());
    if started.is_some_and(|started| clock::now().duration_since(started.0) > limit) {
        let message = format!(
            "not all members have joined within {limit:#}: {}",
            describe(members)
        );
        return Err(TaskError::permanent(ERROR_CODE, "MembersNotJoined", message));
    }
    Ok(execution)
}

/// Completes the step when keys were read from the new cluster.
pub(super) fn wait_for_restore(
    recovery: &Recovery,
    remains: Remains<'_>,
    progress: &mut TaskProgress,
) -> Result<Execution, TaskError> {
    let Member {
        name, state, error, ..
    } = find(remains.members, &recovery.restoring_member);
    if let Some(cluster) = state.recovered {
        let (id, revision, keys) = (cluster.cluster_id, cluster.data_revision, cluster.keys);
        let message =
            format!("{name} has made cluster {id} of the data up to revision {revision}, with {keys} keys");
        let result = progress.result.quorum_loss_recovery.get_or_insert_default();
        (result.cluster_id, result.revision, result.keys) = (Some(id), Some(revision), Some(keys));
        return Ok(progress.complete(message));
    }
    remains.check_none_overlooked(recovery)?;
    if let Some(error) = error {
        return Err(TaskError::transient(ERROR_CODE, "StewardUnreachable", error));
    }
    let waiting = state.waiting.unwrap_or_default();
    let message = format!("{name}: {}", waiting.message);
    match waiting.reason.as_str() {
        "" | member_condition::RECOVERING | member_condition::VALIDATING => {
            progress.message = format!("{name} restores");
            if let Some(step) = progress.steps.last_mut() {
                step.message = Some(state.progress);
            }
            Ok(WAIT_FOR_MEMBERS)
        }
        reason @ (member_condition::RECOVERY_SOURCE_UNUSABLE
        | member_condition::CHAIN_DAMAGED
        | member_condition::AUTHENTICATION_LOST) => Err(TaskError::permanent(ERROR_CODE, reason, message)),
        reason => Err(TaskError::transient(ERROR_CODE, reason, message)),
    }
}

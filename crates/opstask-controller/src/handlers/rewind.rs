//! Task type `rewind`: a point-in-time recovery, which takes a running cluster back to a state in its backups.
//!
//! A rewind uses the lock and the phases of a [`recovery`] from the backups. But its cluster serves, so it first has
//! the restore rehearsed, and saves the present state. See docs/design/0032-rewind.md.
//!
//! # Invariants
//!
//! - No member stops before one of them has completed a test restore, and has shown that it can write to the store.
//!   Only members that have shown this save or restore. Otherwise clients would wait for work that can't succeed.
//! - The consent is checked before the members are ordered to stop, and again when they have stopped, because clients
//!   can write until then.
//! - Nothing is restored before a stored snapshot has every acknowledged write, so that the rewind can be undone.
//! - The restoring member never changes while the Etcd is locked. Two members could otherwise each make a cluster.
//! - Until the new cluster serves, a step that keeps failing ends the task within minutes, unless it waits for a person
//!   to put a password back. A stop that outlasts its limit ends the task too ([`limits`]).
//!
//! # Example
//!
//! A cluster is at revision 900, and a task asks for revision 500. Without a consent, the task ends after `Flush` and
//! `Rehearse`, and reports that the revisions after 500, up to 900, would be lost. A second task has that report as its
//! consent. It repeats both steps, locks the Etcd, stops all members, and stores a full snapshot at revision 900. One
//! member then restores revision 500 as a new cluster, and the others join it. Had a client written revision 901
//! meanwhile, the task would have failed with `NewerDataFound`, unless it had `discardLaterWrites`.

mod limits;
mod plan;
mod prepare;

use std::{
    ops::ControlFlow::{Break, Continue},
    time::Duration,
};

use api::{
    conditions::ALL_MEMBERS_READY,
    v1alpha1::{Etcd, EtcdOpsTask, RecoveryPhase, RewindConfig, RewindResult},
};
use async_trait::async_trait;
use jiff::Timestamp;
use kube::ResourceExt as _;
use process_basics::clock;
use reason_codes::Reason;
use steward_client::locator;
use steward_proto::v1::{Availability, CreateSnapshotRequest, SnapshotType};

use self::plan::ERROR_CODE;
pub(super) use self::plan::point_request;
use super::{
    recovery::{
        self, JOIN, QuorumLossRecovery, RESTORE, SNAPSHOT, STOP, WAIT_FOR_MEMBERS, own_recovery, phases,
        require_own_lock,
        survey::{self, Member, describe},
    },
    snapshot::snapshot_result,
};
use crate::{
    preconditions,
    status::{etcd::set_recovery, lifecycle},
    task::{Execution, Handler, TaskContext, TaskError, TaskProgress, own_config},
    work::{
        backup_access::{await_secrets, step_snapshot_request},
        operation::{locate, take_snapshot},
    },
};

const FLUSH: &str = "Flush";
const REHEARSE: &str = "Rehearse";
const LOCK: &str = "Lock";
const SAVE: &str = "Save";

pub(crate) struct Rewind(pub(crate) QuorumLossRecovery);

#[async_trait]
impl Handler for Rewind {
    fn timeout(&self, task: &EtcdOpsTask) -> Duration {
        self.0.timeout(task)
    }

    fn unmet_preconditions(&self, context: &TaskContext) -> Vec<TaskError> {
        preconditions::of_etcd(context, |etcd| {
            [
                preconditions::backups_enabled(etcd),
                preconditions::awake(etcd)
                    .and_then(|()| plan::check_settled(etcd))
                    .and_then(|()| {
                        preconditions::condition_true(etcd, ALL_MEMBERS_READY, Reason::NotAllMembersReady)
                    }),
                config(&context.task).and_then(|config| plan::check_past(&config.to, clock::now())),
                preconditions::has_only_own_members(context, etcd),
            ]
        })
    }

    /// The condition `AllMembersReady` may be stale, so it is overruled if each steward says that its member serves.
    async fn confirm_unmet(&self, context: &TaskContext, mut unmet: Vec<TaskError>) -> Vec<TaskError> {
        if let Some(etcd) = &context.etcd
            && plan::check_settled(etcd).is_ok()
            && let Some(index) = unmet
                .iter()
                .position(|error| error.reason == Reason::NotAllMembersReady)
            && plan::all_are(
                &survey::members(&*self.0.stewards, etcd, "").await,
                Availability::Serving,
            )
        {
            unmet.remove(index);
        }
        unmet
    }

    async fn execute(
        &self,
        context: &TaskContext,
        progress: &mut TaskProgress,
    ) -> Result<Execution, TaskError> {
        let run = Run {
            recovery: &self.0,
            context,
            task: &context.task,
            etcd: preconditions::etcd_exists(context)?,
            config: config(&context.task)?,
        };
        let execution = Box::pin(run.next_step(progress)).await;
        limits::apply(execution, progress, clock::now())
    }

    async fn cancel(&self, context: &TaskContext, _: &TaskProgress) -> Result<(), TaskError> {
        match &context.etcd {
            Some(etcd) => self.0.unlock(&context.task, etcd).await,
            None => Ok(()),
        }
    }

    fn was_refused(&self, task: &EtcdOpsTask) -> bool {
        !TaskProgress::of(task).has_completed(LOCK)
    }

    fn recovery_hint(&self, progress: &TaskProgress) -> Option<&'static str> {
        Some(if progress.has_completed(RESTORE) {
            "The earlier state was restored. Unless the volume with the restored data is lost, the other \
             members join the rewound cluster, and backups resume, without further action"
        } else if progress.has_completed(SAVE) {
            "The members restart with their previous data. But if the restore of the earlier state had \
             already finished, the rewind takes effect, and status.clusterID of the Etcd changes. In both \
             cases, the snapshot in status.result.rewind.undoSnapshot contains every write from before the \
             rewind"
        } else {
            "No data was changed"
        })
    }
}

/// One call of the handler.
struct Run<'a> {
    recovery: &'a QuorumLossRecovery,
    context: &'a TaskContext,
    task: &'a EtcdOpsTask,
    etcd: &'a Etcd,
    config: &'a RewindConfig,
}

impl Run<'_> {
    /// Works on the first step that isn't complete.
    async fn next_step(&self, progress: &mut TaskProgress) -> Result<Execution, TaskError> {
        let (task, etcd) = (self.task, self.etcd);
        let has_ordered_restore =
            own_recovery(task, etcd).is_some_and(|lock| lock.phase == RecoveryPhase::Restoring);
        if clock::now() >= self.deadline() && !has_ordered_restore && !progress.has_completed(RESTORE) {
            // The consent has expired, maybe while no controller ran, so no restore may be ordered. The driver turns
            // this result into a timeout.
            return Ok(WAIT_FOR_MEMBERS);
        }
        if !has_ordered_restore {
            // No restore may be ordered after the limit of the outage. One that was ordered in time may be complete by
            // now, so its limit is applied only after the step has looked.
            limits::check_outage(progress, None, clock::now())?;
        }
        if progress.enter(FLUSH) {
            if let Some(waiting) = await_secrets(self.context, etcd, self.config.consent.is_some(), progress)
            {
                return Ok(waiting);
            }
            // The requested point may be later than the last stored delta, so the backups are brought up to date.
            return self
                .snapshot(self.request(FLUSH, SnapshotType::Delta), progress)
                .await;
        }
        if progress.enter(REHEARSE) {
            return self.rehearse(progress).await;
        }
        if self.config.consent.is_none() {
            return Ok(Execution::Done(format!(
                "{}. Nothing was changed: to rewind, create another task with the same settings, and accept the \
                 data loss by copying this task's status.result.rewind.loss to \
                 spec.config.rewind.consent of the new task",
                progress
                    .steps
                    .last()
                    .and_then(|step| step.message.as_deref())
                    .unwrap_or_default()
            )));
        }
        if progress.enter(LOCK) {
            return self.lock(progress).await;
        }
        if progress.enter(STOP) {
            return self.stop(progress).await;
        }
        if progress.enter(SAVE) {
            return self.save(progress).await;
        }
        if progress.enter(RESTORE) {
            return self.restore(progress).await;
        }
        if progress.enter(JOIN) {
            let (lock, members) = self.recovery.advance(task, etcd, RecoveryPhase::Joining).await?;
            recovery::plan::check_one_cluster(
                &members,
                result(progress).cluster_id.as_deref().unwrap_or_default(),
            )?;
            return phases::wait_for_joins(&lock, &members, progress);
        }
        self.recovery.unlock(task, etcd).await?;
        if progress.enter(SNAPSHOT) {
            // The earlier state may have far fewer keys, which would otherwise be reported as `KeysCollapsed`.
            let request = CreateSnapshotRequest {
                accept_fewer_keys: true,
                ..self.request(SNAPSHOT, SnapshotType::Full)
            };
            return self.snapshot(request, progress).await;
        }
        Ok(Self::conclude(progress))
    }

    /// Ends a rewind whose steps are complete.
    fn conclude(progress: &mut TaskProgress) -> Execution {
        let revision = result(progress)
            .loss
            .as_ref()
            .map_or(0, |loss| loss.after_revision);
        progress.message = format!("rewound to revision {revision}");
        let undo = result(progress).undo_snapshot.clone().unwrap_or_default();
        Execution::Done(format!(
            "{}. To undo that, rewind to snapshot {undo}",
            progress.message
        ))
    }

    /// The step `Stop`: waits until every etcd has closed its database cleanly, and checks the consent against the
    /// final revision.
    ///
    /// In two cases all members are started (phase `Resuming`) and stopped once more. An etcd that was killed may have
    /// acknowledged writes that are only in its WAL. And if only members that can't write to the store have the last
    /// writes, the others have to catch up.
    async fn stop(&self, progress: &mut TaskProgress) -> Result<Execution, TaskError> {
        let mut lock = require_own_lock(self.task, self.etcd)?.clone();
        let members = self.members().await;
        if let Some(phase) = plan::next_phase(&lock.phase, &members) {
            lock.phase = phase;
            set_recovery(&self.recovery.client, self.etcd, Some(&lock)).await?;
        } else if lock.phase == RecoveryPhase::Stopping && plan::all_are(&members, Availability::Stopped) {
            let loss = result(progress).loss.get_or_insert_default();
            let (_, newest) = plan::newest(&members)?;
            (loss.cluster_id, loss.last_revision) = (newest.cluster_id.clone(), newest.revision);
            loss.auth_revision = plan::auth_revision(&members);
            plan::check_consent(self.config, loss)?;
            lock.highest_revision = newest.revision;
            if plan::savers(&members, &result(progress).saving_members)?.is_empty() {
                lock.phase = RecoveryPhase::Resuming;
            }
            set_recovery(&self.recovery.client, self.etcd, Some(&lock)).await?;
            if lock.phase == RecoveryPhase::Stopping {
                let message = format!("all members have stopped, at revision {}", newest.revision);
                return Ok(progress.complete(message));
            }
        }
        progress.message = match lock.phase {
            RecoveryPhase::Resuming => {
                "starting and stopping all members once more, because no member is ready yet to store the latest \
                 writes in a snapshot"
                    .to_owned()
            }
            _ => "waiting for the members to stop".to_owned(),
        };
        if let Some(step) = progress.steps.last_mut() {
            step.message = Some(describe(&members));
        }
        Ok(WAIT_FOR_MEMBERS)
    }

    /// The step `Save`: has a stopped member whose database has every acknowledged write store it as a full snapshot.
    /// Rewinding to that snapshot undoes this rewind.
    async fn save(&self, progress: &mut TaskProgress) -> Result<Execution, TaskError> {
        let last = require_own_lock(self.task, self.etcd)?.highest_revision;
        let steward = if let Some((steward, _)) = locate(self.etcd, progress) {
            [steward]
        } else {
            let members = self.members().await;
            let savers = plan::savers(&members, &result(progress).saving_members)?;
            let ordinal = progress
                .current_candidate(&savers)
                .ok_or_else(|| plan::not_stopped(&members))?;
            [locator::location(self.etcd, *ordinal)]
        };
        let request = self.request(SAVE, SnapshotType::Full);
        let stored =
            match take_snapshot(&*self.recovery.stewards, self.etcd, &steward, &request, progress).await {
                Ok(Break(running)) => return Ok(running),
                Ok(Continue(stored)) => snapshot_result(stored),
                Err(error) => {
                    let savers = plan::savers(&self.members().await, &result(progress).saving_members);
                    return progress.try_next_candidate(savers.map_or(1, |savers| savers.len()), error);
                }
            };
        let Some(snapshot) = stored.snapshot.filter(|snapshot| snapshot.end_revision == last) else {
            let message = format!(
                "{}, but the members had stopped at revision {last}",
                stored.message
            );
            return Err(TaskError::permanent(
                ERROR_CODE,
                Reason::MembersNotStopped,
                message,
            ));
        };
        result(progress).undo_snapshot = Some(snapshot.name);
        Ok(progress.complete(stored.message))
    }

    /// The step `Restore`: orders the member that has rehearsed to make the new cluster, and waits until it serves.
    async fn restore(&self, progress: &mut TaskProgress) -> Result<Execution, TaskError> {
        let lock = require_own_lock(self.task, self.etcd)?;
        if lock.phase == RecoveryPhase::Stopping {
            // The restore isn't ordered yet, so the task can still fail without having changed any data.
            self.confirm_store(&lock.restoring_member).await?;
        }
        let (lock, members) = self
            .recovery
            .advance(self.task, self.etcd, RecoveryPhase::Restoring)
            .await?;
        let Some(cluster) = members.iter().find_map(|member| member.state.recovered.as_ref()) else {
            return phases::wait_for_restore(
                &lock,
                recovery::surviving_data(self.context, &members),
                progress,
            );
        };
        let (id, revision) = (&cluster.cluster_id, cluster.data_revision);
        result(progress).cluster_id = Some(id.clone());
        let message = format!("the new cluster {id} contains the data up to revision {revision}");
        Ok(progress.complete(message))
    }

    /// Completes the step when the backup owner has stored a snapshot.
    async fn snapshot(
        &self,
        request: CreateSnapshotRequest,
        progress: &mut TaskProgress,
    ) -> Result<Execution, TaskError> {
        let stewards = locator::by_rank(self.etcd, &self.context.members);
        Ok(
            match take_snapshot(&*self.recovery.stewards, self.etcd, &stewards, &request, progress).await? {
                Break(running) => running,
                Continue(stored) => progress.complete(snapshot_result(stored).message),
            },
        )
    }

    fn request(&self, step: &str, type_: SnapshotType) -> CreateSnapshotRequest {
        step_snapshot_request(self.task, self.etcd, step, type_)
    }

    async fn members(&self) -> Vec<Member> {
        survey::members(&*self.recovery.stewards, self.etcd, &self.uid()).await
    }

    fn uid(&self) -> String {
        self.task.uid().unwrap_or_default()
    }

    fn deadline(&self) -> Timestamp {
        lifecycle::deadline(self.task, self.recovery.timeout(self.task), clock::now())
    }
}

fn config(task: &EtcdOpsTask) -> Result<&RewindConfig, TaskError> {
    own_config(task.spec.config.rewind.as_ref())
}

fn result(progress: &mut TaskProgress) -> &mut RewindResult {
    progress.result.rewind.get_or_insert_default()
}

#[cfg(test)]
mod tests;

//! Task type `onDemandMaintenance`: a steward compacts etcd's history, and defragments one member after the other.
//!
//! # Invariants
//!
//! - One steward runs a step, and is recorded in the task's status before it is asked. A defragmentation transfers the
//!   leadership. If the new leader's steward were asked after a lost answer, two members could be defragmented at once,
//!   which would cost a cluster of three its quorum.
//! - A retry leaves out the members that an earlier attempt has finished.
//! - A step ends after [`MAX_FAILURES`] operations that have failed after they began their work.
//!
//! # Example
//!
//! The steward of the leader `main-0` has defragmented `main-1` when it restarts, and forgets the operation. That
//! counts as one failure. The task asks the same steward again, and excludes `main-1`, which is in its result already.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use api::{
    conditions::{ALL_MEMBERS_READY, NO_ALARMS},
    labels::annotation::DEFRAGMENTATION_REASON,
    quantity,
    v1alpha1::{Etcd, EtcdOpsTask, MaintenanceResult, MemberMaintenanceResult, OnDemandMaintenanceConfig},
};
use async_trait::async_trait;
use kube::ResourceExt as _;
use process_basics::clock;
use reason_codes::Reason;
use steward_client::{Location, StewardError, TaskCalls, locator};
use steward_proto::v1::{
    CompactRequest, DefragmentRequest, DefragmentResult, MemberDefragmentation, Operation, operation,
};

use crate::{
    defragmentation::is_outdated,
    preconditions,
    task::{Execution, Handler, TaskContext, TaskError, TaskProgress, own_config},
    work::{self, operation::steward_error},
};

const MAX_FAILURES: usize = 3;
const ERROR_CODE: &str = "ERR_MAINTENANCE";

#[derive(Debug)]
pub(crate) struct OnDemandMaintenance(pub(crate) Arc<dyn TaskCalls>);

enum Request {
    Compact(CompactRequest),
    Defragment(DefragmentRequest),
}

#[async_trait]
impl Handler for OnDemandMaintenance {
    fn timeout(&self, _: &EtcdOpsTask) -> Duration {
        Duration::from_hours(3)
    }

    /// Requires healthy members. The steward checks them again before it defragments each member.
    fn unmet_preconditions(&self, context: &TaskContext) -> Vec<TaskError> {
        preconditions::of_etcd(context, |etcd| {
            [
                preconditions::etcd_ready(etcd),
                // Learners aren't ready either.
                preconditions::condition_true(etcd, ALL_MEMBERS_READY, Reason::NotAllMembersReady),
                not_corrupt(etcd),
                still_due(&context.task, etcd),
                config(context).and_then(|config| no_outage(etcd, config)),
            ]
        })
    }

    async fn execute(
        &self,
        context: &TaskContext,
        progress: &mut TaskProgress,
    ) -> Result<Execution, TaskError> {
        let config = config(context)?;
        let request_id = context.task.uid().unwrap_or_default();
        if config.compacts() && progress.enter("Compact") {
            let request = CompactRequest {
                revision: 0,
                request_id,
                r#async: true,
            };
            return self.run(context, Request::Compact(request), progress).await;
        }
        if config.defragments() && progress.enter("Defragment") {
            let finished = progress
                .result
                .on_demand_maintenance
                .iter()
                .flat_map(|result| &result.members);
            let request = DefragmentRequest {
                exclude_members: finished.map(|member| member.name.clone()).collect(),
                reason: automatic_reason(context).cloned().unwrap_or_default(),
                ..defragment_request(config, request_id)?
            };
            return self.run(context, Request::Defragment(request), progress).await;
        }
        let messages: Vec<_> = progress
            .steps
            .iter()
            .filter_map(|step| step.message.as_deref())
            .collect();
        Ok(Execution::Done(messages.join("; ")))
    }

    async fn cancel(&self, context: &TaskContext, progress: &TaskProgress) -> Result<(), TaskError> {
        work::operation::cancel(&*self.0, context, progress).await
    }
}

impl OnDemandMaintenance {
    /// Starts or follows the operation of one step. The first call only records which steward will run it.
    async fn run(
        &self,
        context: &TaskContext,
        request: Request,
        progress: &mut TaskProgress,
    ) -> Result<Execution, TaskError> {
        let etcd = preconditions::etcd_exists(context)?;
        preconditions::awake(etcd)?;
        let failed = |error| steward_error(ERROR_CODE, &error);
        let Some((steward, _)) = work::operation::locate(etcd, progress) else {
            let stewards = locator::by_rank(etcd, &context.members);
            let leader = stewards.first().ok_or(StewardError::NoMembers).map_err(failed)?;
            progress.operation_id = Some(work::operation::id(leader, ""));
            return Ok(Execution::Waiting(Duration::ZERO));
        };
        // For a task that Druid has created, every failure counts, even one before the work has begun. Druid creates
        // the task again later, and meanwhile it shouldn't block the tasks of users.
        let is_automatic = automatic_reason(context).is_some();
        let operation = match self.find_or_start(etcd, &steward, request, progress).await {
            Ok(Some(operation)) => operation,
            Ok(None) => {
                progress.operation_id = Some(work::operation::id(&steward, ""));
                let message = format!(
                    "the steward in pod {} has restarted during the operation",
                    steward.pod
                );
                return Err(count_failure(
                    TaskError::transient(ERROR_CODE, Reason::Cancelled, message),
                    progress,
                ));
            }
            Err(error) if is_automatic => return Err(count_failure(failed(error), progress)),
            Err(error) => return Err(failed(error)),
        };
        let counts = is_automatic || has_begun(&operation);
        for member in &operation.finished_members {
            add_member(
                progress.result.on_demand_maintenance.get_or_insert_default(),
                member.clone(),
            );
        }
        let flow = work::operation::check(ERROR_CODE, &steward, operation, progress);
        match flow.map_err(|error| {
            if counts {
                count_failure(error, progress)
            } else {
                error
            }
        })? {
            ControlFlow::Break(running) => Ok(running),
            ControlFlow::Continue(done) => {
                let writable = accepts_writes(done.as_ref());
                progress.message = add_result(
                    progress.result.on_demand_maintenance.get_or_insert_default(),
                    done,
                );
                writable?;
                Ok(progress.complete(progress.message.clone()))
            }
        }
    }

    /// Looks up the operation whose ID is recorded, or starts one. Returns `None` if the steward has forgotten the
    /// recorded operation.
    async fn find_or_start(
        &self,
        etcd: &Etcd,
        steward: &Location,
        request: Request,
        progress: &TaskProgress,
    ) -> Result<Option<Operation>, StewardError> {
        if work::operation::locate(etcd, progress).is_some_and(|(_, id)| !id.is_empty()) {
            let found = work::operation::find(&*self.0, etcd, progress).await?;
            return Ok(found.map(|(_, operation)| operation));
        }
        Ok(Some(match request {
            Request::Compact(request) => self.0.compact(&steward.target, request).await?,
            Request::Defragment(request) => self.0.defragment(&steward.target, request).await?,
        }))
    }
}

/// Fails for good if the database is still full after the defragmentation. Repeating it wouldn't free more space.
fn accepts_writes(done: Option<&operation::Result>) -> Result<(), TaskError> {
    match done {
        Some(operation::Result::Defragment(DefragmentResult {
            still_full: Some(why),
            ..
        })) => Err(TaskError::permanent(ERROR_CODE, Reason::NoSpace, why.clone())),
        _ => Ok(()),
    }
}

/// Why Druid has created the task. `None` for the task of a user.
fn automatic_reason(context: &TaskContext) -> Option<&String> {
    context.task.annotations().get(DEFRAGMENTATION_REASON)
}

/// Whether the operation has got to its first member. Stewards report a total once all members serve.
fn has_begun(operation: &Operation) -> bool {
    operation
        .progress
        .as_ref()
        .is_some_and(|progress| progress.total > 0)
}

/// Counts a failure of the current step, and makes the error permanent at [`MAX_FAILURES`]. Retries aren't free: each
/// attempt takes a member out of service, and may transfer the leadership.
fn count_failure(mut error: TaskError, progress: &mut TaskProgress) -> TaskError {
    error.retryable &= progress.count_failure() < MAX_FAILURES;
    error
}

fn config(context: &TaskContext) -> Result<&OnDemandMaintenanceConfig, TaskError> {
    own_config(context.task.spec.config.on_demand_maintenance.as_ref())
}

/// Fails if Druid has created the task, and its reason has lapsed while it waited in the queue.
fn still_due(task: &EtcdOpsTask, etcd: &Etcd) -> Result<(), TaskError> {
    if is_outdated(task, etcd, clock::now()) {
        let message = "the automatic defragmentation is no longer due: the task has waited too long after its \
            scheduled time, or the Etcd's defragmentation schedule or threshold has changed";
        return Err(TaskError::permanent(
            ERROR_CODE,
            Reason::NoLongerDue,
            message.to_owned(),
        ));
    }
    Ok(())
}

fn not_corrupt(etcd: &Etcd) -> Result<(), TaskError> {
    match etcd.condition(NO_ALARMS) {
        Some(alarms) if alarms.reason == Reason::Corrupt => {
            let message = format!(
                "maintenance is refused while etcd reports corrupt data, because it isn't known which \
                 member's data is correct: {}",
                alarms.message
            );
            Err(TaskError::permanent(ERROR_CODE, Reason::AlarmCorrupt, message))
        }
        _ => Ok(()),
    }
}

/// Fails if the task would defragment a member that the quorum needs, unless it accepts that outage with `force`.
fn no_outage(etcd: &Etcd, config: &OnDemandMaintenanceConfig) -> Result<(), TaskError> {
    if preconditions::needs_every_member(etcd) && config.defragments() && config.force != Some(true) {
        let message = "clients would have to wait during the defragmentation, because the cluster has no member \
            to spare: to accept this outage, set spec.config.onDemandMaintenance.force in a new task";
        return Err(TaskError::permanent(
            ERROR_CODE,
            Reason::OutageNotAccepted,
            message.to_owned(),
        ));
    }
    Ok(())
}

fn defragment_request(
    config: &OnDemandMaintenanceConfig,
    request_id: String,
) -> Result<DefragmentRequest, TaskError> {
    let bytes = config.min_reclaimable.as_ref().map_or(Ok(0), quantity::bytes);
    let bytes =
        bytes.map_err(|error| TaskError::unsupported(format!("minReclaimable is invalid: {error}")))?;
    Ok(DefragmentRequest {
        min_reclaimable_bytes: bytes.try_into().unwrap_or(i64::MAX),
        min_quota_percent: config.min_quota_percent.map_or(0, i32::unsigned_abs),
        force: config.force == Some(true),
        request_id,
        r#async: true,
        ..DefragmentRequest::default()
    })
}

/// Adds the outcome of an operation to `result`, and returns a short summary.
fn add_result(result: &mut MaintenanceResult, done: Option<operation::Result>) -> String {
    match done {
        Some(operation::Result::Compact(compacted)) => {
            result.compacted_revision = Some(compacted.revision);
            format!("history compacted at revision {}", compacted.revision)
        }
        Some(operation::Result::Defragment(defragmented)) => {
            for member in defragmented.members {
                add_member(result, member);
            }
            let done = result
                .members
                .iter()
                .filter(|member| member.message.is_none())
                .count();
            let reclaimed = result.reclaimed.as_ref().map_or("0", |size| &size.0);
            format!(
                "{done}/{} members defragmented, {reclaimed} reclaimed",
                result.members.len()
            )
        }
        Some(
            operation::Result::Snapshot(_)
            | operation::Result::HashKeyspace(_)
            | operation::Result::RestoreKeys(_),
        )
        | None => "done".to_owned(),
    }
}

fn add_member(result: &mut MaintenanceResult, member: MemberDefragmentation) {
    // An operation reports a member in its progress, and again in its result.
    if result.members.iter().any(|known| known.name == member.member) {
        return;
    }
    let before = result
        .reclaimed
        .as_ref()
        .and_then(|size| quantity::bytes(size).ok())
        .unwrap_or(0);
    let won = u64::try_from(member.db_size_before_bytes - member.db_size_after_bytes).unwrap_or(0);
    result.reclaimed = Some(quantity::from_bytes(before + won));
    result.members.push(member_result(member));
}

fn member_result(member: MemberDefragmentation) -> MemberMaintenanceResult {
    let size = |bytes: i64| bytes.try_into().ok().map(quantity::from_bytes);
    MemberMaintenanceResult {
        name: member.member,
        initial_db_size: size(member.db_size_before_bytes),
        final_db_size: size(member.db_size_after_bytes),
        message: member.skipped.then(|| format!("skipped: {}", member.reason)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_that_stays_full_ends_the_task() {
        let done = |still_full| {
            operation::Result::Defragment(DefragmentResult {
                members: Vec::new(),
                still_full,
            })
        };
        accepts_writes(Some(&done(None))).unwrap();
        let error = accepts_writes(Some(&done(Some("too large".to_owned())))).unwrap_err();
        assert_eq!((error.reason.as_str(), error.retryable), ("NoSpace", false));
    }

    #[test]
    fn the_result_has_each_member_of_all_attempts_once() {
        let member = |name: &str| MemberDefragmentation {
            member: name.to_owned(),
            db_size_before_bytes: 3 << 20,
            db_size_after_bytes: 1 << 20,
            ..MemberDefragmentation::default()
        };
        let mut result = MaintenanceResult::default();
        for name in ["a", "a", "b"] {
            add_member(&mut result, member(name));
        }
        let members = vec![member("b"), member("c")];
        let message = add_result(
            &mut result,
            Some(operation::Result::Defragment(DefragmentResult {
                members,
                still_full: None,
            })),
        );
        assert_eq!(message, "3/3 members defragmented, 6Mi reclaimed");
    }
}

//! Task type `onDemandMaintenance`: a steward compacts etcd's history, and defragments one member after the other.

use std::{ops::ControlFlow, time::Duration};

use api::{
    conditions::{all_members_ready, no_alarms},
    quantity,
    v1alpha1::{Etcd, EtcdOpsTask, MaintenanceResult, MemberMaintenanceResult, OnDemandMaintenanceConfig},
};
use async_trait::async_trait;
use kube::ResourceExt as _;
use steward_client::{Location, StewardClient, StewardError, locator};
use steward_proto::v1::{CompactRequest, DefragmentRequest, MemberDefragmentation, Operation, operation};

use crate::{
    preconditions,
    task::{Execution, Handler, TaskContext, TaskError, TaskProgress, own_config},
    work::{self, operation::steward_error},
};

const MAX_FAILURES: i32 = 3;
const ERROR_CODE: &str = "ERR_MAINTENANCE";

#[derive(Debug)]
pub(crate) struct OnDemandMaintenance(pub(crate) StewardClient);

enum Request {
    Compact(CompactRequest),
    Defragment(DefragmentRequest),
}

#[async_trait]
impl Handler for OnDemandMaintenance {
    fn timeout(&self, _: &EtcdOpsTask) -> Duration {
        Duration::from_hours(1)
    }

    /// Requires healthy members. The steward checks them again before it defragments each member.
    fn unmet_preconditions(&self, context: &TaskContext) -> Vec<TaskError> {
        preconditions::of_etcd(context, |etcd| {
            [
                preconditions::etcd_ready(etcd),
                // Learners aren't ready either.
                preconditions::condition_true(
                    etcd,
                    all_members_ready::TYPE,
                    all_members_ready::NOT_ALL_READY,
                ),
                not_corrupt(etcd),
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
        if config.etcd_compaction == Some(true) && progress.enter("Compact") {
            let request = CompactRequest {
                revision: 0,
                request_id,
                r#async: true,
            };
            return self.run(context, Request::Compact(request), progress).await;
        }
        if config.etcd_defragmentation == Some(true) && progress.enter("Defragment") {
            let request = defragment_request(config, request_id)?;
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
        work::operation::cancel(&self.0, context, progress).await
    }
}

impl OnDemandMaintenance {
    /// Starts or follows the operation of one step. The steward is recorded before it is asked: the
    /// leadership moves during a defragmentation, and if the new leader's steward were asked after a lost
    /// answer, two members could be defragmented at once.
    async fn run(
        &self,
        context: &TaskContext,
        request: Request,
        progress: &mut TaskProgress,
    ) -> Result<Execution, TaskError> {
        let etcd = preconditions::etcd_exists(context)?;
        let failed = |error| steward_error(ERROR_CODE, &error);
        let Some((steward, _)) = work::operation::locate(etcd, progress) else {
            let stewards = locator::by_rank(etcd, &context.members);
            let leader = stewards.first().ok_or(StewardError::NoMembers).map_err(failed)?;
            progress.operation_id = Some(work::operation::id(leader, ""));
            return Ok(Execution::Waiting(Duration::ZERO));
        };
        let operation = match work::operation::find(&self.0, etcd, progress)
            .await
            .map_err(failed)?
        {
            Some((_, operation)) => operation,
            None => self.start(&steward, request).await.map_err(failed)?,
        };
        let has_begun = operation
            .progress
            .as_ref()
            .is_some_and(|progress| progress.done > 0);
        let flow = work::operation::check(ERROR_CODE, &steward, operation, progress);
        match flow.map_err(|error| {
            if has_begun {
                count_failure(error, progress)
            } else {
                error
            }
        })? {
            ControlFlow::Break(running) => Ok(running),
            ControlFlow::Continue(done) => {
                progress.message = add_result(
                    progress.result.on_demand_maintenance.get_or_insert_default(),
                    done,
                );
                Ok(progress.complete(progress.message.clone()))
            }
        }
    }

    async fn start(&self, steward: &Location, request: Request) -> Result<Operation, StewardError> {
        match request {
            Request::Compact(request) => self.0.compact(&steward.target, request).await,
            Request::Defragment(request) => self.0.defragment(&steward.target, request).await,
        }
    }
}

/// Counts a failure of the current step, and makes the error permanent at [`MAX_FAILURES`]: each attempt
/// begins with the first member again, and may move the leadership.
fn count_failure(mut error: TaskError, progress: &mut TaskProgress) -> TaskError {
    if let Some(step) = progress.steps.last_mut() {
        let failures = step.failures.get_or_insert(0);
        *failures += 1;
        error.retryable &= *failures < MAX_FAILURES;
    }
    error
}

fn config(context: &TaskContext) -> Result<&OnDemandMaintenanceConfig, TaskError> {
    own_config(context.task.spec.config.on_demand_maintenance.as_ref())
}

fn not_corrupt(etcd: &Etcd) -> Result<(), TaskError> {
    match etcd.condition(no_alarms::TYPE) {
        Some(alarms) if alarms.reason == no_alarms::CORRUPT => {
            let message = format!(
                "nothing is rewritten while it isn't known whose data is right: {}",
                alarms.message
            );
            Err(TaskError::permanent(ERROR_CODE, "AlarmCorrupt", message))
        }
        _ => Ok(()),
    }
}

fn no_outage(etcd: &Etcd, config: &OnDemandMaintenanceConfig) -> Result<(), TaskError> {
    if etcd.spec.replicas == 1 && config.etcd_defragmentation == Some(true) && config.force != Some(true) {
        let message = "the only member doesn't serve while it is defragmented: set force to accept that";
        return Err(TaskError::permanent(
            ERROR_CODE,
            "OutageNotAccepted",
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
    let bytes = bytes.map_err(|error| TaskError::unsupported(format!("minReclaimable: {error}")))?;
    Ok(DefragmentRequest {
        min_reclaimable_bytes: bytes.try_into().unwrap_or(i64::MAX),
        min_quota_percent: config.min_quota_percent.map_or(0, i32::unsigned_abs),
        force: config.force == Some(true),
        request_id,
        r#async: true,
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
            let members = defragmented.members;
            let won = |member: &MemberDefragmentation| {
                u64::try_from(member.db_size_before_bytes - member.db_size_after_bytes).unwrap_or(0)
            };
            let reclaimed = quantity::from_bytes(members.iter().map(won).sum());
            let done = members.iter().filter(|member| !member.skipped).count();
            let message = format!(
                "{done}/{} members defragmented, {} reclaimed",
                members.len(),
                reclaimed.0
            );
            result.reclaimed = Some(reclaimed);
            result.members = members.into_iter().map(member_result).collect();
            message
        }
        Some(operation::Result::Snapshot(_)) | None => "done".to_owned(),
    }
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

//! Work of a task that a Job does. The Job belongs to the task, and is deleted with it.

use std::{ops::ControlFlow, time::Duration};

use api::{
    Namespaced,
    conditions::{policy_met, task as condition},
    labels::{self, component},
    names,
    v1alpha1::EtcdOpsTask,
};
use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::{Api, Client, ResourceExt as _};
use operator::{
    Context,
    children::{create, delete, is_controlled_by},
    job::{
        GateError, JobResult, JobSlots, STARTUP_TIME, StewardJob, admit, blocked, deciding_pod, is_ready,
        is_running, pods_of, report_of, stop, stop_sidecars,
    },
    request_error,
};
use service::{Reason as _, job_report::JobReport};

use crate::{
    config::Images,
    task::{Execution, TaskError, TaskProgress},
};

pub(crate) const ERROR_CODE: &str = "ERR_JOB";
/// How often a Job's failed pod is replaced. Kubernetes waits 10 seconds at first, and twice as long each
/// time.
const RETRIES: i32 = 6;
/// How often a running Job is checked, in case the watch has missed a change.
const RUNNING_RESYNC: Duration = Duration::from_mins(5);

/// `Break` while a Job runs, `Continue` with its report when it has succeeded. The report is lost with the
/// pod.
pub(crate) type JobFlow = ControlFlow<Execution, Option<JobReport>>;

#[derive(Clone)]
pub(crate) struct TaskJobs {
    pub(crate) client: Client,
    pub(crate) images: Images,
    pub(crate) operator: Context,
    pub(crate) slots: JobSlots,
}

/// The name of the task's Job. It is the value of a label, too.
pub(crate) fn job_name(task: &EtcdOpsTask) -> String {
    labels::value(&names::task_job(&task.name_any()))
}

impl TaskJobs {
    /// Creates the task's Job from `wanted` if it is missing, and checks its progress. `activity` tells users
    /// what the Job does.
    pub(crate) async fn run(
        &self,
        task: &EtcdOpsTask,
        wanted: impl Future<Output = Result<StewardJob, TaskError>>,
        activity: &str,
        progress: &mut TaskProgress,
    ) -> Result<JobFlow, TaskError> {
        let name = job_name(task);
        progress.message = format!("Job {name} waits for a pod");
        let Some(job) = self.own_job(task).await? else {
            let job = StewardJob {
                retries: RETRIES,
                ..wanted.await?
            };
            let job = job.build(&name, component::TASK_JOB, task);
            let job = Box::pin(self.admitted(task, job)).await?;
            let namespace = task.namespace_any();
            let Some(_slot) = self
                .slots
                .take(&self.operator, &namespace, component::TASK_JOB)
                .await?
            else {
                progress.message = format!("waits for one of {} Jobs of other tasks", JobSlots::LIMIT);
                return Ok(ControlFlow::Break(Execution::Waiting(JobSlots::RETRY_INTERVAL)));
            };
            if !create(&self.client, &job).await? {
                let message = format!("Job {name} belongs to something else: waiting until it is deleted");
                return Err(TaskError::transient(ERROR_CODE, "JobExists", message));
            }
            return Ok(ControlFlow::Break(Execution::Waiting(STARTUP_TIME)));
        };
        let pods = pods_of(&self.client, &job).await?;
        let pod = deciding_pod(&job, &pods);
        let transient = match end_of(&job, pod) {
            Some(Err(error)) if error.retryable => Some(error),
            // `cancel` stops what is left, once the result is safe in the status of the task.
            Some(ended) => return ended.map(ControlFlow::Continue),
            None => None,
        };
        if let Some(pod) = pod {
            stop_sidecars(&self.client, &job, pod).await?;
        }
        if let Some(error) = transient {
            return Err(error);
        }
        if is_ready(&job) {
            activity.clone_into(&mut progress.message);
            return Ok(ControlFlow::Break(Execution::Waiting(RUNNING_RESYNC)));
        }
        match blocked(&self.client, &job, pod).await? {
            Some(blocked) => Err(TaskError::transient(ERROR_CODE, blocked.reason, blocked.message)),
            None => Ok(ControlFlow::Break(Execution::Waiting(STARTUP_TIME))),
        }
    }

    /// Has the policy check a new Job. A copy has no Etcd whose condition would warn of violations, so it gets an Event.
    async fn admitted(&self, task: &EtcdOpsTask, job: Job) -> Result<Job, TaskError> {
        let copy = task.spec.config.etcd_copy_backups.as_ref();
        let account = copy.and_then(|copy| copy.service_account_name.as_deref());
        let admitted = admit(&self.operator, job, &self.images.steward, account).await;
        let admitted = admitted.map_err(|error| match error {
            GateError::Request(error) => error.into(),
            GateError::NoAccount(_) => TaskError::transient(ERROR_CODE, error.reason(), error.to_string()),
            _ => TaskError::permanent(ERROR_CODE, error.reason(), error.to_string()),
        })?;
        if let Some(violations) = admitted.violations.filter(|_| copy.is_some()) {
            let events = &self.operator.events;
            events
                .warning(task, "Copy", policy_met::WOULD_REFUSE, violations.warning())
                .await;
        }
        Ok(admitted.job)
    }

    /// Stops the task's Job. It stays, with its logs, for as long as the task does.
    pub(crate) async fn cancel(&self, task: &EtcdOpsTask) -> Result<(), TaskError> {
        if let Some(job) = self.own_job(task).await?.filter(is_running) {
            if task.metadata.deletion_timestamp.is_some() {
                delete(&self.client, &job).await?;
            } else {
                stop(&self.client, &job, pods_of(&self.client, &job).await?.last()).await?;
            }
        }
        Ok(())
    }

    async fn own_job(&self, task: &EtcdOpsTask) -> Result<Option<Job>, TaskError> {
        let api = Api::<Job>::namespaced(self.client.clone(), &task.namespace_any());
        let job = api
            .get_opt(&job_name(task))
            .await
            .map_err(request_error("read the Job"))?;
        Ok(job.filter(|job| is_controlled_by(job, task) || is_taken_over(job, task)))
    }
}

/// Whether etcd-druid has started the Job, for the EtcdCopyBackupsTask that `task` carries out.
fn is_taken_over(job: &Job, task: &EtcdOpsTask) -> bool {
    let mut copies = job
        .owner_references()
        .iter()
        .filter(|owner| owner.kind == "EtcdCopyBackupsTask");
    copies.any(|copy| task.owner_references().iter().any(|owner| owner.uid == copy.uid))
}

/// How the Job has ended, or its newest pod has failed.
fn end_of(job: &Job, pod: Option<&Pod>) -> Option<Result<Option<JobReport>, TaskError>> {
    match (
        JobResult::of(job, pod, Timestamp::now()),
        pod.and_then(|pod| report_of(job, pod)),
    ) {
        (Some(result), report) if result.succeeded => Some(Ok(report)),
        (
            result,
            Some(JobReport::Failed {
                reason,
                message,
                retryable,
            }),
        ) => Some(Err(TaskError {
            code: ERROR_CODE,
            reason,
            message,
            retryable: retryable && result.is_none(),
        })),
        (Some(result), _) => Some(Err(TaskError::permanent(
            ERROR_CODE,
            condition::EXECUTION_FAILED,
            result.message,
        ))),
        (None, _) => None,
    }
}

/// The end of a task whose Job has left no report.
pub(crate) fn done_without_report(progress: &mut TaskProgress) -> Execution {
    "done".clone_into(&mut progress.message);
    Execution::Done("the Job has succeeded; its pod, which had the details, is gone, or its image is too old to report them".to_owned())
}

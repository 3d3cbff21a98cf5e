//! The controller of EtcdCopyBackupsTasks. Each gets an EtcdOpsTask of the same name, which does the work,
//! and mirrors that task's status.

use std::sync::Arc;

use api::{
    Namespaced,
    conditions::task as condition,
    labels::{CLASS, finalizer},
    v1alpha1::{
        Condition, ConditionStatus, EtcdCopyBackupsTask, EtcdCopyBackupsTaskStatus, EtcdOpsTask,
        EtcdOpsTaskConfig, EtcdOpsTaskSpec, OnFinalSnapshotTimeout, TaskState, find_condition,
    },
};
use async_trait::async_trait;
use kube::{
    Resource as _, ResourceExt as _,
    runtime::{
        controller::Action,
        reflector::{ObjectRef, Store},
    },
};
use operator::{
    Context,
    children::{create, delete, is_controlled_by},
    finalizers,
    reconcile::{Guarded, Reconciler},
    request_error,
};
use serde_json::json;

use crate::{class, controller::ReconcileError};

const STATUS_FIELDS: &[&str] = &[
    "conditions",
    "observedGeneration",
    "lastError",
    "state",
    "progress",
];

pub(crate) struct CopyBackupsController {
    pub(crate) context: Context,
    pub(crate) tasks: Store<Guarded<EtcdOpsTask>>,
}

#[async_trait]
impl Reconciler for CopyBackupsController {
    type Error = ReconcileError;
    type Object = EtcdCopyBackupsTask;

    async fn reconcile(&self, copy: Arc<EtcdCopyBackupsTask>) -> Result<Action, ReconcileError> {
        let client = &self.context.client;
        if copy.metadata.deletion_timestamp.is_some() {
            // etcd-druid has added the finalizer. Kubernetes deletes the EtcdOpsTask, which stops the Job.
            let removed = finalizers::remove(client, &*copy, finalizer::DRUID).await;
            removed.map_err(request_error("remove the finalizer"))?;
        } else if !copy
            .status
            .as_ref()
            .is_some_and(|status| has_ended(&status.conditions))
        {
            let key = ObjectRef::new(&copy.name_any()).within(&copy.namespace_any());
            match self.tasks.get(&key) {
                None => drop(create(client, &ops_task(&copy)).await?),
                Some(task) => {
                    let own = task
                        .0
                        .as_ref()
                        .ok()
                        .filter(|task| is_controlled_by(*task, &*copy));
                    if let Some(outdated) = own.filter(|own| own.spec.config != ops_task(&copy).spec.config) {
                        delete(client, outdated).await?;
                        return Ok(Action::await_change());
                    }
                    if let Some(own) = own {
                        class::claim(&self.context, own.clone()).await?;
                    }
                    let status = json!(status(&copy, own));
                    self.context
                        .applier
                        .apply_status(&*copy, &status, STATUS_FIELDS)
                        .await?;
                }
            }
        }
        Ok(Action::await_change())
    }

    fn unknown_if_undecodable(conditions: &[Condition]) -> &'static [&'static str] {
        if has_ended(conditions) {
            &[]
        } else {
            &[condition::PROGRESSING]
        }
    }
}

/// Whether a copy has ended. Its conditions decide, because a copy that etcd-druid has run has no state.
fn has_ended(conditions: &[Condition]) -> bool {
    conditions.iter().any(|found| {
        found.is_true() && [condition::SUCCEEDED, condition::FAILED].contains(&found.type_.as_str())
    })
}

/// The EtcdOpsTask for a copy. As with etcd-druid, it has no time limit, and by default copies even if no
/// final snapshot comes.
fn ops_task(copy: &EtcdCopyBackupsTask) -> EtcdOpsTask {
    let mut config = copy.spec.copy.clone();
    if let Some(wait) = &mut config.wait_for_final_snapshot {
        wait.on_timeout.get_or_insert(OnFinalSnapshotTimeout::Copy);
    }
    let spec = EtcdOpsTaskSpec {
        config: EtcdOpsTaskConfig {
            etcd_copy_backups: Some(config),
            ..EtcdOpsTaskConfig::default()
        },
        ttl_seconds_after_finished: i32::MAX,
        timeout_seconds: Some(i32::MAX),
        etcd_name: None,
        intent_generation: None,
    };
    let mut task = EtcdOpsTask::new(&copy.name_any(), spec);
    task.metadata.namespace = copy.namespace();
    let class = copy.labels().get(CLASS);
    task.metadata.labels = class.map(|class| [(CLASS.to_owned(), class.clone())].into());
    task.owner_references_mut().extend(copy.controller_owner_ref(&()));
    task
}

/// The status of a copy, from its EtcdOpsTask. `task` is `None` if the task of that name has another owner.
fn status(copy: &EtcdCopyBackupsTask, task: Option<&EtcdOpsTask>) -> EtcdCopyBackupsTaskStatus {
    let mut of_task = task.and_then(|task| task.status.clone()).unwrap_or_default();
    let failed = find_condition(&of_task.conditions, condition::SUCCEEDED).filter(|found| found.is_false());
    let failed = failed.map(|found| Condition {
        type_: condition::FAILED.to_owned(),
        status: ConditionStatus::True,
        ..found.clone()
    });
    let last_error = match (task, &of_task.state) {
        (None, _) => Some(
            "an unrelated EtcdOpsTask already has this name: waiting until that task is deleted".to_owned(),
        ),
        (_, Some(TaskState::Succeeded)) => None,
        _ => of_task.last_errors.pop().map(|error| error.description),
    };
    EtcdCopyBackupsTaskStatus {
        conditions: of_task.conditions.into_iter().chain(failed).collect(),
        observed_generation: copy.metadata.generation,
        last_error,
        state: of_task.state.or(Some(TaskState::Pending)),
        progress: of_task.progress,
    }
}

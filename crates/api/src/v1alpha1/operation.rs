//! What the controller of an object last did, and its last errors.

use backup_basics::tolerant::null_as_default;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use reason_codes::Reason;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Cause, CauseType};
use crate::{conditions::MEMBER_FAULTS, open_enum::open_enum};

open_enum! {
    /// What a controller last did to an object.
    pub enum LastOperationType {
        /// First reconcile of an Etcd.
        Create,
        /// Reconcile of an Etcd's spec.
        Reconcile,
        /// Deletion of an Etcd's children.
        Delete,
        /// Check of a task's preconditions.
        Admit,
        /// A task's work.
        Execution,
        /// Removal of what a task left.
        Cleanup,
    }
}

open_enum! {
    /// How far an operation got.
    pub enum LastOperationState {
        /// An Etcd's operation is under way.
        Processing,
        /// An Etcd's operation is done.
        Succeeded,
        /// An Etcd's operation failed and is tried again.
        Error,
        /// An Etcd's operation waits for something and goes on later.
        Requeue,
        /// A task's operation is under way.
        InProgress,
        /// A task's operation is done.
        Completed,
        /// A task's operation failed.
        Failed,
    }
}

/// What a controller last did to an object, and how far it got.
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LastOperation {
    /// `Create`, `Reconcile` or `Delete` of an Etcd; `Admit`, `Execution` or `Cleanup` of a task.
    #[serde(rename = "type")]
    pub type_: LastOperationType,
    /// `Processing`, `Succeeded`, `Error` or `Requeue` of an Etcd; `InProgress`, `Completed` or `Failed` of a
    /// task.
    pub state: LastOperationState,
    /// What the controller does or waits for, in a sentence.
    #[serde(default, deserialize_with = "null_as_default")]
    #[schemars(length(max = 4096))]
    pub description: String,
    /// Identifies the run in logs and traces.
    #[serde(rename = "runID", default, deserialize_with = "null_as_default")]
    #[schemars(length(max = 128))]
    pub run_id: String,
    /// When any of this last changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_update_time: Option<Time>,
    /// The cause in machine-readable form.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<Box<Cause>>,
}

impl LastOperation {
    pub fn cause_type(&self) -> Option<&CauseType> {
        self.cause.as_ref()?.type_.as_ref()
    }
}

/// An error of the last run.
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LastError {
    /// Kind of error, like `ERR_SYNC_STATEFULSET`.
    #[serde(default, deserialize_with = "null_as_default")]
    #[schemars(length(max = 128))]
    pub code: String,
    /// What failed, on which object, and what to do.
    #[serde(default, deserialize_with = "null_as_default")]
    #[schemars(length(max = 4096))]
    pub description: String,
    /// When it occurred.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_at: Option<Time>,
    /// The cause in machine-readable form.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<Box<Cause>>,
}

impl LastError {
    /// Whether the error says why the members don't get the pods of the spec.
    pub fn is_of_rollout(&self) -> bool {
        Reason::is_among(&self.code, &[Reason::RolloutBlocked, Reason::PodRefused])
    }

    /// The cause of a message that quotes this error.
    pub fn quoted(&self) -> Cause {
        Cause {
            error: Some(self.code.clone()),
            ..self.cause.as_deref().cloned().unwrap_or_default()
        }
    }

    /// Whether the error describes the cluster, and is reported beside the outcome of a reconcile.
    pub fn is_standing(&self) -> bool {
        self.is_outdated_steward() || self.code == Reason::UnknownVoter
    }

    pub fn is_outdated_steward(&self) -> bool {
        self.code == Reason::StewardOutdated
    }

    /// Whether the error says why a member doesn't serve, rather than why a spec isn't applied.
    pub fn is_member_fault(&self) -> bool {
        Reason::is_among(&self.code, &MEMBER_FAULTS)
    }
}

//! What tasks record in the status of their Etcd.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::{
    open_enum::open_enum,
    v1alpha1::{RecoverySource, RestorePlan, RestorePoint, TaskState},
};

/// A recovery from the loss of the quorum, or a rewind. It locks the Etcd: meanwhile no change of the spec is carried out, no pod is
/// replaced, no snapshots are compacted, and no other task runs.
#[skip_serializing_none]
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Recovery {
    /// Name of the EtcdOpsTask. Deleting it ends the recovery.
    #[schemars(length(max = 253))]
    pub task: String,
    /// UID of that task.
    #[schemars(length(max = 64))]
    pub uid: String,
    /// `Stopping`, `Resuming`, `Restoring` or `Joining`.
    pub phase: RecoveryPhase,
    /// The members that take part. The others are too few for a quorum, and join when they are back.
    #[schemars(length(max = 32), inner(length(max = 253)))]
    pub members: Vec<String>,
    /// The member that creates the new cluster.
    #[schemars(length(max = 253))]
    pub restoring_member: String,
    /// Where the restoring member gets the data: `Backup`, or its own volume as a `Survivor`.
    pub source: RecoverySource,
    /// ID of the cluster that the survivor's data belongs to, in hexadecimal. Empty with `Backup`.
    #[serde(rename = "sourceClusterID")]
    #[schemars(length(max = 16))]
    pub source_cluster_id: String,
    /// Data that ends before this revision isn't used.
    pub min_revision: i64,
    /// The highest revision that any member or the store has. The new cluster begins far above it.
    pub highest_revision: i64,
    /// UID of the Etcd. The members of another Etcd of this name make no new cluster.
    #[serde(rename = "etcdUID")]
    #[schemars(length(max = 64))]
    pub etcd_uid: Option<String>,
    /// When the task times out. No new cluster is made after that, even if no controller runs.
    pub deadline: Option<Time>,
    /// For a rewind: the state to restore, which is at `minRevision`. The members stop even if they serve.
    pub rewind_to: Option<RestorePoint>,
    /// With `Backup`: the snapshots that were checked. Unset if the steward is of a release that names none.
    pub plan: Option<RestorePlan>,
}

impl Recovery {
    /// Whether a member that doesn't take part has a later revision than the chosen source.
    pub fn overlooks(&self, member: &str, revision: i64) -> bool {
        revision > self.min_revision && !self.members.iter().any(|name| name == member)
    }

    /// Whether the consent to a new cluster holds for the Etcd with this UID.
    pub fn has_consent(&self, etcd_uid: &str, now: jiff::Timestamp) -> bool {
        self.etcd_uid.as_deref().is_none_or(|uid| uid == etcd_uid)
            && self.deadline.as_ref().is_none_or(|deadline| now < deadline.0)
    }
}

/// How far a source of a recovery was known to reach.
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
pub struct KnownRevision {
    /// The member that has the database. Unset for the backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253))]
    pub member: Option<String>,
    /// Its last revision.
    pub revision: i64,
}

open_enum! {
    /// How far a recovery is.
    pub enum RecoveryPhase {
        /// The members stop their etcd, so that the old cluster can't get its quorum back. No data has changed yet.
        Stopping,
        /// The members of a rewind start again, because one of them didn't stop cleanly.
        Resuming,
        /// One member makes a new cluster, and the others stay stopped.
        Restoring,
        /// The new cluster serves, and the others join it as learners.
        Joining,
    }
}

/// A remembered task with `spec.intentGeneration`.
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TaskIntent {
    /// Name of the EtcdOpsTask.
    #[schemars(length(max = 253))]
    pub name: String,
    /// Its UID.
    #[schemars(length(max = 64))]
    pub uid: String,
    /// Its `spec.intentGeneration`.
    pub generation: i64,
}

/// Intents that an Etcd remembers.
pub const MAX_TASK_INTENTS: usize = 100;

/// The last task that Druid has created to defragment the members. Their EtcdMembers have the details.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct AutomaticDefragmentation {
    /// The last scheduled time that was dealt with, also if no member had enough to reclaim.
    pub last_schedule_time: Option<Time>,
    /// Why the task was created: `Scheduled` or `ThresholdReached`.
    #[schemars(length(max = 128))]
    pub reason: Option<String>,
    /// `InProgress`, or how the task has ended.
    pub state: Option<TaskState>,
    /// When `state` last changed.
    pub last_transition_time: Option<Time>,
    /// The result or the error of the task.
    #[schemars(length(max = 4096))]
    pub message: Option<String>,
    /// Tasks that have failed in a row since the last scheduled time.
    pub failures: Option<i32>,
    /// Which scheduled time after `lastScheduleTime` was missed, and why.
    #[schemars(length(max = 1024))]
    pub missed: Option<String>,
}

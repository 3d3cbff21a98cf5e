//! What tasks record in the status of their Etcd.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{open_enum::open_enum, v1alpha1::RecoverySource};

/// A recovery from the loss of the quorum. It locks the Etcd: meanwhile no change of the spec is carried out, no pod is
/// replaced, no snapshots are compacted, and no other task runs.
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Recovery {
    /// Name of the EtcdOpsTask. Deleting it ends the recovery.
    #[schemars(length(max = 253))]
    pub task: String,
    /// UID of that task.
    #[schemars(length(max = 64))]
    pub uid: String,
    /// `Stopping`, `Restoring` or `Joining`.
    pub phase: RecoveryPhase,
    /// The members that take part. The others are too few for a quorum, and join when they are back.
    #[schemars(length(max = 32), inner(length(max = 253)))]
    pub members: Vec<String>,
    /// The one among them that makes the new cluster.
    #[schemars(length(max = 253))]
    pub restoring_member: String,
    /// Where it gets the data from: `Backup`, or its own volume as a `Survivor`.
    pub source: RecoverySource,
    /// ID of the cluster that the survivor's data belongs to, in hexadecimal. Empty with `Backup`.
    #[serde(rename = "sourceClusterID")]
    #[schemars(length(max = 16))]
    pub source_cluster_id: String,
    /// Data that ends before this revision isn't used.
    pub min_revision: i64,
    /// The highest revision that any member or the store has. The new cluster begins far above it.
    pub highest_revision: i64,
}

impl Recovery {
    /// The value of a member's annotation [`RECOVERY`](crate::labels::annotation::RECOVERY): JSON.
    pub fn to_annotation(&self) -> String {
        serde_json::json!(self).to_string()
    }

    /// `None` if the annotation can't be decoded. That doesn't mean that there is no recovery.
    pub fn from_annotation(value: &str) -> Option<Self> {
        serde_json::from_str(value).ok()
    }
}

open_enum! {
    /// How far a recovery is.
    pub enum RecoveryPhase {
        /// The members stop their etcd, so that the old cluster can't get its quorum back. No data has changed yet.
        Stopping,
        /// One member makes a new cluster, and the others stay stopped.
        Restoring,
        /// The new cluster serves, and the others join it as learners.
        Joining,
    }
}

/// A task with `spec.intentGeneration` that has had its turn.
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

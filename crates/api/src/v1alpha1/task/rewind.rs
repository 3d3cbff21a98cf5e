//! The settings and the result of a task that takes a running cluster back to an earlier state.

use backup_basics::tolerant::null_as_default;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::v1alpha1::RestorePoint;

/// Takes a running cluster back to a state in its backups. Without `consent` the cluster isn't changed: the task only
/// checks that the state can be restored, and says what would be lost.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.to.snapshot) || has(self.to.revision) || has(self.to.time)")
    .field_path(".to")
    .message("choose the state to rewind to: set snapshot, revision or time"))]
pub struct RewindConfig {
    /// The state to go back to. A time counts in whole seconds.
    pub to: RestorePoint,
    /// A copy of `status.result.rewind.loss` of an earlier task. This task fails rather than discard anything else.
    pub consent: Option<RewindLoss>,
    /// Extends the consent to what clients write after its `lastRevision`, until the members stop. Default: false.
    pub discard_later_writes: Option<bool>,
}

/// The part of a cluster's history that a rewind gives up.
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RewindLoss {
    /// UID of the Etcd.
    #[serde(rename = "etcdUID")]
    #[schemars(length(max = 64))]
    pub etcd_uid: String,
    /// ID of the cluster that is replaced, in hexadecimal.
    #[serde(rename = "clusterID")]
    #[schemars(length(max = 16))]
    pub cluster_id: String,
    /// The last revision that is kept.
    pub after_revision: i64,
    /// The last revision of the cluster.
    pub last_revision: i64,
    /// The revision of its users and roles, which etcd counts separately.
    pub auth_revision: i64,
    /// The snapshots to restore in its place. If unset, the consent applies to the plan that this task rehearses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<RestorePlan>,
}

/// The snapshots that a restore reads, and what they have to give. Other snapshots or another result are refused.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RestorePlan {
    /// The full snapshot that the restore begins with.
    #[schemars(length(max = 253))]
    pub full_snapshot: String,
    /// SHA-256 of the names, sizes and hashes of that snapshot and its deltas.
    #[schemars(length(max = 64))]
    pub sha256: String,
    /// The number of keys, if the plan was rehearsed.
    pub keys: Option<i64>,
    /// Bytes of the database in the rehearsal.
    pub db_size: Option<i64>,
}

/// What a rewind gives up, and what it has made.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RewindResult {
    /// The writes that would be discarded, or were.
    pub loss: Option<RewindLoss>,
    /// The number of keys in the earlier state.
    pub keys: Option<i64>,
    /// What else changes besides the keys, such as users or leases.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 1024)))]
    pub warnings: Vec<String>,
    /// The full snapshot with every write that the cluster had acknowledged. A rewind to it undoes this one.
    #[schemars(length(max = 253))]
    pub undo_snapshot: Option<String>,
    /// ID of the new cluster, in hexadecimal.
    #[serde(rename = "clusterID")]
    #[schemars(length(max = 16))]
    pub cluster_id: Option<String>,
    /// The member that restores the state, first in the rehearsal and then for real.
    #[schemars(length(max = 253))]
    pub restoring_member: Option<String>,
    /// The members that have shown that they can write to the store. One of them stores `undoSnapshot`.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(max = 253)))]
    pub saving_members: Vec<String>,
    /// The longest time for which the members are stopped. After that, they restart with their previous data.
    pub max_outage_seconds: Option<i64>,
    /// When the current step failed for the first time.
    pub failing_since: Option<Time>,
}

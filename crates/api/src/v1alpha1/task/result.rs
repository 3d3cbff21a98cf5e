//! Results of tasks, one type for each operation.

use backup_basics::tolerant::null_as_default;
use k8s_openapi::apimachinery::pkg::{api::resource::Quantity, apis::meta::v1::Time};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::{RecoverySource, RestoreKeysResult, RestorePlan, RewindResult};
use crate::v1alpha1::{KnownRevision, SnapshotInfo, VerifyBackupsResult};

/// The result of a task: at most one field is set, that of the task's type.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TaskResult {
    /// The snapshot that was taken.
    pub on_demand_snapshot: Option<SnapshotResult>,
    /// The space that maintenance reclaimed.
    pub on_demand_maintenance: Option<MaintenanceResult>,
    /// The sources to recover from, and what was recovered.
    pub quorum_loss_recovery: Option<QuorumLossRecoveryResult>,
    /// What was copied.
    pub etcd_copy_backups: Option<CopyBackupsResult>,
    /// The full snapshot that replaces the compacted ones.
    pub on_demand_snapshot_compaction: Option<SnapshotCompactionResult>,
    /// What going back loses, and how to undo it.
    pub rewind: Option<RewindResult>,
    /// Whether the backups restore.
    pub verify_backups: Option<VerifyBackupsResult>,
    /// The keys that would be written, or were, and those that are left alone.
    pub restore_keys: Option<RestoreKeysResult>,
}

/// The snapshot that was taken.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotResult {
    /// The stored object, read back after upload. Unset when there was nothing new to save.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<SnapshotInfo>,
    /// What was done, in a sentence.
    #[serde(default, deserialize_with = "null_as_default")]
    #[schemars(length(max = 4096))]
    pub message: String,
}

/// The result of maintenance.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct MaintenanceResult {
    /// The revision that history was compacted up to.
    pub compacted_revision: Option<i64>,
    /// Each member, in the order of defragmentation.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 32),
        extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"])
    )]
    pub members: Vec<MemberMaintenanceResult>,
    /// Bytes reclaimed on all members together.
    pub reclaimed: Option<Quantity>,
}

/// The result of maintenance on one member.
#[skip_serializing_none]
#[derive(Clone, Debug, Deserialize, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberMaintenanceResult {
    /// Name of the member.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// Size of the database before.
    #[serde(rename = "initialDBSize")]
    pub initial_db_size: Option<Quantity>,
    /// Size of the database after.
    #[serde(rename = "finalDBSize")]
    pub final_db_size: Option<Quantity>,
    /// Why the member was skipped, or what failed.
    #[schemars(length(max = 4096))]
    pub message: Option<String>,
}

/// The sources to recover from, and what was recovered.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct QuorumLossRecoveryResult {
    /// Every source of data, and every member that may be one but doesn't say so.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub options: Vec<RecoveryOption>,
    /// The last revision of each source when one was chosen. The task fails rather than discard later revisions.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub known_revisions: Vec<KnownRevision>,
    /// The last revision of the data that was recovered.
    pub revision: Option<i64>,
    /// The number of keys that were read from the recovered cluster.
    pub keys: Option<i64>,
    /// ID of the recovered cluster, in hexadecimal.
    #[serde(rename = "clusterID")]
    #[schemars(length(max = 16))]
    pub cluster_id: Option<String>,
}

/// A source of data that a cluster could be recovered from.
#[skip_serializing_none]
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RecoveryOption {
    /// `Backup` or `Survivor`.
    pub source: RecoverySource,
    /// The member that survived.
    #[schemars(length(max = 253))]
    pub member: Option<String>,
    /// The last revision that a recovery from it reaches. Unset if the source can't be used: the message says why.
    pub revision: Option<i64>,
    /// When that revision was saved, or when the survivor's database was last written.
    pub timestamp: Option<Time>,
    /// For the backups: the snapshots that would be restored.
    pub plan: Option<RestorePlan>,
    /// Advantages and disadvantages of this source.
    #[schemars(length(max = 4096))]
    pub message: Option<String>,
}

/// What was copied.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct CopyBackupsResult {
    /// Objects that were copied.
    #[serde(default, deserialize_with = "null_as_default")]
    pub copied: i64,
    /// Objects that the target had already.
    #[serde(default, deserialize_with = "null_as_default")]
    pub skipped: i64,
    /// Copied objects that replaced an object with different content in the target.
    #[serde(default, deserialize_with = "null_as_default")]
    pub replaced: i64,
    /// Bytes that were copied.
    pub size: Option<Quantity>,
    /// The last revision that the target holds.
    pub end_revision: Option<i64>,
    /// Whether the final snapshot of the source is among them.
    pub final_snapshot: Option<bool>,
}

/// The full snapshot that replaces the compacted ones.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotCompactionResult {
    /// The new full snapshot.
    pub snapshot: Option<SnapshotInfo>,
    /// Snapshots that a restore no longer has to read.
    #[serde(default, deserialize_with = "null_as_default")]
    pub replaced: i64,
    /// Bytes that a restore no longer has to read.
    pub saved: Option<Quantity>,
}

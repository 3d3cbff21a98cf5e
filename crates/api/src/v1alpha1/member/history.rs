//! Operations on a member's data: bootstrap, restoration, defragmentation, and mounts of a wrong volume.

use backup_basics::tolerant::null_as_default;
use k8s_openapi::apimachinery::pkg::{api::resource::Quantity, apis::meta::v1::Time};
use reason_codes::Reason;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::open_enum::open_enum;

/// What a member decided when it was started for the first time. Recorded before etcd is launched, so that a
/// member that has begun is never taken for one that hasn't.
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberBootstrap {
    /// Where the member gets its data from.
    pub decision: BootstrapDecision,
    /// When it was decided.
    pub decided_at: Time,
    /// The reason in a sentence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub message: Option<String>,
}

open_enum! {
    /// Where a member gets its data from.
    pub enum BootstrapDecision {
        /// Forms a new cluster with empty data.
        NewCluster,
        /// Fills its data directory from backups and forms a new cluster.
        Restore,
        /// Joins a running cluster as a learner.
        JoinAsLearner,
        /// Starts with the data that is there.
        ExistingData,
    }
}

/// Progress of the initialization of a data directory.
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Initialization {
    /// Progress in percent.
    #[serde(default, deserialize_with = "null_as_default")]
    #[schemars(range(min = 0, max = 100))]
    pub progress_percent: i32,
    /// What the member does or waits for.
    #[serde(default, deserialize_with = "null_as_default")]
    #[schemars(length(max = 4096))]
    pub message: String,
}

/// Revisions that a rewind or a recovery has given up. Backups that end among them are restored only with consent.
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
pub struct AbandonedRevisions {
    /// ID of the cluster that was created without these revisions.
    #[serde(rename = "clusterID")]
    #[schemars(length(max = 16))]
    pub cluster_id: String,
    /// The last revision that this cluster has kept.
    pub after: i64,
    /// The revision at which this cluster started.
    pub before: i64,
}

/// How the data directory was filled.
#[skip_serializing_none]
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Restoration {
    /// `FromSnapshot` or `FromLeader`.
    #[serde(rename = "type")]
    pub type_: RestorationType,
    /// `InProgress`, `Success` or `Failed`.
    pub status: RestorationStatus,
    /// The reason, as one word.
    #[schemars(length(max = 1024))]
    pub reason: Option<String>,
    /// Why, in a sentence; on success, from what.
    #[schemars(length(max = 4096))]
    pub message: Option<String>,
    /// When it began.
    pub start_time: Option<Time>,
    /// When it ended.
    pub end_time: Option<Time>,
    /// ID of the etcd cluster that the restore created, in hexadecimal. It doesn't include the previous cluster's
    /// members. With `FromLeader`, only set if this member created the cluster that it rejoins.
    #[serde(rename = "clusterID")]
    #[schemars(length(max = 16))]
    pub cluster_id: Option<String>,
    /// IDs of the clusters that members had recorded when the restored cluster was created. The restored cluster takes
    /// precedence over them.
    #[serde(
        rename = "replacedClusterIDs",
        default,
        deserialize_with = "null_as_default",
        skip_serializing_if = "Vec::is_empty"
    )]
    #[schemars(length(max = 32), inner(length(max = 16)))]
    pub replaced_cluster_ids: Vec<String>,
    /// UID of the task that requested this restore to recover from quorum loss.
    #[serde(rename = "recoveryUID")]
    #[schemars(length(max = 64))]
    pub recovery_uid: Option<String>,
    /// The full snapshot that the restore began with.
    #[schemars(length(max = 1024))]
    pub snapshot: Option<String>,
    /// SHA-256 of the full snapshot's object. The snapshot manifest and the bytes that were read agree on it.
    #[serde(rename = "snapshotSHA256")]
    #[schemars(length(max = 64))]
    pub snapshot_sha256: Option<String>,
    /// How many delta snapshots were applied.
    pub deltas: Option<i32>,
    /// When the last restored snapshot was taken. Later writes are lost.
    pub covered_until: Option<Time>,
    /// The revision of the state that was restored.
    pub revision: Option<i64>,
    /// The revision that the restored etcd began with, if it was raised: earlier revisions are compacted, so that
    /// clients notice. Until this restore succeeds, and with `FromLeader`, it is the previous restore's value.
    pub raised_to: Option<i64>,
    /// Keys at the restored revision, as the restored etcd counts them.
    pub keys: Option<i64>,
}

impl Restoration {
    /// A restoration that has just begun.
    pub fn started(type_: RestorationType, start_time: Time) -> Self {
        Self {
            type_,
            status: RestorationStatus::InProgress,
            reason: None,
            message: None,
            start_time: Some(start_time),
            end_time: None,
            cluster_id: None,
            replaced_cluster_ids: Vec::new(),
            recovery_uid: None,
            snapshot: None,
            snapshot_sha256: None,
            deltas: None,
            covered_until: None,
            revision: None,
            raised_to: None,
            keys: None,
        }
    }

    /// Whether the data comes from the backups that `spec.restoreFrom` names.
    pub fn is_from_restore_source(&self) -> bool {
        self.reason.as_deref() == Some(Reason::RestoreSource.as_str())
    }
}

open_enum! {
    /// What a data directory is filled from.
    pub enum RestorationType {
        /// The object store.
        FromSnapshot,
        /// The leader of the running cluster.
        FromLeader,
    }
}

open_enum! {
    /// The state of a restoration.
    pub enum RestorationStatus {
        /// The work is under way.
        InProgress,
        /// The work succeeded.
        Success,
        /// The work failed.
        Failed,
    }
}

/// A defragmentation of one member.
#[skip_serializing_none]
#[derive(Clone, Debug, Deserialize, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Defragmentation {
    /// `Succeeded` or `Failed`.
    pub status: DefragmentationStatus,
    /// Why it was done: `Requested`, `Scheduled`, `ThresholdReached`, `NearQuota`, `NoSpace` or `External`.
    #[schemars(length(max = 1024))]
    pub reason: Option<String>,
    /// What was reclaimed, or why it failed.
    #[schemars(length(max = 4096))]
    pub message: Option<String>,
    /// When it began.
    pub start_time: Option<Time>,
    /// When it ended.
    pub end_time: Option<Time>,
    /// Size of the database before.
    #[serde(rename = "initialDBSize")]
    pub initial_db_size: Option<Quantity>,
    /// Size of the database after.
    #[serde(rename = "finalDBSize")]
    pub final_db_size: Option<Quantity>,
}

open_enum! {
    /// How a defragmentation ended.
    pub enum DefragmentationStatus {
        /// The work succeeded.
        Succeeded,
        /// The work failed.
        Failed,
    }
}

/// Length of a [`VolumeMismatch::volume_id`].
pub(super) const MAX_VOLUME_ID: usize = 253;

/// A volume of another member that was mounted here by mistake.
#[skip_serializing_none]
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeMismatch {
    /// Whose volume it is: `member main-1 of Etcd default/main`.
    #[serde(rename = "volumeID")]
    #[schemars(length(min = 1, max = MAX_VOLUME_ID))]
    pub volume_id: String,
    /// When it was first seen.
    pub identified_at: Option<Time>,
    /// When the right volume was back.
    pub fixed_at: Option<Time>,
    /// How often the member was started again until the right volume was back.
    #[serde(default, deserialize_with = "null_as_default")]
    #[schemars(range(min = 0))]
    pub num_restarts: i32,
}

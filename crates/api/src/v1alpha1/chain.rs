//! What the Secrets of an Etcd have, and what its newest backups need. [`crate::backup_access`] compares them.

use backup_basics::tolerant::{is_default, null_as_default};
pub use backup_basics::{BackupKey, BackupKeys, ChainIdentity};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::ConditionStatus;

/// What the Secrets of `spec.backup` have, without their secret parts.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupSecrets {
    /// Names of the Secrets that were read. A missing Secret counts as empty.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4), inner(length(max = 253)))]
    pub names: Vec<String>,
    /// All keys. New snapshots get the last one of each kind.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "is_default")]
    pub keys: BackupKeys,
    /// Fingerprint of the endpoint or account in the store's Secret.
    #[schemars(length(max = 64))]
    pub address: Option<String>,
    /// Fingerprint of the endpoint or account in the second store's Secret.
    #[schemars(length(max = 64))]
    pub secondary_address: Option<String>,
    /// When the etcd-controller first read these keys and addresses. Absent without keys.
    pub changed_at: Option<Time>,
    /// While the Etcd hibernates: names of the stores' Secrets that are missing or empty.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 2), inner(length(max = 253)))]
    pub missing: Vec<String>,
    /// UIDs of the running tasks that had begun before the Secrets were read.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 1024), inner(length(max = 64)))]
    pub read_for_tasks: Vec<String>,
}

/// The newest chain of snapshots of an Etcd.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct NewestBackups {
    /// Where the chain is, and which keys it needs. For a steward that doesn't record that, it is taken from the spec.
    pub chain: Option<ChainIdentity>,
    /// Name of the chain's full snapshot.
    #[schemars(length(max = 1024))]
    pub full_snapshot: Option<String>,
    /// Whether delta snapshots follow the full one.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "is_default")]
    pub has_deltas: bool,
    /// While the Etcd hibernates: whether the chain was up to date when the members stopped.
    pub up_to_date: Option<ConditionStatus>,
}

//! What a chain of snapshots needs to be restored. The statuses of Etcds and their members contain these types.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::tolerant::{is_default, null_as_default};

/// Where a chain of snapshots is, and which keys it needs.
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ChainIdentity {
    /// Provider, endpoint, name of the Secret, container and prefix.
    #[serde(default, deserialize_with = "null_as_default")]
    #[schemars(length(max = 4096))]
    pub store: String,
    /// Fingerprint of the endpoint or account, if the store's Secret names it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub address: Option<String>,
    /// The keys that a restore may need.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "is_default")]
    pub keys: BackupKeys,
}

/// Keys of backups, without their secret parts.
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
pub struct BackupKeys {
    /// Keys of `spec.backup.encryption`.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4096))]
    pub encryption: Vec<BackupKey>,
    /// Keys of `spec.backup.signing`.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4096))]
    pub signing: Vec<BackupKey>,
}

/// A key of backups, without its secret part.
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
pub struct BackupKey {
    /// Name of the entry in the Secret.
    #[serde(default, deserialize_with = "null_as_default")]
    #[schemars(length(max = 253))]
    pub name: String,
    /// A truncated hash, which tells the key from others.
    #[serde(default, deserialize_with = "null_as_default")]
    #[schemars(length(max = 64))]
    pub fingerprint: String,
}

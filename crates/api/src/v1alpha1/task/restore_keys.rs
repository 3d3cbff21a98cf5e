//! The settings and the result of a task that writes keys from the backups into a running cluster.

use std::collections::BTreeMap;

use backup_basics::tolerant::{is_default, null_as_default};
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::v1alpha1::RestorePoint;

/// Writes keys or Kubernetes' objects from the backups into the running cluster, in many transactions. It deletes no
/// key, unless `exact` is set. Without `consent` the cluster isn't changed: the task only says what it would write.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("[has(self.prefix), has(self.key), has(self.objects)].exists_one(set, set)")
    .message("set exactly one of prefix, key and objects"))]
#[x_kube(validation = Rule::new("has(self.objects) || has(self.at) && (has(self.at.snapshot) || has(self.at.revision) || has(self.at.time))")
    .field_path(".at")
    .message("choose the state to restore the keys from: set snapshot, revision or time"))]
#[x_kube(validation = Rule::new("!has(self.objects) || !has(self.exact) || !self.exact")
    .field_path(".exact")
    .message("exact can only be used with prefix or key, not with objects"))]
pub struct RestoreKeysConfig {
    /// What the keys begin with. Write a backslash as `\\`, and any byte as `\xNN`.
    #[schemars(length(max = 4096))]
    pub prefix: Option<String>,
    /// Exactly one key, written like `prefix`.
    #[schemars(length(min = 1, max = 4096))]
    pub key: Option<String>,
    /// Objects of a Kubernetes cluster whose API server uses this Etcd.
    pub objects: Option<ObjectSelection>,
    /// The state to take the keys from. Optional only with `objects`: they are then taken from the moment before the
    /// accident that has deleted them.
    pub at: Option<RestorePoint>,
    /// Also writes keys that exist with another value. Default: false, only missing keys are written.
    pub overwrite: Option<bool>,
    /// Makes the prefix exactly what it was: overwrites, and also deletes the keys that came later. The task fails if a client
    /// has written below the prefix since the preview.
    pub exact: Option<bool>,
    /// A copy of `status.result.restoreKeys.preview` of an earlier task with the same settings. Keys that have changed since
    /// are left alone.
    pub consent: Option<KeysPreview>,
}

/// Selects Kubernetes' objects as kubectl does.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(self.__namespace__) || !has(self.allNamespaces) || !self.allNamespaces")
    .message("set only one of namespace and allNamespaces"))]
pub struct ObjectSelection {
    /// kubectl's arguments, such as `deploy/web` or `secrets`. Default: all objects but Events and Leases.
    #[schemars(length(max = 256), inner(length(min = 1, max = 1024)))]
    pub select: Option<Vec<String>>,
    /// The namespace of the objects. Without `select`, the Namespace is restored too.
    #[schemars(length(min = 1, max = 63))]
    pub namespace: Option<String>,
    /// Selects from all namespaces. Default: false.
    pub all_namespaces: Option<bool>,
    /// kube-apiserver's flag `--etcd-prefix`. Default: `/registry`.
    #[schemars(length(max = 4096))]
    pub etcd_prefix: Option<String>,
    /// Only the objects with these labels, such as `app=web`.
    #[schemars(length(min = 1, max = 4096))]
    pub label_selector: Option<String>,
    /// With `namespace` alone: the objects and the records of this Helm release, including those outside of the namespace.
    #[schemars(length(min = 1, max = 253))]
    pub helm_release: Option<String>,
    /// Writes the other objects if some can't be restored. The task still fails. Default: false, nothing is written then.
    pub partial: Option<bool>,
    /// Encryption keys that the API server still has, although no object uses them, such as `aescbc:key1`.
    #[schemars(length(max = 16), inner(length(min = 1, max = 2048)))]
    pub known_keys: Option<Vec<String>>,
}

/// The two states that a preview has compared.
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct KeysPreview {
    /// ID of the running cluster, in hexadecimal. A rewind, a recovery or a restore makes another one.
    #[serde(rename = "clusterID")]
    #[schemars(length(min = 1, max = 16))]
    pub cluster_id: String,
    /// The running cluster's revision at the preview.
    #[schemars(range(min = 1))]
    pub revision: i64,
    /// The revision in the backups that the keys are taken from.
    #[schemars(range(min = 1))]
    pub source_revision: i64,
    /// Hash of the prefix, of `overwrite` and `exact`, and of the names and revisions of those keys. Values aren't part of it.
    #[schemars(length(min = 1, max = 64))]
    pub digest: String,
    /// With `objects`: the last revision whose deletions are undone. Unset while a deletion goes on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_deletion_revision: Option<i64>,
}

/// What becomes of the keys that the prefix had at the point. Each of them is in one group.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreKeysResult {
    /// What was compared. Copy it into `consent` to have the keys written.
    pub preview: Option<KeysPreview>,
    /// True if the task has applied `exact`.
    pub exact: Option<bool>,
    /// Keys that were missing, and would be written, or were.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "is_default")]
    pub created: KeyGroup,
    /// Keys that had another value, and would be written, or were.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "is_default")]
    pub overwritten: KeyGroup,
    /// With `objects`: those whose deletion would be called off, or that would get their owners or their claim back.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "is_default")]
    pub repaired: KeyGroup,
    /// With `exact`: keys that didn't exist below the prefix at the restore point, and that would be deleted, or were.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "is_default")]
    pub deleted: KeyGroup,
    /// Keys that have the value of the backups already.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "is_default")]
    pub identical: KeyGroup,
    /// Keys that are left alone with another value, because `overwrite` isn't set.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "is_default")]
    pub different: KeyGroup,
    /// Keys that are left alone, because they had a lease at the restore point, or have one now. With `exact`, only
    /// missing keys whose lease from that time has expired.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "is_default")]
    pub leased: KeyGroup,
    /// Keys that are left alone, because a client has written or deleted them after the preview.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "is_default")]
    pub changed: KeyGroup,
    /// With `objects`: how many of each kind would be written, or were.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "BTreeMap::is_empty")]
    pub kinds: BTreeMap<String, i64>,
    /// With `objects`: objects that can't be restored as they were. `druidctl objects restore` names them with the
    /// cause.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "is_default")]
    pub problems: KeyGroup,
    /// Those of the `problems` that keep the restore from writing anything, unless `objects.partial` is set.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "is_default")]
    pub left_out: KeyGroup,
    /// What to know about the backups that were read, for example that they end before the point.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = RestoreKeysResult::MAX_WARNINGS), inner(length(max = RestoreKeysResult::MAX_WARNING_LENGTH)))]
    pub warnings: Vec<String>,
    /// The snapshot that ends with the state before the first key was written.
    #[schemars(length(max = 253))]
    pub undo_snapshot: Option<String>,
    /// The revision of `undoSnapshot`.
    pub undo_revision: Option<i64>,
}

impl RestoreKeysConfig {
    /// What a restore writes, in the plural.
    pub fn noun(&self) -> &'static str {
        if self.objects.is_some() { "objects" } else { "keys" }
    }

    /// Whether the restore has to find the moment before the deletion by itself.
    pub fn is_undelete(&self) -> bool {
        self.at
            .as_ref()
            .is_none_or(|at| at.snapshot.is_none() && at.revision.is_none() && at.time.is_none())
    }
}

impl RestoreKeysResult {
    pub const MAX_WARNINGS: usize = 16;
    pub const MAX_WARNING_LENGTH: usize = 1024;

    /// The number of keys that would be written, or were.
    pub fn written(&self) -> i64 {
        [&self.created, &self.overwritten, &self.repaired]
            .iter()
            .fold(0, |sum, group| sum.saturating_add(group.count))
    }
}

/// Keys with the same outcome. Their names may be secrets, so only `druidctl keys restore` shows them.
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
pub struct KeyGroup {
    /// The number of keys.
    #[serde(default, deserialize_with = "null_as_default")]
    pub count: i64,
}

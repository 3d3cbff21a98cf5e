//! `EtcdCopyBackupsTask`: copies backups from one store to another. An EtcdOpsTask can do the same.

use std::collections::BTreeMap;

use backup_basics::tolerant::null_as_default;
use k8s_openapi::api::core::v1::{LocalObjectReference, ResourceRequirements, Toleration};
use kube::{CustomResource, KubeSchema, core::Rule};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::{Condition, StoreSpec, TaskState, condition::conditions};
use crate::{
    duration::GoDuration,
    open_enum::open_enum,
    schema::{annotations, embedded, labels, object_name, resources},
};

/// Both stores of a copy are there.
fn stores_set() -> Rule {
    Rule::new(
        "has(self.sourceStore.provider) && self.sourceStore.provider != '' \
         && has(self.targetStore.provider) && self.targetStore.provider != ''",
    )
    .message("set the provider of sourceStore and of targetStore")
}

/// A copy goes from one place to another. The Secret counts too, since it may name the account.
fn stores_differ() -> Rule {
    let field = |store: &str, field: &str| format!("(has(self.{store}.{field}) ? self.{store}.{field} : '')");
    let secret = |store: &str| {
        format!(
            "(has(self.{store}.secretRef) && has(self.{store}.secretRef.name) ? self.{store}.secretRef.name : '')"
        )
    };
    let differs = |name: &str| format!("{} != {}", field("sourceStore", name), field("targetStore", name));
    let mut ways = ["provider", "container", "prefix", "endpointOverride"]
        .map(differs)
        .to_vec();
    ways.push(format!("{} != {}", secret("sourceStore"), secret("targetStore")));
    Rule::new(ways.join(" || "))
        .message("sourceStore and targetStore are the same place: change the container or prefix of one")
}

/// What to copy, and how much of it.
#[derive(Clone, CustomResource, Debug, Deserialize, JsonSchema, PartialEq, Serialize)]
#[kube(
    group = "druid.gardener.cloud",
    version = "v1alpha1",
    kind = "EtcdCopyBackupsTask",
    plural = "etcdcopybackupstasks",
    shortname = "ecbt",
    category = "druid",
    namespaced,
    status = "EtcdCopyBackupsTaskStatus",
    derive = "PartialEq",
    doc = "Copies backups from one store to another. Neither needs to belong to an Etcd.",
    validation = Rule::new("oldSelf.hasValue() || size(self.metadata.name) <= 56").optional_old_self(true).message(
        "the name must not be longer than 56 characters: the Job's name is derived from it"
    ),
    printcolumn(name = "State", type_ = "string", json_path = ".status.state"),
    printcolumn(name = "Progress", type_ = "string", json_path = ".status.progress"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(name = "Error", type_ = "string", json_path = ".status.lastError")
)]
#[serde(rename_all = "camelCase")]
pub struct EtcdCopyBackupsTaskSpec {
    /// As in a task with `etcdCopyBackups`.
    #[serde(flatten)]
    pub copy: EtcdCopyBackupsConfig,
}

/// Copies backups from one store to another. Needs no Etcd.
#[skip_serializing_none]
#[derive(Clone, Debug, Deserialize, KubeSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = stores_set(),
    validation = stores_differ()
)]
pub struct EtcdCopyBackupsConfig {
    /// Where backups are read.
    pub source_store: StoreSpec,
    /// Where backups are written.
    pub target_store: StoreSpec,
    /// Copies only backups that are at most this many days old. Unset copies all.
    #[schemars(range(min = 0, max = u32::MAX))]
    pub max_backup_age: Option<i64>,
    /// Copies at most this many backups, newest first. Unset copies all.
    #[schemars(range(min = 0, max = u32::MAX))]
    pub max_backups: Option<i64>,
    /// Waits for the final full snapshot of the source before copying.
    pub wait_for_final_snapshot: Option<WaitForFinalSnapshotSpec>,
    /// Reads each uploaded object back from the target. The source's objects, and those that the target had before, are
    /// always verified. Default: true.
    pub verify: Option<bool>,
    /// The ServiceAccount of the Job's pod, for stores that grant access by workload identity. Default: one without any
    /// rights, which is created for the task.
    #[schemars(schema_with = "object_name")]
    #[serde(default)]
    pub service_account_name: Option<String>,
    /// Extra labels for the Job's pod, for example to pass network policies.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "labels")]
    pub pod_labels: BTreeMap<String, String>,
    /// Annotations of the Job's pod, for example to keep a service mesh from adding its sidecar.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "annotations")]
    pub pod_annotations: BTreeMap<String, String>,
    /// Labels of the nodes that the Job's pod may run on, for example the node that contains a Local store.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "labels")]
    pub node_selector: BTreeMap<String, String>,
    /// Taints that the Job's pod tolerates.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "embedded::<Vec<Toleration>>", length(max = 64))]
    pub tolerations: Vec<Toleration>,
    /// Resources of the Job's container. Default: requests of 100m CPU and 192Mi memory.
    #[schemars(schema_with = "resources")]
    #[serde(default)]
    pub resources: Option<ResourceRequirements>,
    /// Secrets with which the image is pulled, besides those that Druid was installed with, and those of the task's Etcd.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub image_pull_secrets: Vec<LocalObjectReference>,
}

/// Whether and how long to wait for a final full snapshot.
#[skip_serializing_none]
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct WaitForFinalSnapshotSpec {
    /// Waits if true.
    pub enabled: bool,
    /// Longest wait. Unset or `0` waits as long as the task may run.
    pub timeout: Option<GoDuration>,
    /// What happens after that time: `Fail` or `Copy`. Default: `Fail` in an EtcdOpsTask, `Copy` in an
    /// EtcdCopyBackupsTask.
    pub on_timeout: Option<OnFinalSnapshotTimeout>,
}

open_enum! {
    /// What happens if no final snapshot comes.
    pub enum OnFinalSnapshotTimeout {
        /// The task fails.
        Fail,
        /// The snapshots that exist are copied.
        Copy,
    }
}

/// The state of the copy.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct EtcdCopyBackupsTaskStatus {
    /// The conditions of an EtcdOpsTask, and `Failed`.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "conditions::<16>")]
    pub conditions: Vec<Condition>,
    /// The generation that was last reconciled.
    pub observed_generation: Option<i64>,
    /// The last error, and what to do about it.
    #[schemars(length(max = 4096))]
    pub last_error: Option<String>,
    /// `Pending`, `InProgress`, `Succeeded`, `Failed` or `Rejected`.
    pub state: Option<TaskState>,
    /// Progress in a few words: `12 copied, 28 already present`.
    #[schemars(length(max = 256))]
    pub progress: Option<String>,
}

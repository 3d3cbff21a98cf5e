//! `status` of an Etcd.

use std::collections::BTreeMap;

use backup_basics::tolerant::null_as_default;
use k8s_openapi::apimachinery::pkg::{
    api::resource::Quantity,
    apis::meta::v1::{LabelSelector, Time},
};
use kube::Resource as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::{
    AutomaticDefragmentation, BootstrapWithExistingClusterStatus, DefaultSchedules, IntendedMember,
    KnownRevision, MAX_TASK_INTENTS, OtherNetworkPolicies, PodAddress, Recovery, Rollback, TaskIntent,
};
use crate::{
    open_enum::open_enum,
    schema::{embedded, quantity},
    v1alpha1::{
        BackupProof, BackupSecrets, Condition, EtcdMember, LastError, LastOperation, MemberRole,
        NewestBackups, condition::conditions,
    },
};

/// The observed state of an etcd cluster. Each field has one writer: etcd-controller (`observedGeneration`,
/// `etcd`, `lastOperation`, `lastErrors`, `selector`, `scaleSelector`, `memberRefs`, `intendedMembers`, `targetVersion`, `backupSecrets`, `certificatesExpireAt`,
/// `takeoverAwaitsUpgradeConsent`, `retained`, `defaultSchedules`, `defaultQuota`, `openPorts`, `otherNetworkPolicies`),
/// opstask-controller (`recovery`, `knownRevisions`, `taskIntents`, `defragmentation`, `backupProof`), compaction-controller (`localStoreNode`, its one
/// condition), custodian (all others).
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct EtcdStatus {
    /// The generation of the spec that was last carried out.
    pub observed_generation: Option<i64>,
    /// The StatefulSet that runs the members.
    pub etcd: Option<CrossVersionObjectReference>,
    /// The current conditions, one for each type.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "conditions::<32>")]
    pub conditions: Vec<Condition>,
    /// Errors of the last run.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 10))]
    pub last_errors: Vec<LastError>,
    /// What was last done to the Etcd.
    pub last_operation: Option<LastOperation>,
    /// Pods of the current revision.
    pub current_replicas: Option<i32>,
    /// Pods that exist.
    pub replicas: Option<i32>,
    /// Pods that are ready.
    pub ready_replicas: Option<i32>,
    /// Whether all wanted pods are ready and up to date.
    pub ready: Option<bool>,
    /// Deprecated and not written: see `selector`.
    #[schemars(schema_with = "embedded::<LabelSelector>")]
    #[serde(default)]
    pub label_selector: Option<LabelSelector>,
    /// The members, by name.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub members: Vec<EtcdMemberSummary>,
    /// The members that are meant to run now, by ordinal. During a change, they differ from `spec.replicas`.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub intended_members: Vec<IntendedMember>,
    /// The last `spec.replicas` other than 0, with which `druidctl wake` ends a hibernation.
    pub awake_replicas: Option<i32>,
    /// Set while a change is rolled back because a member failed with it, or should be rolled back but can't be.
    pub rollback: Option<Rollback>,
    /// The EtcdMember objects of this Etcd, in the same namespace.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 32),
        extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"])
    )]
    pub member_refs: Vec<EtcdMemberRef>,
    /// Whether all members serve their peers with TLS.
    #[serde(rename = "peerUrlTLSEnabled")]
    pub peer_url_tls_enabled: Option<bool>,
    /// Selects the pods of the members.
    #[schemars(length(max = 1024))]
    pub selector: Option<String>,
    /// Selects the same pods, for the scale subresource. Its last term excludes no pod, and shows that the CRD has Druid's
    /// fields. The default selects no pod.
    #[schemars(length(max = 1024))]
    pub scale_selector: Option<String>,
    /// The result of joining an existing cluster. Removed when the old members have left both the spec and the cluster.
    pub bootstrap_with_existing_cluster: Option<BootstrapWithExistingClusterStatus>,
    /// Members that serve, of those wanted: `2/3`.
    #[schemars(length(max = 16))]
    pub members_ready: Option<String>,
    /// ID of the etcd cluster, in hexadecimal. Once set it is never removed, so that a cluster isn't
    /// bootstrapped twice.
    #[serde(rename = "clusterID")]
    #[schemars(length(max = 16))]
    pub cluster_id: Option<String>,
    /// Lowest version of etcd that a member runs.
    #[schemars(length(max = 64))]
    pub version: Option<String>,
    /// Version of etcd that the members change to, until all of them run it.
    #[schemars(length(max = 64))]
    pub target_version: Option<String>,
    /// Everything written up to then is in a backup.
    pub last_backup_time: Option<Time>,
    /// The newest chain of snapshots.
    pub newest_backups: Option<NewestBackups>,
    /// What the Secrets of `spec.backup` contain. The conditions on backups compare the newest chain with it.
    pub backup_secrets: Option<BackupSecrets>,
    /// The volumes that the members have. Absent if they aren't known.
    pub volumes: Option<VolumesSummary>,
    /// Whether a majority has served since the cluster was created or woke up.
    pub had_quorum: Option<bool>,
    /// The earliest expiry of the certificates that `TLSReady` covers.
    pub certificates_expire_at: Option<Time>,
    /// True while a takeover from etcd-druid needs the annotation `druid.gardener.cloud/allow-etcd-upgrade`.
    pub takeover_awaits_upgrade_consent: Option<bool>,
    /// Druid's labels and annotations of this Etcd, which are put back if Gardener replaces them.
    pub retained: Option<Retained>,
    /// The reason of the condition that needs attention most; that of `Ready` if none does.
    #[schemars(length(max = 1024))]
    pub reason: Option<String>,
    /// Set while a task recovers the cluster from the loss of its quorum.
    pub recovery: Option<Recovery>,
    /// What the last `quorumLossRecovery` without a source has found. The next recovery discards no later revisions.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub known_revisions: Vec<KnownRevision>,
    /// The newest tasks with `spec.intentGeneration`, oldest first. They don't run again if they are created again.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = MAX_TASK_INTENTS))]
    pub task_intents: Vec<TaskIntent>,
    /// The schedules that apply where the spec names none. Without them, the Etcd has the defaults that all Etcds share.
    pub default_schedules: Option<DefaultSchedules>,
    /// The quota that applies while the spec names none. It follows the size of the volumes. Without this field, 8Gi
    /// applies.
    #[schemars(schema_with = "quantity")]
    #[serde(default)]
    pub default_quota: Option<Quantity>,
    /// The ports without TLS that pods of all namespaces can reach, until `spec.networkPolicy` is set.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 2))]
    pub open_ports: Vec<i32>,
    /// Set while NetworkPolicies besides Druid's isolate members.
    pub other_network_policies: Option<OtherNetworkPolicies>,
    /// The last defragmentation by schedule or by size.
    pub defragmentation: Option<AutomaticDefragmentation>,
    /// Whether the backups are proven to restore.
    pub backup_proof: Option<BackupProof>,
    /// The Secrets that have Druid's finalizer because this Etcd references them, or they contain its managed CAs.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(max = 253)))]
    pub protected_secrets: Vec<String>,
    /// With a Local store: the node that holds the newest backups. Jobs run there while no member is running.
    #[schemars(length(max = 253))]
    pub local_store_node: Option<String>,
}

/// What an admission policy needs to tell whether an edit replaces volumes. Claims that have no volume yet don't count.
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumesSummary {
    /// Their storage classes, with `-` for none.
    #[serde(default, deserialize_with = "null_as_default")]
    #[schemars(length(max = 32), inner(length(max = 253)))]
    pub storage_classes: Vec<String>,
    /// The largest size that a claim has both requested and got, in bytes.
    #[serde(default, deserialize_with = "null_as_default")]
    pub largest_size: i64,
}

/// What users have told Druid in the metadata of the Etcd.
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
pub struct Retained {
    /// These come back whenever they are removed, unless their value is empty.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// These come back if they are removed together with `druid.gardener.cloud/retained`.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
}

/// An object, without its namespace.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct CrossVersionObjectReference {
    /// Kind of the object.
    #[schemars(length(max = 63))]
    pub kind: Option<String>,
    /// Name of the object.
    #[schemars(length(max = 253))]
    pub name: Option<String>,
    /// Group and version of the object.
    #[schemars(length(max = 253))]
    pub api_version: Option<String>,
}

/// An EtcdMember of this Etcd, with the fields of a `CrossVersionObjectReference`.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct EtcdMemberRef {
    /// Name of the EtcdMember.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// `EtcdMember`. Releases up to 0.3.0 leave it out.
    #[schemars(length(max = 63))]
    pub kind: Option<String>,
    /// Group and version of the EtcdMember. Releases up to 0.3.0 leave it out.
    #[schemars(length(max = 253))]
    pub api_version: Option<String>,
}

impl EtcdMemberRef {
    pub fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            kind: Some(EtcdMember::kind(&()).into_owned()),
            api_version: Some(EtcdMember::api_version(&()).into_owned()),
        }
    }
}

/// A member, in short.
#[skip_serializing_none]
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct EtcdMemberSummary {
    /// Name of the member.
    #[serde(default, deserialize_with = "null_as_default")]
    #[schemars(length(max = 253))]
    pub name: String,
    /// ID of the member in etcd, in hexadecimal.
    #[schemars(length(max = 16))]
    pub id: Option<String>,
    /// `Leader`, `Follower` or `Learner`; older objects have `Member` for both of the latter.
    pub role: Option<MemberRole>,
    /// `Ready`, `NotReady` or `Unknown`.
    pub status: MemberStatus,
    /// The reason for the status, as one word.
    #[serde(default, deserialize_with = "null_as_default")]
    #[schemars(length(max = 1024))]
    pub reason: String,
    /// When `status` last changed.
    pub last_transition_time: Option<Time>,
    /// The address of the member's pod. While it is new, Druid uses it in place of what DNS says.
    pub address: Option<PodAddress>,
}

open_enum! {
    /// Whether a member serves.
    pub enum MemberStatus {
        /// The member serves.
        Ready,
        /// The member doesn't serve.
        NotReady,
        /// It isn't known whether the member serves.
        Unknown,
    }
}

//! `Etcd`: an etcd cluster with its backups.

mod advertised_urls;
mod backup;
mod bootstrap;
mod config;
mod defaults;
mod edits;
mod external_members;
mod intended_members;
mod maintenance;
mod network_policy;
mod restore_from;
mod rollback;
mod rules;
mod schedules;
mod status;
mod tasks;
mod tls;

use std::{collections::BTreeMap, net::IpAddr};

pub use advertised_urls::{
    AdditionalAdvertisePeerUrls, AdditionalAdvertisedUrls, AdditionalUrls, MemberUrls,
};
pub use backup::{
    BackupSpec, CompressionPolicy, CompressionSpec, EncryptionSpec, GarbageCollectionPolicy,
    LeaderElectionSpec, RevisionAfterRestore, ScratchVolumeSpec, SecondarySpec, SignaturePolicy, SigningSpec,
    SnapshotCompactionSpec,
};
pub use bootstrap::{BootstrapMember, BootstrapWithExistingClusterSpec, BootstrapWithExistingClusterStatus};
pub use config::{
    ClientServiceConfig, EtcdConfig, FreelistType, IpFamilyPolicy, MetricsLevel, ServiceType,
    TrafficDistribution,
};
pub use external_members::{EndpointsDiscovery, ExternallyManagedMembers};
pub use intended_members::{IntendedMember, IntendedRole, MembershipChange};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::core::v1::{Affinity, LocalObjectReference, Toleration, TopologySpreadConstraint, Volume},
    apimachinery::pkg::{
        api::resource::Quantity,
        apis::meta::v1::{LabelSelector, Time},
    },
};
use kube::{CustomResource, KubeSchema};
pub use maintenance::{InvalidTime, MaintenanceSpec, TimeWindow};
pub use network_policy::{NetworkPolicyConfig, OtherNetworkPolicies, OtherPoliciesState};
pub use restore_from::RestoreFromSpec;
pub use rollback::{Rollback, RollbackState};
pub use schedules::DefaultSchedules;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
pub use status::{
    CrossVersionObjectReference, EtcdMemberRef, EtcdMemberSummary, EtcdStatus, MemberStatus, Retained,
    VolumesSummary,
};
pub use tasks::{
    AutomaticDefragmentation, KnownRevision, MAX_TASK_INTENTS, Recovery, RecoveryPhase, TaskIntent,
};
pub use tls::{
    IssuerReference, ManagedTls, PeerTlsConfig, SecretKeyReference, StewardTlsConfig, TlsConfig,
    UnusedSecretReference,
};

use backup_basics::tolerant::null_as_default;

use crate::{
    open_enum::open_enum,
    schema::{annotations, embedded, labels, object_name, pull_secrets, quantity, storage_class, volumes},
};

/// How long a new [`PodAddress`] is used in place of the pod's name, because DNS may not have it yet. `CoreDNS` keeps
/// an answer for 30 seconds, and a cache on the node as long again.
const POD_ADDRESS_VALIDITY: SignedDuration = SignedDuration::from_secs(90);

/// The wanted state of an etcd cluster.
#[skip_serializing_none]
#[derive(Clone, CustomResource, Debug, Default, Deserialize, KubeSchema, PartialEq, Serialize)]
#[kube(
    group = "druid.gardener.cloud",
    version = "v1alpha1",
    kind = "Etcd",
    plural = "etcds",
    category = "druid",
    namespaced,
    status = "EtcdStatus",
    derive = "PartialEq",
    doc = "An etcd cluster with its backups.",
    validation = rules::name_form(),
    validation = rules::name_length(),
    validation = rules::CLIENT_URLS.are_of_members(),
    validation = rules::PEER_URLS.are_of_members(),
    validation = rules::EARLIER_PEER_URLS.are_of_members(),
    validation = rules::existing_members_have_other_names(),
    validation = edits::restore_source_only_for_new_clusters(),
    validation = edits::bootstrap_fixed_while_joining(),
    validation = edits::port_changes_in_hibernation("etcd.clientPort", 2379),
    validation = edits::port_changes_in_hibernation("etcd.wrapperPort", 9095),
    validation = edits::port_changes_in_hibernation("backup.port", 8080),
    scale(
        spec_replicas_path = ".spec.replicas",
        status_replicas_path = ".status.replicas",
        label_selector_path = ".status.scaleSelector"
    ),
    printcolumn(
        name = "Quorate",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].status"#,
        description = "whether a majority of the members serves"
    ),
    printcolumn(
        name = "Members",
        type_ = "string",
        json_path = ".status.membersReady",
        description = "serving members / desired members"
    ),
    printcolumn(
        name = "Backup",
        type_ = "date",
        json_path = ".status.lastBackupTime",
        description = "age of the newest state that the backups can restore"
    ),
    printcolumn(
        name = "Version",
        type_ = "string",
        json_path = ".status.version",
        description = "lowest etcd version among the members"
    ),
    printcolumn(
        name = "Reason",
        type_ = "string",
        json_path = ".status.reason",
        description = "reason of the most urgent problem"
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(
        name = "Replicas",
        type_ = "integer",
        json_path = ".spec.replicas",
        description = "desired number of members",
        priority = 1
    ),
    printcolumn(
        name = "All Ready",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="AllMembersReady")].status"#,
        priority = 1
    ),
    printcolumn(
        name = "Updated",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="AllMembersUpdated")].status"#,
        priority = 1
    ),
    printcolumn(
        name = "Backup Ready",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="BackupReady")].status"#,
        priority = 1
    ),
    printcolumn(
        name = "Cluster ID",
        type_ = "string",
        json_path = ".status.clusterID",
        priority = 1
    ),
    printcolumn(
        name = "Target Version",
        type_ = "string",
        json_path = ".status.targetVersion",
        description = "etcd version that the members are changing to",
        priority = 1
    ),
    printcolumn(
        name = "Operation",
        type_ = "string",
        json_path = ".status.lastOperation.state",
        priority = 1
    )
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = edits::immutable("memberNamePrefix", "members can't be renamed"),
    validation = edits::immutable("volumeClaimTemplate", "the volumes' names depend on it"),
    validation = edits::peer_port_is_fixed(),
    validation = edits::authentication_ends_explicitly(),
    validation = rules::ports_differ(),
    validation = rules::quota_fits_volume(),
    validation = rules::few_replicas_at_creation(),
    validation = rules::few_replicas_at_change(),
    validation = rules::CLIENT_URLS.are_within_replicas(),
    validation = rules::PEER_URLS.are_within_replicas(),
    validation = rules::EARLIER_PEER_URLS.are_within_replicas(),
    validation = rules::mounts_have_volumes("etcd"),
    validation = rules::mounts_have_volumes("backup"),
    validation = external_members::ADDRESSES.are_the_replicas(),
    validation = external_members::ADDRESSES.stay_set_or_unset(),
    validation = external_members::EARLIER_ADDRESSES.are_the_replicas(),
    validation = external_members::EARLIER_ADDRESSES.stay_set_or_unset(),
    validation = external_members::have_one_field(),
    validation = rules::data_has_one_origin(),
    validation = edits::bootstrap_only_at_creation()
)]
pub struct EtcdSpec {
    /// Prefix of the members' names in etcd and of the names of their EtcdMembers and Leases:
    /// `<prefix>-<pod>`. Can't be set, changed or removed later.
    #[schemars(length(max = 63))]
    #[x_kube(validation = rules::dns_label())]
    pub member_name_prefix: Option<String>,
    /// Deprecated and ignored: pods are selected by labels of Druid's own.
    #[schemars(schema_with = "embedded::<LabelSelector>")]
    #[serde(default)]
    pub selector: Option<LabelSelector>,
    /// Labels of the pods. Druid's own take precedence.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "labels")]
    pub labels: BTreeMap<String, String>,
    /// Annotations of the pods, and of compaction pods (without the one that forbids eviction).
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "annotations")]
    pub annotations: BTreeMap<String, String>,
    /// How etcd runs.
    #[serde(default, deserialize_with = "null_as_default")]
    pub etcd: EtcdConfig,
    /// How the cluster is backed up.
    #[serde(default, deserialize_with = "null_as_default")]
    pub backup: BackupSpec,
    /// The backups that a new Etcd begins with. No member serves until they are restored. Not used if the Etcd has data
    /// or backups of its own. Can be corrected until the cluster has formed, and removed at any time.
    pub restore_from: Option<RestoreFromSpec>,
    /// The Jobs that compact and delete the backups.
    pub jobs: Option<JobsSpec>,
    /// Settings that etcd and its backup share.
    pub shared_config: Option<SharedConfig>,
    /// Who may connect to etcd's ports without TLS. Default: only pods in the Etcd's namespace, unless the cluster existed before
    /// Druid 0.6.0, or was taken over or joined. Those stay open until this field is set. If another NetworkPolicy isolates
    /// the members, Druid admits only the Etcd's own pods, its controllers and `from`.
    pub network_policy: Option<NetworkPolicyConfig>,
    /// Where pods may run.
    pub scheduling_constraints: Option<SchedulingConstraints>,
    /// Number of members: up to 9, or 0 to hibernate. An even number survives no more failures than the odd one below it.
    /// Members are added and removed without an outage, the last one first.
    pub replicas: i32,
    /// Priority class of the pods. Default: none.
    #[schemars(schema_with = "object_name")]
    #[serde(default)]
    pub priority_class_name: Option<String>,
    /// The ServiceAccount of the members and of their Jobs. It has the name of the Etcd.
    pub service_account: Option<ServiceAccountConfig>,
    /// Secrets with which the images of the members, their Jobs and druidctl's pods are pulled, besides those that Druid was
    /// installed with. A change replaces the pods.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "pull_secrets")]
    pub image_pull_secrets: Vec<LocalObjectReference>,
    /// Storage class of the volumes. Default: the cluster's. `-` asks for prepared volumes without a class. With another
    /// class, the members get new volumes one after the other, and the old claims are deleted. Removing the field leaves the
    /// volumes as they are.
    #[schemars(schema_with = "storage_class")]
    #[serde(default)]
    pub storage_class: Option<String>,
    /// Size of each member's volume. Default: 16Gi. At least `etcd.quota`. Twice that plus 512Mi leaves room for etcd's
    /// write-ahead log, and for defragmentation and restore. Volumes grow in place if their class allows it. With a lower
    /// size, the members get new volumes one after the other, if the data fits.
    #[schemars(schema_with = "quantity")]
    #[serde(default)]
    pub storage_capacity: Option<Quantity>,
    /// Name of the volume claim template. Default: the Etcd's name. Can't be set, changed or removed later.
    #[schemars(length(max = 63))]
    #[x_kube(validation = rules::dns_label())]
    pub volume_claim_template: Option<String>,
    /// What becomes of the members' PersistentVolumeClaims when the Etcd is deleted or scaled in.
    pub persistent_volume_claim_retention_policy: Option<VolumeClaimRetentionPolicy>,
    /// When Druid may make changes on its own.
    pub maintenance: Option<MaintenanceSpec>,
    /// Runs the containers as root. Default: false, they run as user and group 65532, or as the platform assigns.
    pub run_as_root: Option<bool>,
    /// Further volumes of the pods, for `etcd.volumeMounts` and `backup.volumeMounts`. The installation's policy says which
    /// kinds are allowed.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "volumes")]
    pub volumes: Vec<Volume>,
    /// The earlier form of `etcd.externallyManagedMembers.addresses`.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(max = 253)), extend("x-kubernetes-list-type" = "set"))]
    pub externally_managed_member_addresses: Vec<String>,
}

/// Settings that etcd and its backup share.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = rules::retention_of_revisions(), validation = rules::retention_of_time())]
pub struct SharedConfig {
    /// What `autoCompactionRetention` counts: `periodic` (time) or `revision`. Default: `periodic`.
    pub auto_compaction_mode: Option<CompactionMode>,
    /// How much history etcd keeps: a duration like `30m` or a number of revisions, by mode. Default: `30m`,
    /// which mode `revision` interprets as 1.8 × 10¹² revisions: like `0`, that keeps all history.
    #[schemars(length(max = 32))]
    pub auto_compaction_retention: Option<String>,
}

open_enum! {
    /// What the retention of etcd's history counts.
    pub enum CompactionMode {
        /// Time.
        Periodic = "periodic",
        /// Revisions.
        Revision = "revision",
    }
}

/// Where pods may run.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SchedulingConstraints {
    /// Affinity of the pods. Without `podAffinity`, `podAntiAffinity` and `topologySpreadConstraints`, the members of
    /// a new Etcd prefer different nodes and zones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "embedded::<Affinity>")]
    pub affinity: Option<Affinity>,
    /// How pods spread over the topology. Default: none.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "embedded::<Vec<TopologySpreadConstraint>>")]
    pub topology_spread_constraints: Vec<TopologySpreadConstraint>,
    /// Taints that the members and their Jobs tolerate. Default: none.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "embedded::<Vec<Toleration>>", length(max = 64))]
    pub tolerations: Vec<Toleration>,
}

/// The ServiceAccount of an Etcd.
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
pub struct ServiceAccountConfig {
    /// Annotations of the ServiceAccount, such as that of a cloud identity. A change replaces the pods.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "annotations")]
    pub annotations: BTreeMap<String, String>,
}

/// The Jobs that compact and delete the backups.
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct JobsSpec {
    /// Labels of the Jobs and their pods. They override `spec.labels`. Druid's own take precedence.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "labels")]
    pub labels: BTreeMap<String, String>,
    /// Annotations of the Jobs and their pods. They override `spec.annotations`.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "annotations")]
    pub annotations: BTreeMap<String, String>,
}

/// The IP address of a pod.
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
pub struct PodAddress {
    /// `status.podIP` of the pod.
    #[schemars(length(max = 45))]
    pub ip: String,
    /// When it was first seen.
    pub since: Time,
}

impl PodAddress {
    /// Until when the address is used in place of the pod's name. Afterwards DNS decides again, because the pod may
    /// have got another address while no controller ran to report it.
    pub fn expiry(&self) -> Timestamp {
        self.since
            .0
            .checked_add(POD_ADDRESS_VALIDITY)
            .unwrap_or(Timestamp::MIN)
    }

    /// The address, if it is to be used at this time.
    pub fn ip_at(&self, now: Timestamp) -> Option<IpAddr> {
        self.ip.parse().ok().filter(|_| now < self.expiry())
    }
}

/// What becomes of the members' PersistentVolumeClaims, in the words of a StatefulSet.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeClaimRetentionPolicy {
    /// When the Etcd is deleted. An Etcd with a store keeps its claims unless `BackupReady` is True. Default: `Retain`.
    pub when_deleted: Option<VolumeClaimRetention>,
    /// When a member has left the cluster because `replicas` was decreased. An Etcd that hibernates keeps its claims in
    /// any case. Default: `Retain`, unless the installation has `deleteClaimsWhenScaled`.
    pub when_scaled: Option<VolumeClaimRetention>,
}

open_enum! {
    /// What becomes of a PersistentVolumeClaim.
    pub enum VolumeClaimRetention {
        /// The claim stays, with its volume.
        Retain,
        /// It is deleted. Its volume too, unless the volume has the reclaim policy `Retain`.
        Delete,
    }
}

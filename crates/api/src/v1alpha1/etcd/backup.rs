//! `spec.backup`: how the cluster is backed up.

use backup_basics::tolerant::null_as_default;
use k8s_openapi::{
    api::core::v1::{EnvVar, ResourceRequirements, VolumeMount},
    apimachinery::pkg::api::resource::Quantity,
};
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::{StewardTlsConfig, rules};
use crate::{
    duration::GoDuration,
    open_enum::open_enum,
    schedule::CronSchedule,
    schema::{env, image, object_name, quantity, resources, volume_mounts},
    v1alpha1::{ProofSpec, SecretReference, StoreSpec},
};

/// How the cluster is backed up, and how the steward that does it runs.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, KubeSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = rules::collection_slower_than_deltas(),
    validation = rules::some_backups_are_kept(),
    validation = rules::secondary_copies_a_store(),
    validation = rules::secondary_is_another_place(),
    validation = rules::empty_start_has_no_secondary(),
    validation = rules::signatures_have_a_key()
)]
pub struct BackupSpec {
    /// Port of the steward's HTTP API. Default: 8080.
    #[schemars(range(min = 1, max = 65535))]
    pub port: Option<i32>,
    /// Certificates of the steward's ports. If unset, Druid issues them.
    pub tls: Option<StewardTlsConfig>,
    /// Image of the steward, also in Jobs. It may be of the previous release. The launcher always comes from the default
    /// image. Default: the operator's.
    #[schemars(schema_with = "image")]
    #[serde(default)]
    pub image: Option<String>,
    /// Where backups are kept. Unset turns backups off.
    pub store: Option<StoreSpec>,
    /// A second place, into which the backups are copied.
    pub secondary: Option<SecondarySpec>,
    /// Signs snapshots, and refuses those without a valid signature. Unset: snapshots aren't signed.
    pub signing: Option<SigningSpec>,
    /// Encrypts snapshots with age before they leave the pod. Unset: they aren't encrypted.
    pub encryption: Option<EncryptionSpec>,
    /// Resources of the steward's container. Default: requests of 50m CPU and 128Mi memory, no limits.
    #[schemars(schema_with = "resources")]
    #[serde(default)]
    pub resources: Option<ResourceRequirements>,
    /// A volume for the temporary files of each member and each compaction Job. Default: an `emptyDir`, which counts
    /// as the pod's ephemeral storage. Set it if the kubelet measures that by project quotas: waiting delta snapshots
    /// count towards the limit then.
    pub scratch_volume: Option<ScratchVolumeSpec>,
    /// When stored snapshots are compacted by a Job, and with which resources.
    pub snapshot_compaction: Option<SnapshotCompactionSpec>,
    /// Schedule and resources of the Job that test-restores the backups.
    pub proof: Option<ProofSpec>,
    /// When full snapshots are taken. Default: every hour, at the minute in `status.defaultSchedules`, or else at minute 0.
    /// Ranges may wrap, like `22-4`.
    pub full_snapshot_schedule: Option<CronSchedule>,
    /// Which old backups are deleted. `LimitBased`, the default, keeps the newest ones. `Exponential` keeps all full
    /// snapshots of the current hour, and the last one of each hour of today, of the 7 days before, and of the 4
    /// weeks before those, in UTC.
    pub garbage_collection_policy: Option<GarbageCollectionPolicy>,
    /// How many scheduled full snapshots `LimitBased` keeps. Other full snapshots are counted separately, and never
    /// replace these. Default: 7, and one of each day for 30 days unless `deltaSnapshotRetentionPeriod` is set.
    #[serde(rename = "maxBackupsLimitBasedGC")]
    #[schemars(range(min = 0))]
    pub max_backups_limit_based_gc: Option<i32>,
    /// How often old backups are deleted. Default: 1m. With less than 1s, they are never deleted.
    pub garbage_collection_period: Option<GoDuration>,
    /// How often changes are saved as a delta snapshot. Less than 1s turns periodic deltas off. Default: 20s.
    pub delta_snapshot_period: Option<GoDuration>,
    /// Size of the changes in memory at which a delta snapshot is taken before the period has passed. Default: 100Mi,
    /// also with 0. The size is that before compression.
    #[schemars(schema_with = "quantity")]
    #[serde(default)]
    pub delta_snapshot_memory_limit: Option<Quantity>,
    /// How far back any second can be restored. The delta snapshots of this time are kept, with the full snapshots that they
    /// need. Default: 7 days, but no further than `maxBackupsLimitBasedGC` reaches, if that is set. Only the default drops
    /// redundant full snapshots, and gives way when the store is full.
    pub delta_snapshot_retention_period: Option<GoDuration>,
    /// How snapshots are compressed.
    pub compression: Option<CompressionSpec>,
    /// The revision after a restore by Druid itself. `Raise`: the cluster continues beyond any revision that
    /// a client can have seen, and all revisions before are compacted, so that watches and caches notice the
    /// restore. `Keep`: it continues at the revision of the backup, and watches that are ahead of it miss
    /// events. Default: `Raise`.
    pub revision_after_restore: Option<RevisionAfterRestore>,
    /// Restores the backups also if etcd's authentication may have been enabled only after their full snapshot.
    /// Anybody can read the data then, until you enable it again. Default: false.
    pub restore_without_authentication: Option<bool>,
    /// Lets a single member start as an empty cluster if its data is gone and there is no backup. Default: false, it
    /// waits for you. It also waits if its data is damaged, or if the store can't be read or lacks backups that it had.
    pub start_empty_if_data_lost: Option<bool>,
    /// Makes etcd serve profiling data under `/debug/pprof/` at its client port. Default: false.
    pub enable_profiling: Option<bool>,
    /// Longest time that a snapshot may take. Default: 15m.
    pub etcd_snapshot_timeout: Option<GoDuration>,
    /// Ignored: the steward beside etcd's leader takes the backups.
    pub leader_election: Option<LeaderElectionSpec>,
    /// Further environment variables of the steward, and of the Jobs that work on the backups.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "env")]
    pub env: Vec<EnvVar>,
    /// Where the steward and the backup Jobs mount `spec.volumes`.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "volume_mounts")]
    pub volume_mounts: Vec<VolumeMount>,
}

/// A generic ephemeral volume: its claim is created and deleted with the pod.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, KubeSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ScratchVolumeSpec {
    /// Size of the volume. A member needs room for a compressed full snapshot and 512Mi, a compaction for the
    /// uncompressed database with its deltas. Default: 16Gi.
    #[schemars(schema_with = "quantity")]
    #[x_kube(validation = rules::at_least("16Mi", "a full snapshot must fit on the volume"))]
    #[serde(default)]
    pub storage_capacity: Option<Quantity>,
    /// Storage class of the volume. Default: the cluster's.
    #[schemars(schema_with = "object_name")]
    #[serde(default)]
    pub storage_class: Option<String>,
}

impl ScratchVolumeSpec {
    pub fn storage_capacity(&self) -> Quantity {
        let wanted = self.storage_capacity.clone();
        wanted.unwrap_or_else(|| Quantity("16Gi".to_owned()))
    }
}

/// A second store that the backups are copied to, so that the loss of either store loses nothing. Old backups
/// are deleted there by the same policy.
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SecondarySpec {
    /// The second store, with its own credentials.
    pub store: StoreSpec,
    /// How often missing backups are copied to it. Default: 1h.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sync_period: Option<GoDuration>,
}

/// How snapshots are signed: each one gets a manifest with its size, its hash and what a restore needs, and
/// an HMAC-SHA-256 of the manifest.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SigningSpec {
    /// Secret with the keys, each of at least 32 bytes. An entry's name is the key's ID. The last one by name
    /// signs, all of them are accepted: to change the key, add an entry whose name sorts after the others.
    pub secret_ref: Option<SecretReference>,
    /// Which signatures are required before a snapshot is restored, compacted or copied. `Required`: every
    /// snapshot must be signed with one of the keys. `IfPresent`: unsigned snapshots are used too. `Ignore`:
    /// signatures aren't checked. Default: `Required`.
    pub policy: Option<SignaturePolicy>,
}

impl SigningSpec {
    /// The name of the Secret with the keys, if there is one.
    pub fn secret_name(&self) -> Option<&str> {
        let name = self.secret_ref.as_ref()?.name.as_deref();
        name.filter(|name| !name.is_empty())
    }
}

/// The keys that encrypt snapshots.
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct EncryptionSpec {
    /// Secret with key files from `age-keygen`. The last entry by name encrypts, and all decrypt.
    pub secret_ref: SecretReference,
}

impl EncryptionSpec {
    pub fn secret_name(&self) -> &str {
        self.secret_ref.name.as_deref().unwrap_or_default()
    }
}

open_enum! {
    /// The revision after a restore.
    pub enum RevisionAfterRestore {
        /// Beyond any revision that a client can have seen. All revisions before are compacted.
        Raise,
        /// The revision of the backup.
        Keep,
    }
}

open_enum! {
    /// Which signatures of snapshots are required.
    pub enum SignaturePolicy {
        /// Only signed snapshots are used.
        Required,
        /// Snapshots without a signature are used too.
        IfPresent,
        /// Signatures aren't checked.
        Ignore,
    }
}

/// When stored snapshots are compacted by a Job, and with which resources.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotCompactionSpec {
    /// Resources of the Job's container. Default: requests of 100m CPU and 192Mi memory.
    #[schemars(schema_with = "resources")]
    #[serde(default)]
    pub resources: Option<ResourceRequirements>,
    /// Compacts when this many revisions are in delta snapshots. Default: the operator's, 1000000.
    #[schemars(range(min = 1))]
    pub events_threshold: Option<i64>,
    /// Takes a full snapshot, instead of compacting, when this many revisions are in delta snapshots.
    /// Default: the operator's, 3000000.
    #[schemars(range(min = 1))]
    pub trigger_full_snapshot_threshold: Option<i64>,
    /// Compacts when the delta snapshots since the last full one have this size. Default: the operator's, which is twice
    /// the size of the database, and at least 512Mi.
    #[schemars(schema_with = "quantity")]
    #[serde(default)]
    pub delta_size_threshold: Option<Quantity>,
}

/// How snapshots are compressed.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct CompressionSpec {
    /// Compresses if true. Default: true.
    pub enabled: Option<bool>,
    /// `gzip`, `zlib`, `lzw` or `zstd`. Default: `zstd`, which etcd-backup-restore can't read. During a
    /// takeover or a hand-back, the default is `gzip`.
    pub policy: Option<CompressionPolicy>,
}

/// How the steward determines the member that takes the backups.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LeaderElectionSpec {
    /// How often the steward checks which member leads. Default: 5s.
    pub reelection_period: Option<GoDuration>,
    /// Longest time that this check may take. Default: 5s.
    pub etcd_connection_timeout: Option<GoDuration>,
}

open_enum! {
    /// Which old backups are deleted.
    pub enum GarbageCollectionPolicy {
        /// Keeps fewer the older they get.
        Exponential,
        /// Keeps the newest ones.
        LimitBased,
    }
}

open_enum! {
    /// How snapshots are compressed.
    pub enum CompressionPolicy {
        /// gzip.
        Gzip = "gzip",
        /// LZW, for stores whose snapshots have it already.
        Lzw = "lzw",
        /// zlib.
        Zlib = "zlib",
        /// Zstandard, which etcd-backup-restore can't read.
        Zstd = "zstd",
    }
}

//! What a field means when it isn't set. The CRD carries no defaults, so this is their one place. Those that
//! differ between Etcds are in `schedules.rs`.

use std::time::Duration;

use backup_basics::defaults;
use k8s_openapi::{api::core::v1::ResourceRequirements, apimachinery::pkg::api::resource::Quantity};

use super::{
    BackupSpec, CompactionMode, CompressionPolicy, Etcd, EtcdConfig, EtcdSpec, FreelistType,
    GarbageCollectionPolicy, MetricsLevel, RevisionAfterRestore, TimeWindow, VolumeClaimRetention,
    VolumeClaimRetentionPolicy,
};
use crate::{
    duration::{GoDuration, InvalidDuration},
    quantity::{self, InvalidQuantity},
    schedule::{CronSchedule, InvalidSchedule, Schedule},
    v1alpha1::{LastOperationType, StoreProvider, StoreSpec, UnknownStoreProvider},
};

fn quantity_or(value: Option<&Quantity>, default: u64) -> Result<u64, InvalidQuantity> {
    value.map_or(Ok(default), quantity::bytes)
}

fn duration_or(value: Option<&GoDuration>, default: Duration) -> Result<Duration, InvalidDuration> {
    value.map_or(Ok(default), GoDuration::parse)
}

pub(super) fn schedule_or(value: Option<&CronSchedule>, default: &str) -> Result<Schedule, InvalidSchedule> {
    value.map_or_else(|| CronSchedule::new(default).parse(), CronSchedule::parse)
}

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const DEFAULT_STORAGE_CAPACITY: u64 = 16 * GIB;

impl EtcdSpec {
    /// What etcd's write-ahead log takes of a volume: five files of 64 MB, the next one, and those that wait to be purged.
    pub const LOG_SIZE: u64 = 512 * MIB;
    /// What the log of a new data directory takes: its first file, and the next one.
    pub const NEW_LOG_SIZE: u64 = 128 * MIB;
    /// The largest size that etcd recommends, and etcd-druid's default. It applies until Druid has chosen a default.
    pub const MAX_DEFAULT_QUOTA: u64 = 8 * GIB;

    /// The user's resources of etcd or the steward, or requests that suit a small cluster.
    pub fn container_resources(wanted: Option<&ResourceRequirements>) -> ResourceRequirements {
        let request = |name: &str, amount: &str| (name.to_owned(), Quantity(amount.to_owned()));
        wanted.cloned().unwrap_or_else(|| ResourceRequirements {
            requests: Some([request("cpu", "50m"), request("memory", "128Mi")].into()),
            ..ResourceRequirements::default()
        })
    }

    /// The size of volumes for a quota. Defragmentations and restores write a second copy of the database.
    pub fn advised_storage_capacity(quota: u64) -> u64 {
        quota.saturating_mul(2).saturating_add(Self::LOG_SIZE)
    }

    /// The bytes of each volume that a full-grown log leaves to the database. etcd stops if the database takes more.
    pub fn room_for_database(&self) -> Result<u64, InvalidQuantity> {
        Ok(self.storage_capacity()?.saturating_sub(Self::LOG_SIZE))
    }

    /// The bytes of an empty volume on which a restored database starts. `None` if the spec's size wouldn't even hold a new log:
    /// the volumes of a cluster that runs are then larger than requested, by an unknown amount.
    pub fn room_for_restore(&self) -> Option<u64> {
        let room = self.storage_capacity().ok()?.saturating_sub(Self::NEW_LOG_SIZE);
        (room > 0).then_some(room)
    }

    /// The value of `storageClass` for volumes without a class, as in Helm charts.
    pub const NO_STORAGE_CLASS: &str = "-";

    /// `storageClassName` of the claims. `None` is the default class, and an empty name is no class.
    pub fn claim_class(&self) -> Option<&str> {
        match self.storage_class.as_deref()? {
            "" => None,
            Self::NO_STORAGE_CLASS => Some(""),
            name => Some(name),
        }
    }

    /// Size of each volume in bytes.
    pub fn storage_capacity(&self) -> Result<u64, InvalidQuantity> {
        quantity_or(self.storage_capacity.as_ref(), DEFAULT_STORAGE_CAPACITY)
    }

    /// The default quota for volumes of this size: the inverse of [`Self::advised_storage_capacity`], within limits.
    pub fn fitting_quota(capacity: u64) -> u64 {
        let half = capacity.saturating_sub(Self::LOG_SIZE) / 2;
        (half / MIB * MIB).clamp(16 * MIB, Self::MAX_DEFAULT_QUOTA)
    }

    pub fn auto_compaction_mode(&self) -> CompactionMode {
        let mode = self
            .shared_config
            .as_ref()
            .and_then(|shared| shared.auto_compaction_mode.clone());
        mode.unwrap_or(CompactionMode::Periodic)
    }

    pub fn auto_compaction_retention(&self) -> &str {
        let retention = self
            .shared_config
            .as_ref()
            .and_then(|shared| shared.auto_compaction_retention.as_deref());
        retention.unwrap_or("30m")
    }

    /// Whether the claims of all members are deleted with the Etcd.
    pub fn deletes_claims_when_deleted(&self) -> bool {
        self.claim_retention(|policy| policy.when_deleted.as_ref()) == Some(&VolumeClaimRetention::Delete)
    }

    /// Whether the claim of a member is deleted after it was scaled in. `by_default` is the installation's choice.
    pub fn deletes_claims_when_scaled(&self, by_default: bool) -> bool {
        let retention = self.claim_retention(|policy| policy.when_scaled.as_ref());
        retention.map_or(by_default, |retention| *retention == VolumeClaimRetention::Delete)
    }

    fn claim_retention(
        &self,
        when: impl Fn(&VolumeClaimRetentionPolicy) -> Option<&VolumeClaimRetention>,
    ) -> Option<&VolumeClaimRetention> {
        self.persistent_volume_claim_retention_policy
            .as_ref()
            .and_then(when)
    }

    /// How long the volume of a member is lost before it is replaced; `None`: for ever.
    pub fn replace_lost_volumes_after(&self) -> Result<Option<Duration>, InvalidDuration> {
        let after = self.maintenance.as_ref();
        let after = after.and_then(|maintenance| maintenance.replace_lost_volumes_after.as_ref());
        after.map(GoDuration::parse).transpose()
    }

    /// The maintenance window.
    pub fn time_window(&self) -> Option<&TimeWindow> {
        self.maintenance.as_ref()?.time_window.as_ref()
    }

    pub fn runs_as_root(&self) -> bool {
        self.run_as_root.unwrap_or(false)
    }

    /// The store, if backups are on: a store with a provider is there.
    pub fn backup_store(&self) -> Result<Option<(StoreProvider, &StoreSpec)>, UnknownStoreProvider> {
        let Some(store) = &self.backup.store else {
            return Ok(None);
        };
        Ok(store.provider()?.map(|provider| (provider, store)))
    }
}

impl Etcd {
    /// Size of the database, in bytes, at which etcd stops taking writes.
    pub fn quota(&self) -> Result<u64, InvalidQuantity> {
        let own_default = || self.status.as_ref()?.default_quota.as_ref();
        quantity_or(
            self.spec.etcd.quota.as_ref().or_else(own_default),
            EtcdSpec::MAX_DEFAULT_QUOTA,
        )
    }

    /// Reclaimable bytes at which members are defragmented between the scheduled times. 0 is never.
    pub fn defragmentation_threshold(&self) -> Result<u64, InvalidQuantity> {
        let default = if crate::quorum::spare_voters(self.spec.replicas.unsigned_abs() as usize) > 0 {
            self.quota()? / 4
        } else {
            0
        };
        quantity_or(self.spec.etcd.defragmentation_threshold.as_ref(), default)
    }

    /// The recovery that has locked this Etcd.
    pub fn recovery(&self) -> Option<&super::Recovery> {
        self.status.as_ref()?.recovery.as_ref()
    }

    /// Whether the status shows that the children are being deleted. A deletion that orphans them is never reported.
    pub fn has_reported_deletion(&self) -> bool {
        let operation = self
            .status
            .as_ref()
            .and_then(|status| status.last_operation.as_ref());
        operation.is_some_and(|operation| operation.type_ == LastOperationType::Delete)
    }

    /// A condition in its status.
    pub fn condition(&self, type_: &str) -> Option<&crate::v1alpha1::Condition> {
        crate::v1alpha1::find_condition(&self.status.as_ref()?.conditions, type_)
    }

    /// Whether `AllMembersUpdated` is True only because the custodian hasn't seen the newest edit.
    pub fn has_unseen_edit(&self) -> bool {
        let updated = self.condition(crate::conditions::ALL_MEMBERS_UPDATED);
        let seen = updated
            .filter(|updated| updated.is_true())
            .and_then(|updated| updated.observed_generation);
        seen.is_some() && seen < self.metadata.generation
    }

    /// Name of the volume claim template.
    pub fn volume_claim_template(&self) -> &str {
        let own = self.metadata.name.as_deref().unwrap_or_default();
        self.spec
            .volume_claim_template
            .as_deref()
            .filter(|name| !name.is_empty())
            .unwrap_or(own)
    }
}

impl EtcdConfig {
    pub fn client_port(&self) -> i32 {
        self.client_port.unwrap_or(2379)
    }

    /// Port for peers.
    pub fn server_port(&self) -> i32 {
        self.server_port.unwrap_or(2380)
    }

    /// Port of the launcher.
    pub fn wrapper_port(&self) -> i32 {
        self.wrapper_port.unwrap_or(9095)
    }

    pub fn snapshot_count(&self) -> i64 {
        self.snapshot_count.unwrap_or(10_000)
    }

    pub fn enable_grpc_gateway(&self) -> bool {
        self.enable_grpc_gateway
            .unwrap_or_else(|| self.client_url_tls.is_some())
    }

    pub fn metrics(&self) -> MetricsLevel {
        self.metrics.clone().unwrap_or(MetricsLevel::Basic)
    }

    pub fn heartbeat(&self) -> Result<Duration, InvalidDuration> {
        duration_or(self.heartbeat_duration.as_ref(), Duration::from_secs(10))
    }

    pub fn freelist_type(&self) -> FreelistType {
        self.backend_bbolt_freelist_type
            .clone()
            .unwrap_or(FreelistType::Array)
    }
}

impl BackupSpec {
    /// Port of the steward's HTTP API.
    pub fn port(&self) -> i32 {
        self.port.unwrap_or(8080)
    }

    /// The schedule in a steward's configuration. For an Etcd, use [`Etcd::full_snapshot_schedule`].
    pub fn full_snapshot_schedule(&self) -> Result<Schedule, InvalidSchedule> {
        schedule_or(
            self.full_snapshot_schedule.as_ref(),
            defaults::FULL_SNAPSHOT_SCHEDULE,
        )
    }

    pub fn garbage_collection_policy(&self) -> GarbageCollectionPolicy {
        self.garbage_collection_policy
            .clone()
            .unwrap_or(GarbageCollectionPolicy::LimitBased)
    }

    /// Whether a restore by Druid itself raises the revision beyond all that clients have seen.
    pub fn raises_revision(&self) -> bool {
        self.revision_after_restore != Some(RevisionAfterRestore::Keep)
    }

    pub fn garbage_collection_period(&self) -> Result<Duration, InvalidDuration> {
        duration_or(
            self.garbage_collection_period.as_ref(),
            defaults::RETENTION_PERIOD,
        )
    }

    /// Time between two copies to the second store.
    pub fn secondary_sync_period(&self) -> Result<Duration, InvalidDuration> {
        let period = self
            .secondary
            .as_ref()
            .and_then(|secondary| secondary.sync_period.as_ref());
        Ok(duration_or(period, Duration::from_hours(1))?.max(Duration::from_secs(1)))
    }

    /// Time between periodic delta snapshots; `None` when they are off.
    pub fn delta_snapshot_period(&self) -> Result<Option<Duration>, InvalidDuration> {
        let period = duration_or(self.delta_snapshot_period.as_ref(), defaults::DELTA_PERIOD)?;
        Ok((period >= Duration::from_secs(1)).then_some(period))
    }

    /// Bytes of changes that are held before a delta snapshot is taken ahead of time.
    pub fn delta_snapshot_memory_limit(&self) -> Result<u64, InvalidQuantity> {
        let default = defaults::DELTA_MEMORY_LIMIT;
        let limit = quantity_or(self.delta_snapshot_memory_limit.as_ref(), default)?;
        Ok(if limit == 0 { default } else { limit })
    }

    /// The most bytes that a snapshot may inflate to. It may be from a time or a cluster with a much larger quota.
    pub fn max_snapshot_size(&self, quota: u64) -> u64 {
        self.strict_max_snapshot_size(quota).max(128 * GIB)
    }

    /// The most bytes that a snapshot of a cluster with this quota has. It is generous: a database exceeds its
    /// quota by the last writes, and a delta its limit by a revision, which may delete all keys.
    pub fn strict_max_snapshot_size(&self, quota: u64) -> u64 {
        // etcd takes 0 for its default.
        let quota = if quota == 0 { 2 * GIB } else { quota };
        let delta = self.delta_snapshot_memory_limit().unwrap_or_default();
        quota
            .saturating_mul(2)
            .saturating_add(delta)
            .saturating_add(256 * MIB)
    }

    /// How far back any second can be restored. `None` leaves that to the steward.
    pub fn delta_snapshot_retention(&self) -> Result<Option<Duration>, InvalidDuration> {
        let period = self.delta_snapshot_retention_period.as_ref();
        period.map(GoDuration::parse).transpose()
    }

    /// How snapshots are compressed; `None` when they aren't.
    pub fn compression(&self) -> Option<CompressionPolicy> {
        let Some(compression) = &self.compression else {
            return Some(CompressionPolicy::Zstd);
        };
        let policy = compression.policy.clone().unwrap_or(CompressionPolicy::Zstd);
        compression.enabled.unwrap_or(true).then_some(policy)
    }

    /// The name of the policy, or `none`.
    pub fn compression_name(&self) -> String {
        self.compression()
            .map_or_else(|| "none".to_owned(), |policy| policy.as_str().to_owned())
    }

    pub fn snapshot_timeout(&self) -> Result<Duration, InvalidDuration> {
        duration_or(self.etcd_snapshot_timeout.as_ref(), defaults::SNAPSHOT_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn etcd(spec: &serde_json::Value) -> Etcd {
        serde_json::from_value(json!({"metadata": {"name": "main"}, "spec": spec})).unwrap()
    }

    /// Users rely on these without having written them: a change changes running clusters.
    #[test]
    fn unset_fields_mean_what_is_documented() {
        let etcd = etcd(&json!({"replicas": 1}));
        let (spec, config, backup) = (&etcd.spec, &etcd.spec.etcd, &etcd.spec.backup);
        assert_eq!(spec.storage_capacity(), Ok(16 * GIB));
        assert_eq!(
            (spec.auto_compaction_mode(), spec.auto_compaction_retention()),
            (CompactionMode::Periodic, "30m")
        );
        assert!(!spec.deletes_claims_when_deleted() && !spec.deletes_claims_when_scaled(false));
        assert_eq!(spec.replace_lost_volumes_after(), Ok(None));
        assert!(!spec.runs_as_root());
        assert_eq!(spec.backup_store(), Ok(None));
        assert_eq!(etcd.volume_claim_template(), "main");
        assert_eq!(
            (config.client_port(), config.server_port(), config.wrapper_port()),
            (2379, 2380, 9095)
        );
        assert_eq!(etcd.quota(), Ok(8 * GIB));
        assert_eq!(
            [0, 600 * MIB, GIB, 16 * GIB, 100 * GIB].map(EtcdSpec::fitting_quota),
            [16 * MIB, 44 * MIB, 256 * MIB, 7936 * MIB, 8 * GIB]
        );
        assert_eq!(
            (config.snapshot_count(), config.enable_grpc_gateway()),
            (10_000, false)
        );
        assert_eq!(config.heartbeat(), Ok(Duration::from_secs(10)));
        assert_eq!(
            (config.metrics(), config.freelist_type()),
            (MetricsLevel::Basic, FreelistType::Array)
        );
        assert!(backup.full_snapshot_schedule().is_ok());
        assert_eq!(backup.port(), 8080);
        assert_eq!(
            backup.garbage_collection_policy(),
            GarbageCollectionPolicy::LimitBased
        );
        assert_eq!(backup.garbage_collection_period(), Ok(Duration::from_mins(1)));
        assert_eq!(backup.delta_snapshot_period(), Ok(Some(Duration::from_secs(20))));
        assert_eq!(backup.delta_snapshot_memory_limit(), Ok(100 * MIB));
        assert_eq!(backup.delta_snapshot_retention(), Ok(None));
        assert_eq!(backup.compression(), Some(CompressionPolicy::Zstd));
        assert_eq!(backup.snapshot_timeout(), Ok(Duration::from_mins(15)));
    }

    #[test]
    fn set_fields_win() {
        let etcd = etcd(&json!({
            "replicas": 1, "volumeClaimTemplate": "data", "storageCapacity": 1_073_741_824,
            "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"},
            "maintenance": {"replaceLostVolumesAfter": "30m"},
            "etcd": {"quota": "1Gi", "clientPort": 1},
            "backup": {"deltaSnapshotPeriod": "0s", "deltaSnapshotMemoryLimit": 0, "compression": {"enabled": false, "policy": "zlib"},
                       "store": {"provider": "aws", "container": "abc", "prefix": "p"}},
        }));
        assert_eq!(etcd.volume_claim_template(), "data");
        assert_eq!((etcd.spec.storage_capacity(), etcd.quota()), (Ok(GIB), Ok(GIB)));
        assert!(etcd.spec.deletes_claims_when_scaled(false) && !etcd.spec.deletes_claims_when_deleted());
        assert_eq!(
            etcd.spec.replace_lost_volumes_after(),
            Ok(Some(Duration::from_mins(30)))
        );
        assert_eq!(etcd.spec.etcd.client_port(), 1);
        assert_eq!(
            (
                etcd.spec.backup.delta_snapshot_period(),
                etcd.spec.backup.compression()
            ),
            (Ok(None), None)
        );
        assert_eq!(etcd.spec.backup.delta_snapshot_memory_limit(), Ok(100 * MIB));
        let (provider, store) = etcd.spec.backup_store().unwrap().unwrap();
        assert_eq!((provider, store.container()), (StoreProvider::S3, Some("abc")));
    }

    #[test]
    fn bad_texts_are_errors() {
        let etcd = etcd(&json!({
            "replicas": 1, "etcd": {"quota": "big", "heartbeatDuration": "1d"}, "backup": {"fullSnapshotSchedule": "never"},
        }));
        assert!(matches!(etcd.quota(), Err(InvalidQuantity::Malformed(_))));
        assert!(matches!(
            etcd.spec.etcd.heartbeat(),
            Err(InvalidDuration::UnknownUnit(_))
        ));
        assert!(matches!(
            etcd.spec.backup.full_snapshot_schedule(),
            Err(InvalidSchedule::Malformed { .. })
        ));
    }
}

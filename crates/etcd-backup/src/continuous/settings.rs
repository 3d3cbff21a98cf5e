//! `spec.backup`, parsed and checked. One invalid field makes all of it invalid.

use std::{path::PathBuf, sync::Arc, time::Duration};

use api::{
    retention::Retention,
    schedule::Schedule,
    v1alpha1::{BackupSpec, GarbageCollectionPolicy},
};
use etcd_storage::compression::{Compression, UnknownCompression};
use snapstore::{
    SnapshotName,
    retention::{KeepFulls, Policy},
};

use super::mounts::Mounts;

/// The period that is assumed for another cluster's deltas if this one stores none.
const ASSUMED_DELTA_PERIOD: Duration = Duration::from_mins(1);

#[derive(Debug, Clone)]
pub struct BackupSettings {
    /// Schedule of full snapshots.
    pub schedule: Schedule,
    /// Time between periodic deltas; `None` if there are none.
    pub delta_period: Option<Duration>,
    /// A delta with so many bytes of events, uncompressed, is stored before it is due.
    pub memory_limit: u64,
    pub compression: Compression,
    /// Time that etcd has to send a full snapshot.
    pub timeout: Duration,
    pub retention: Policy,
    /// Time between two runs of retention; `None` if nothing is deleted.
    pub retention_period: Option<Duration>,
    /// Folder for temporary files.
    pub temp: PathBuf,
    /// The pod's limit of ephemeral storage in bytes, if the temporary files count towards it.
    pub ephemeral_storage_limit: Option<u64>,
    /// etcd's data directory, in which changes of users and roles are noticed.
    pub data_dir: Option<PathBuf>,
    /// Tells the snapshots of this Etcd from those of others.
    pub etcd_uid: Option<String>,
    /// Namespace and name of the Etcd.
    pub etcd: Option<String>,
    /// Whether the user accepts restored data without the authentication that the cluster had.
    pub may_lose_auth: bool,
    /// A full snapshot that has lost most keys, which the user accepts. An Etcd's user does that with a task.
    pub accepted_loss: Option<SnapshotName>,
    pub mounts: Arc<Mounts>,
}

#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error("spec.backup.fullSnapshotSchedule: {0}")]
    Schedule(#[from] api::schedule::InvalidSchedule),
    #[error("spec.backup: {0}")]
    Duration(#[from] api::duration::InvalidDuration),
    #[error("spec.backup.deltaSnapshotMemoryLimit: {0}")]
    Quantity(#[from] api::quantity::InvalidQuantity),
    #[error("spec.backup.compression.policy: {0}")]
    Compression(#[from] UnknownCompression),
    #[error("spec.backup.garbageCollectionPolicy: unknown policy {0:?}: use LimitBased or Exponential")]
    Retention(String),
}

impl BackupSettings {
    /// How often another steward that uses the prefix is assumed to store deltas.
    pub(super) fn assumed_delta_period(&self) -> Duration {
        self.delta_period.unwrap_or(ASSUMED_DELTA_PERIOD)
    }

    /// `temp` is the folder for temporary files.
    pub fn new(spec: &BackupSpec, temp: PathBuf) -> Result<Self, SettingsError> {
        let compression = match spec.compression() {
            Some(policy) => policy.as_str().parse()?,
            None => Compression::None,
        };
        let retention = Retention::of(spec)?;
        Ok(Self {
            schedule: spec.full_snapshot_schedule()?,
            delta_period: spec.delta_snapshot_period()?,
            memory_limit: spec.delta_snapshot_memory_limit()?,
            compression,
            timeout: spec.snapshot_timeout()?,
            retention: Policy {
                fulls: keep_fulls(&retention)?,
                max_backups: retention.max_backups,
                delta_retention: retention.delta_retention,
            },
            retention_period: retention.period,
            temp,
            ephemeral_storage_limit: None,
            data_dir: None,
            etcd_uid: None,
            etcd: None,
            may_lose_auth: spec.restore_without_authentication == Some(true),
            accepted_loss: None,
            mounts: Arc::default(),
        })
    }
}

fn keep_fulls(retention: &Retention) -> Result<KeepFulls, SettingsError> {
    match &retention.policy {
        GarbageCollectionPolicy::Unrecognized(text) => Err(SettingsError::Retention(text.clone())),
        _ if retention.period.is_none() => Ok(KeepFulls::All),
        GarbageCollectionPolicy::Exponential => Ok(KeepFulls::Exponential),
        GarbageCollectionPolicy::LimitBased => Ok(KeepFulls::LimitBased),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn settings(spec: Value) -> Result<BackupSettings, SettingsError> {
        BackupSettings::new(&serde_json::from_value(spec).unwrap(), PathBuf::new())
    }

    #[test]
    fn unknown_compressions_are_rejected() {
        for (policy, expected) in [
            ("gzip", Some(Compression::Gzip)),
            ("zlib", Some(Compression::Zlib)),
            ("lzw", Some(Compression::Lzw)),
            ("zstd", Some(Compression::Zstd)),
            ("none", Some(Compression::None)),
            ("brotli", None),
        ] {
            let read = settings(json!({"compression": {"policy": policy}}));
            assert_eq!(
                read.ok().map(|settings| settings.compression),
                expected,
                "{policy}"
            );
        }
        let off = settings(json!({"compression": {"enabled": false, "policy": "zstd"}})).unwrap();
        assert_eq!(off.compression, Compression::None);
        assert_eq!(settings(json!({})).unwrap().compression, Compression::Zstd);
        let refused = settings(json!({"compression": {"policy": "brotli"}})).unwrap_err();
        assert!(
            refused
                .to_string()
                .contains("spec.backup.compression.policy: unknown compression \"brotli\"")
        );
    }

    #[test]
    fn retention_follows_the_spec() {
        let default = settings(json!({})).unwrap();
        assert_eq!(default.retention, Policy::default());
        assert_eq!(default.retention_period, Some(Duration::from_mins(1)));
        let exponential = settings(json!({
            "garbageCollectionPolicy": "Exponential", "garbageCollectionPeriod": "12h",
            "deltaSnapshotRetentionPeriod": "24h",
        }))
        .unwrap();
        assert_eq!(exponential.retention.fulls, KeepFulls::Exponential);
        assert_eq!(
            exponential.retention.delta_retention,
            Some(Duration::from_hours(24))
        );
        assert_eq!(exponential.retention_period, Some(Duration::from_hours(12)));
        assert_eq!(
            settings(json!({"garbageCollectionPeriod": "0s"}))
                .unwrap()
                .retention_period,
            None
        );
        let none_kept = settings(json!({"maxBackupsLimitBasedGC": 0})).unwrap();
        assert_eq!(none_kept.retention.max_backups, Some(1));
        let unknown = settings(json!({"garbageCollectionPolicy": "Newest"})).unwrap_err();
        assert!(unknown.to_string().contains("Newest"));
    }
}

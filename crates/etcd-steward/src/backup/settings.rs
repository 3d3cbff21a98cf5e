//! `spec.backup`, parsed and checked. One invalid field makes all of it invalid.

use std::path::PathBuf;

use api::{
    retention::Retention,
    v1alpha1::{BackupSpec, GarbageCollectionPolicy},
};
use etcd_backup::continuous::BackupSettings;
use etcd_storage::compression::{Compression, UnknownCompression};
use snapstore::retention::{KeepFulls, Policy};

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

/// `temp` is the folder for temporary files.
pub fn settings(spec: &BackupSpec, temp: PathBuf) -> Result<BackupSettings, SettingsError> {
    let compression = match spec.compression() {
        Some(policy) => policy.as_str().parse()?,
        None => Compression::None,
    };
    let retention = Retention::of(spec)?;
    Ok(BackupSettings {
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
        may_lose_auth: spec.restore_without_authentication == Some(true),
        ..BackupSettings::new(temp)
    })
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
    use std::time::Duration;

    use serde_json::{Value, json};

    use super::*;

    fn settings(spec: Value) -> Result<BackupSettings, SettingsError> {
        super::settings(&serde_json::from_value(spec).unwrap(), PathBuf::new())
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

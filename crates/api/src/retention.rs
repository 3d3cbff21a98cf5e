//! What an Etcd says about retention, for its steward, its Jobs and `druidctl`.

use std::time::Duration;

use crate::{
    duration::InvalidDuration,
    v1alpha1::{BackupSpec, GarbageCollectionPolicy},
};

/// The settings of retention. Unset fields stay unset, so the steward that deletes applies its own defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retention {
    /// Time between two runs. `None` if nothing is deleted.
    pub period: Option<Duration>,
    pub policy: GarbageCollectionPolicy,
    pub max_backups: Option<u32>,
    pub delta_retention: Option<Duration>,
}

impl Retention {
    pub fn of(backup: &BackupSpec) -> Result<Self, InvalidDuration> {
        let period = backup.garbage_collection_period()?;
        Ok(Self {
            period: (period >= Duration::from_secs(1)).then_some(period),
            policy: backup.garbage_collection_policy(),
            max_backups: backup
                .max_backups_limit_based_gc
                .map(|limit| limit.max(1).unsigned_abs()),
            delta_retention: backup.delta_snapshot_retention()?,
        })
    }

    /// The policy as flags of `prune` and `explain`.
    pub fn flags(&self) -> Vec<String> {
        let mut flags = vec![format!("--garbage-collection-policy={}", self.policy)];
        flags.extend(self.max_backups.map(|limit| format!("--max-backups={limit}")));
        flags.extend(
            self.delta_retention
                .map(|time| format!("--delta-snapshot-retention-period={}s", time.as_secs())),
        );
        flags
    }
}

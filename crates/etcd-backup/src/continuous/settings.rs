//! The settings of continuous backups.

use std::{path::PathBuf, time::Duration};

use backup_basics::defaults;
use etcd_storage::compression::Compression;
use snapstore::{
    SnapshotName,
    retention::{KeepFulls, Policy},
};
use user_input::schedule::Schedule;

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
}

impl BackupSettings {
    /// The default settings. `temp` is the folder for temporary files.
    #[expect(clippy::expect_used, reason = "the schedule is a constant")]
    pub fn new(temp: PathBuf) -> Self {
        Self {
            schedule: defaults::FULL_SNAPSHOT_SCHEDULE
                .parse()
                .expect("a valid schedule"),
            delta_period: Some(defaults::DELTA_PERIOD),
            memory_limit: defaults::DELTA_MEMORY_LIMIT,
            compression: Compression::default(),
            timeout: defaults::SNAPSHOT_TIMEOUT,
            retention: Policy {
                fulls: KeepFulls::LimitBased,
                max_backups: None,
                delta_retention: None,
            },
            retention_period: Some(defaults::RETENTION_PERIOD),
            temp,
            ephemeral_storage_limit: None,
            data_dir: None,
            etcd_uid: None,
            etcd: None,
            may_lose_auth: false,
            accepted_loss: None,
        }
    }

    /// How often another steward that uses the prefix is assumed to store deltas.
    pub(super) fn assumed_delta_period(&self) -> Duration {
        self.delta_period.unwrap_or(ASSUMED_DELTA_PERIOD)
    }
}

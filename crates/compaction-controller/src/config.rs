//! Settings of this controller.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::core::Duration;
use serde::{Deserialize, Serialize};

/// Settings that only this controller has. Thresholds apply to Etcds whose spec has none.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Config {
    /// Images of Jobs.
    pub images: Images,
    /// Number of revisions in delta snapshots at which a Job compacts them.
    pub events_threshold: i64,
    /// Number of revisions in delta snapshots at which a full snapshot is taken instead.
    pub trigger_full_snapshot_threshold: i64,
    /// Size of the delta snapshots, before compression, at which a Job compacts them. `Auto` is twice the size of the
    /// database that is in use, and at least 512Mi. `null` turns this threshold off.
    pub delta_size_threshold: Option<SizeThreshold>,
    /// How long a Job may take.
    pub active_deadline: Duration,
    /// After this many failed Jobs in a row, a full snapshot is taken instead.
    pub max_failed_jobs: u32,
    /// Minimum time between two Jobs that delete old backups of an Etcd that hibernates.
    pub retention_interval: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            images: Images::default(),
            events_threshold: 1_000_000,
            trigger_full_snapshot_threshold: 3_000_000,
            delta_size_threshold: Some(SizeThreshold::Auto),
            active_deadline: std::time::Duration::from_hours(3).into(),
            max_failed_jobs: 3,
            retention_interval: std::time::Duration::from_hours(24).into(),
        }
    }
}

/// The size of the delta snapshots at which they are compacted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum SizeThreshold {
    /// Relative to the size of the database.
    Auto,
    #[serde(untagged)]
    Fixed(Quantity),
}

/// Images of Jobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Images {
    /// The steward's image, for Etcds that name none.
    pub steward: String,
}

impl Default for Images {
    fn default() -> Self {
        Self {
            steward: api::image::default_steward(),
        }
    }
}

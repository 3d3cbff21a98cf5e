//! The default settings of backups, for an Etcd and for a steward that runs alone.

use std::time::Duration;

pub const FULL_SNAPSHOT_SCHEDULE: &str = "0 */1 * * *";
pub const DELTA_PERIOD: Duration = Duration::from_secs(20);
pub const DELTA_MEMORY_LIMIT: u64 = 100 << 20;
pub const SNAPSHOT_TIMEOUT: Duration = Duration::from_mins(15);
pub const RETENTION_PERIOD: Duration = Duration::from_mins(1);
/// How far back any second can be restored.
pub const RETENTION_WINDOW: Duration = Duration::from_hours(7 * 24);

//! What the opstask-controller and the stewards agree on about defragmentations.

pub(crate) const DEFAULT_SCHEDULE: &str = "0 0 */3 * *";
/// A scheduled defragmentation skips members that would reclaim fewer bytes.
pub const MIN_GAIN_BYTES: u64 = 4 << 20;
/// A scheduled defragmentation skips members that would reclaim a smaller share of their database file.
pub const MIN_GAIN_PERCENT: u64 = 10;

/// Why a member is defragmented: `lastDefragmentation.reason` of its EtcdMember.
pub mod reason {
    /// A user's task, or a call of the steward's API.
    pub const REQUESTED: &str = "Requested";
    pub const SCHEDULED: &str = "Scheduled";
    /// A member has reached `spec.etcd.defragmentationThreshold`.
    pub const THRESHOLD_REACHED: &str = "ThresholdReached";
    pub const NEAR_QUOTA: &str = "NearQuota";
    /// The alarm NOSPACE is raised.
    pub const NO_SPACE: &str = "NoSpace";
    /// The database file has shrunk, and no steward has reported why.
    pub const EXTERNAL: &str = "External";
}

//! How much of etcd's quota a database may fill.

/// etcd's default for `quota-backend-bytes`.
pub const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;
/// NOSPACE is disarmed once a twentieth of the quota is free.
const MIN_FREE_DIVISOR: u64 = 20;

/// Whether a database of `size` bytes is far enough below the quota for NOSPACE to be disarmed.
pub fn has_space(size: u64, quota: u64) -> bool {
    size <= quota - quota / MIN_FREE_DIVISOR
}

//! When a full snapshot is worth its place. The compaction of the newest chain and the thinning of older ones share this rule.

/// How many bytes of deltas it takes until a full snapshot of `size` bytes is worth storing. Both sizes have to be measured in the
/// same way, before or after compression.
///
/// With this factor, the full snapshots take at most half as much room as the deltas between them.
pub fn deltas_worth_a_full_snapshot(size: u64) -> u64 {
    size.saturating_mul(2)
}

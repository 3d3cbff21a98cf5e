//! Raft's majority rule.

/// The smallest number of members that is more than half of `voters`.
pub const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

//! Learners: how far they have caught up, their promotion, and the removal of those that never start.

pub(super) mod lag;
pub(super) mod progress;
pub mod promotion;
pub mod removal;

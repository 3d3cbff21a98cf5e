//! The one answer to "can these backups be restored, and what comes back?": a store and [`Rules`] give a [`Plan`] or a
//! [`Refusal`]. [`plan()`] is the pure function, and [`Backups`] feeds it from a store and runs what it returns. See
//! docs/design/0045-restore-plan.md.

mod backups;
mod destination;
mod plan;
mod planner;
mod recorded;
mod refusal;
mod rules;
#[cfg(test)]
mod tests;

use jiff::Timestamp;

pub use self::{
    backups::{Backups, NewDataDir, Outcome, RemoteChain, RunError},
    destination::{Credentials, Destination, Replaces, RestoredAuth},
    plan::{PinnedPlan, Plan, PlannedSnapshot},
    planner::plan,
    recorded::{LastStored, Mismatch, Owner, Recorded},
    refusal::Refusal,
    rules::{OnDamage, Purpose, Rules},
};
pub use crate::{
    catalog::{
        ChainError, Damage, DamageCause, Fallback, MIN_REVISION_BUMP, PassedOver, RestorePoint,
        RevisionRange, UnusableSnapshot, is_damage,
    },
    snapshot::ReadManifest,
};

/// A cluster token that no other cluster has. The IDs of the cluster and its members are derived from it, so
/// they differ from those of the cluster that was backed up, even with the same names and URLs.
pub fn unique_cluster_token() -> String {
    let second = Timestamp::now().as_second();
    format!("restore-{second}-{:032x}", rand::random::<u128>())
}

/// A Raft index that no earlier cluster has reached: the microseconds since 1970. A simple token names the index of its login, and
/// etcd waits for that index before it refuses the token. With a lower one, its client would time out and never log in again.
pub fn unreached_raft_index() -> u64 {
    Timestamp::now().as_microsecond().try_into().unwrap_or(0)
}

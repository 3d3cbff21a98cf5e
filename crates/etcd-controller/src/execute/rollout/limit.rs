//! Limits how many clusters have their pods replaced at the same time, so that a broken version of Druid, or a bad
//! change of many Etcds, stops after that many clusters. See docs/design/0022-pending-updates.md.
//!
//! # Invariants
//!
//! - A stuck update of Druid keeps its slot. Otherwise a broken version would reach all clusters in time.
//! - A stuck rollout that a user has requested stops counting after [`STALE_AFTER`]. Otherwise a few broken specs would
//!   block all users.
//! - Against other namespaces, the long rollouts of one namespace count for at most half of the slots, rounded up.
//!
//! # Example
//!
//! The limit is 4, and an update of Druid is stuck in four clusters of namespace `one`. For ten minutes, no other
//! rollout starts. After that, the four count as two for other namespaces, so two rollouts can start there. A fifth
//! cluster in `one` still waits.

use std::{collections::HashMap, time::Duration};

use crate::model::per_etcd::PerEtcd;
use tokio::time::Instant;

/// How long a requested rollout may be stuck before it stops counting against the limit.
const STALE_AFTER: Duration = Duration::from_mins(10);

/// Why the pods of a cluster are outdated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The spec has changed, or somebody has requested the update.
    Request,
    /// Druid itself was updated.
    DruidUpdate,
}

/// The clusters whose pods are being replaced, by the UID of their Etcd.
pub(crate) struct RolloutLimit {
    limit: usize,
    rollouts: PerEtcd<Rollout>,
}

#[derive(Debug, Clone)]
struct Rollout {
    namespace: String,
    cause: Cause,
    begun: Instant,
    last_step: Instant,
}

impl RolloutLimit {
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            limit,
            rollouts: PerEtcd::default(),
        }
    }

    /// Takes or renews a slot until [`finish`](Self::finish), and returns whether the next pod may be replaced.
    ///
    /// `is_under_way` says that some pods are up to date already. Such a rollout continues beyond the limit if it was
    /// requested: slots are only kept in memory, and this process may have restarted. An update of Druid needs a slot
    /// all the same, because draining a node also gives new pods to clusters that still wait for their window.
    pub(crate) fn start(&self, namespace: &str, uid: &str, cause: Cause, is_under_way: bool) -> bool {
        let mut rollouts = self.rollouts.lock();
        if !self.admits(&rollouts, namespace, uid, cause, is_under_way) {
            return false;
        }
        let last_step = Instant::now();
        let begun = rollouts.get(uid).map_or(last_step, |rollout| rollout.begun);
        rollouts.insert(
            uid.to_owned(),
            Rollout {
                namespace: namespace.to_owned(),
                cause,
                begun,
                last_step,
            },
        );
        true
    }

    /// What [`start`](Self::start) would answer, without taking a slot.
    pub(super) fn may_start(&self, namespace: &str, uid: &str, cause: Cause, is_under_way: bool) -> bool {
        self.admits(&self.rollouts.lock(), namespace, uid, cause, is_under_way)
    }

    fn admits(
        &self,
        rollouts: &HashMap<String, Rollout>,
        namespace: &str,
        uid: &str,
        cause: Cause,
        is_under_way: bool,
    ) -> bool {
        if rollouts.contains_key(uid) || (is_under_way && cause == Cause::Request) {
            return true;
        }
        // One namespace may use all slots. But its long rollouts keep at most half of them from other namespaces.
        let (mut taken, mut long_by_namespace) = (0, HashMap::<&str, usize>::new());
        let counted = rollouts.values().filter(|rollout| {
            rollout.cause == Cause::DruidUpdate || rollout.last_step.elapsed() < STALE_AFTER
        });
        for rollout in counted {
            if rollout.namespace != namespace && rollout.begun.elapsed() >= STALE_AFTER {
                *long_by_namespace.entry(&rollout.namespace).or_default() += 1;
            } else {
                taken += 1;
            }
        }
        let share = self.limit.div_ceil(2);
        let capped = long_by_namespace.into_values().map(|count| count.min(share));
        taken + capped.sum::<usize>() < self.limit
    }

    /// Frees the slot of a cluster whose rollout has ended or pauses, or whose Etcd is deleted.
    pub(crate) fn finish(&self, uid: &str) {
        self.rollouts.forget(uid);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_so_many_clusters_are_rolled_at_once() {
        let limit = RolloutLimit::new(2);
        assert!(limit.start("a", "a", Cause::DruidUpdate, false));
        assert!(limit.start("b", "b", Cause::Request, false));
        assert!(!limit.start("c", "c", Cause::Request, false));
        assert!(
            limit.start("a", "a", Cause::DruidUpdate, false),
            "it has its place"
        );
        assert!(limit.start("d", "d", Cause::Request, true), "it was begun before");
        assert!(
            !limit.start("e", "e", Cause::DruidUpdate, true),
            "a pod was only evicted"
        );
        limit.finish("a");
        limit.finish("d");
        assert!(limit.start("c", "c", Cause::Request, false));
    }

    #[test]
    fn a_broken_update_of_druid_stops_others_and_a_broken_spec_does_not() {
        let limit = RolloutLimit::new(1);
        let age = |uid: &str| {
            let mut rollouts = limit.rollouts.lock();
            let rollout = rollouts.get_mut(uid).unwrap();
            rollout.last_step = Instant::now().checked_sub(STALE_AFTER).unwrap();
        };
        assert!(limit.start("a", "a", Cause::DruidUpdate, false));
        age("a");
        assert!(!limit.start("b", "b", Cause::Request, false));
        limit.finish("a");
        assert!(limit.start("a", "a", Cause::Request, false));
        age("a");
        assert!(limit.start("b", "b", Cause::Request, false));
    }

    #[test]
    fn a_namespace_keeps_all_places_only_for_a_while() {
        let limit = RolloutLimit::new(4);
        let start = |namespace, uid| limit.start(namespace, uid, Cause::DruidUpdate, false);
        assert!(["a", "b", "c", "d"].into_iter().all(|uid| start("one", uid)));
        assert!(!start("two", "f"));
        for rollout in limit.rollouts.lock().values_mut() {
            rollout.begun = Instant::now().checked_sub(STALE_AFTER).unwrap();
        }
        assert!(start("one", "a") && !start("one", "e"));
        assert_eq!(
            [start("two", "f"), start("three", "g"), start("four", "h")],
            [true, true, false]
        );
    }
}

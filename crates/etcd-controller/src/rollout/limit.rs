//! Limits how many clusters have their pods replaced at the same time. If a new version of Druid or a common change of
//! many Etcds breaks clusters, it stops after so many of them.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use crate::per_etcd::PerEtcd;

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
#[derive(Debug)]
pub(crate) struct RolloutLimit {
    limit: usize,
    rollouts: PerEtcd<Rollout>,
}

#[derive(Debug, Clone, Copy)]
struct Rollout {
    cause: Cause,
    last_step: Instant,
}

impl RolloutLimit {
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            limit,
            rollouts: PerEtcd::default(),
        }
    }

    /// Whether the next pod of a cluster may be replaced. From then on it counts until [`finish`](Self::finish). A
    /// requested rollout that `is_under_way` continues: this process may have been restarted in the middle of it. An update
    /// of Druid needs a place all the same, because each drained node gives new pods to clusters that wait for their window.
    pub(crate) fn start(&self, uid: &str, cause: Cause, is_under_way: bool) -> bool {
        let mut rollouts = self.rollouts.lock();
        if !self.admits(&rollouts, uid, cause, is_under_way) {
            return false;
        }
        let last_step = Instant::now();
        rollouts.insert(uid.to_owned(), Rollout { cause, last_step });
        true
    }

    /// What [`start`](Self::start) would answer, without taking a place.
    pub(super) fn may_start(&self, uid: &str, cause: Cause, is_under_way: bool) -> bool {
        self.admits(&self.rollouts.lock(), uid, cause, is_under_way)
    }

    fn admits(
        &self,
        rollouts: &HashMap<String, Rollout>,
        uid: &str,
        cause: Cause,
        is_under_way: bool,
    ) -> bool {
        let others = rollouts.iter().filter(|(other, rollout)| {
            let is_stale = rollout.cause == Cause::Request && rollout.last_step.elapsed() >= STALE_AFTER;
            *other != uid && !is_stale
        });
        let continues = is_under_way && cause == Cause::Request;
        continues || rollouts.contains_key(uid) || others.count() < self.limit
    }

    /// Frees the place of a cluster whose pods are up to date and serve, or whose Etcd is deleted.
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
        assert!(limit.start("a", Cause::DruidUpdate, false));
        assert!(limit.start("b", Cause::Request, false));
        assert!(!limit.start("c", Cause::Request, false));
        assert!(limit.start("a", Cause::DruidUpdate, false), "it has its place");
        assert!(limit.start("d", Cause::Request, true), "it was begun before");
        assert!(
            !limit.start("e", Cause::DruidUpdate, true),
            "a pod was only evicted"
        );
        limit.finish("a");
        limit.finish("d");
        assert!(limit.start("c", Cause::Request, false));
    }

    #[test]
    fn a_broken_update_of_druid_stops_others_and_a_broken_spec_does_not() {
        let limit = RolloutLimit::new(1);
        let age = |uid: &str| {
            let mut rollouts = limit.rollouts.lock();
            let rollout = rollouts.get_mut(uid).unwrap();
            rollout.last_step = Instant::now().checked_sub(STALE_AFTER).unwrap();
        };
        assert!(limit.start("a", Cause::DruidUpdate, false));
        age("a");
        assert!(!limit.start("b", Cause::Request, false));
        limit.finish("a");
        assert!(limit.start("a", Cause::Request, false));
        age("a");
        assert!(limit.start("b", Cause::Request, false));
    }
}

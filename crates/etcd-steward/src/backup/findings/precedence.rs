//! Decides which cluster has to stop its backups when several use the same prefix. There is no lock in the store. Each
//! cluster decides alone from the manifests, which name a snapshot's cluster, its Etcd, and the time since which the
//! cluster stores backups there.
//!
//! # Invariants
//!
//! - Of two active clusters exactly one stops, because both compute the same order. If both went on, their chains would
//!   interleave. If both stopped, neither would have backups.
//! - Between clusters of one Etcd, the replacement wins. Between clusters of different Etcds, the earlier one wins.
//! - An earlier cluster of another Etcd wins only while it shows signs of life. Otherwise the backups of a deleted Etcd
//!   would block the prefix for ever.
//!
//! # Example
//!
//! Cluster A has used the prefix since 10:00, and has been idle since 11:00. At 12:00, another Etcd restores A's
//! backups as cluster B, and keeps the prefix. B sees no recent snapshot of A, and stores a full snapshot. A lists the
//! store, sees that B can't know of it ([`find_unaware`]), and takes a full snapshot as a sign of life. That snapshot
//! is newer than B's first one, so B stops with `PrefixInUse` ([`must_yield_to`]).
//!
//! See docs/design/0015-one-prefix-one-cluster.md.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use snapstore::{
    StoredSnapshot,
    ending::{Ending, SILENCE},
    lineage::Origin,
};

/// A cluster without a new snapshot for this long may be gone for good, however long its delta period is.
const MAX_RECENT_AGE: Duration = Duration::from_mins(10);

/// How another cluster relates to this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::backup) enum Relation {
    /// An earlier cluster of the same Etcd, from which this one was restored.
    Predecessor,
    /// A later cluster of the same Etcd.
    Successor,
    /// A cluster of another Etcd that stored backups here first.
    Earlier,
    /// A cluster of another Etcd that came later.
    Later,
}

/// How `other` relates to the running cluster `own`. With the arguments swapped, the result is the opposite.
///
/// Only a cluster of the same Etcd can be a predecessor. A cluster of another Etcd may still run, even if `own` was
/// restored from its backups.
pub(in crate::backup) fn relation(own: &Origin, other: &Origin) -> Relation {
    match own.is_of_same_etcd(other) {
        true if own.replaces(other) => Relation::Predecessor,
        true => Relation::Successor,
        false if own.came_after(other) => Relation::Earlier,
        false => Relation::Later,
    }
}

/// The snapshots of one cluster below the prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::backup) struct ClusterBackups {
    pub(in crate::backup) origin: Origin,
    /// When the first and the newest snapshot were stored, by the store's clock.
    pub(in crate::backup) first_stored: Timestamp,
    pub(in crate::backup) newest_stored: Timestamp,
    pub(in crate::backup) newest_name: String,
    /// Whether the cluster has announced its end. This is filled in only while this member's cluster has no snapshots
    /// here, and is the default otherwise.
    pub(in crate::backup) ending: Ending,
}

impl ClusterBackups {
    pub(in crate::backup) fn new(origin: Origin, stored: &StoredSnapshot) -> Self {
        Self {
            origin,
            first_stored: stored.stored_at(),
            newest_stored: stored.stored_at(),
            newest_name: stored.name.to_string(),
            ending: Ending::default(),
        }
    }

    /// Whether the cluster must be assumed to run: it has no final snapshot, none of `all` has replaced it, and its
    /// newest snapshot is recent. A wrong "no" is corrected when the cluster stores its next snapshot.
    fn seems_alive(&self, all: &[Self], delta_period: Duration, now: Timestamp) -> bool {
        // After a request for a final snapshot, a cluster stores its writes sooner than its period says.
        let period = match self.ending.requested_at {
            Some(_) => delta_period.min(SILENCE / 2),
            None => delta_period,
        };
        !self.ending.is_final
            && !all.iter().any(|other| other.origin.replaces(&self.origin))
            && is_recent(self.origin.until, period, now)
    }

    /// Adds another snapshot of the same cluster.
    pub(in crate::backup) fn add(&mut self, origin: Origin, stored: &StoredSnapshot) {
        let at = stored.stored_at();
        self.origin.merge(origin);
        self.first_stored = self.first_stored.min(at);
        if at >= self.newest_stored {
            (self.newest_stored, self.newest_name) = (at, stored.name.to_string());
        }
    }
}

/// The cluster for which this one has to stop its backups, if any. `origin` describes this cluster, and `own` its
/// snapshots below the prefix.
pub(in crate::backup) fn must_yield_to<'a>(
    origin: &Origin,
    own: Option<&ClusterBackups>,
    others: &'a [ClusterBackups],
    delta_period: Duration,
    now: Timestamp,
) -> Option<&'a ClusterBackups> {
    let is_alive = |other: &ClusterBackups| match own {
        // The other cluster must have stored a snapshot after this one's first, and have taken one since this one
        // began. The time of storing alone would mislead, because a copy stores snapshots long after they were taken.
        Some(own) => other.newest_stored > own.first_stored && other.origin.until >= origin.since,
        None => other.seems_alive(others, delta_period, now),
    };
    others.iter().find(|other| match relation(origin, &other.origin) {
        Relation::Successor => true,
        Relation::Earlier => is_alive(other),
        Relation::Predecessor | Relation::Later => false,
    })
}

/// Whether a snapshot was taken so recently that its cluster must be assumed to exist.
pub(in crate::backup) fn is_recent(taken: Timestamp, delta_period: Duration, now: Timestamp) -> bool {
    now.duration_since(taken)
        < SignedDuration::try_from(recent_age(delta_period)).unwrap_or(SignedDuration::MAX)
}

/// For so long a snapshot [is recent](is_recent).
pub(in crate::backup) fn recent_age(delta_period: Duration) -> Duration {
    (2 * delta_period).min(MAX_RECENT_AGE)
}

/// Finds a later cluster of another Etcd that can't tell that this one is alive, because this one has stored nothing
/// since the other's first snapshot.
pub(in crate::backup) fn find_unaware<'a>(
    origin: &Origin,
    own: Option<&ClusterBackups>,
    others: &'a [ClusterBackups],
) -> Option<&'a ClusterBackups> {
    others.iter().find(|other| {
        relation(origin, &other.origin) == Relation::Later
            && own.is_none_or(|own| own.newest_stored <= other.first_stored)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::testing::{cluster_backups, origin, second, stored};

    #[test]
    fn exactly_one_of_two_clusters_stops() {
        let ids = [("a", "u1"), ("b", "u1"), ("c", "u2"), ("d", "")];
        let all: Vec<_> = ids
            .iter()
            .flat_map(|(id, uid)| [1, 2].map(|since| origin(id, uid, since)))
            .collect();
        for one in &all {
            for other in all.iter().filter(|other| other.cluster != one.cluster) {
                let (first, other_backups) = (cluster_backups(one, 10, 30), cluster_backups(other, 20, 30));
                let (now, period) = (second(1000), Duration::from_secs(1));
                let stops = |origin: &Origin, own: &ClusterBackups, other: &ClusterBackups| {
                    must_yield_to(origin, Some(own), std::slice::from_ref(other), period, now).is_some()
                };
                assert!(
                    stops(one, &first, &other_backups) != stops(other, &other_backups, &first),
                    "{one:?} {other:?}"
                );
            }
        }
    }

    #[test]
    fn relations_depend_on_the_etcd_and_on_who_came_first() {
        let own = origin("b", "u1", 5);
        for (other, expected) in [
            (origin("a", "u1", 4), Relation::Predecessor),
            (origin("a", "u1", 6), Relation::Successor),
            (origin("a", "u2", 4), Relation::Earlier),
            (origin("a", "u2", 6), Relation::Later),
            // Without the UID of the Etcd, nothing shows that it is the same one.
            (origin("a", "", 4), Relation::Earlier),
            // At the same time, the cluster ID decides.
            (origin("a", "u2", 5), Relation::Earlier),
            (origin("c", "u2", 5), Relation::Later),
        ] {
            assert_eq!(relation(&own, &other), expected, "{other:?}");
        }
        let without_uid = origin("b", "", 5);
        assert_eq!(relation(&without_uid, &origin("a", "", 4)), Relation::Earlier);
    }

    /// The columns: the second of this cluster's first snapshot, that of the earlier cluster's newest one, the current
    /// second, and whether this cluster stops.
    #[test]
    fn a_cluster_yields_to_an_earlier_one_that_still_exists() {
        let (own, other) = (origin("b", "u2", 100), origin("a", "u1", 1));
        let period = Duration::from_secs(10);
        for (first, newest, now, stops) in [
            // The other one has stored nothing since: it may be gone.
            (Some(100), 90, 10_000, false),
            (Some(100), 101, 10_000, true),
            // This one has stored nothing yet.
            (None, 90, 105, true),
            (None, 90, 111, false),
        ] {
            let own_backups = first.map(|first| cluster_backups(&own, first, first));
            let others = [cluster_backups(&other, 1, newest)];
            let stopped = must_yield_to(&own, own_backups.as_ref(), &others, period, second(now));
            assert_eq!(stopped.is_some(), stops, "{first:?} {newest} {now}");
        }
        // A long delta period doesn't keep a new cluster waiting for as long.
        let others = [cluster_backups(&other, 1, 90)];
        let hours = Duration::from_hours(5);
        assert!(must_yield_to(&own, None, &others, hours, second(600)).is_some());
        assert!(must_yield_to(&own, None, &others, hours, second(700)).is_none());
    }

    /// The newest snapshot of the earlier cluster is of second 90.
    #[test]
    fn a_new_cluster_does_not_wait_for_one_that_has_ended() {
        let (own, period) = (origin("c", "u2", 100), Duration::from_mins(5));
        let earlier = cluster_backups(&origin("b", "u1", 50), 50, 90);
        let replaced = cluster_backups(&origin("a", "u1", 1), 1, 40);
        for (is_final, requested_at, now, waits) in [
            (false, None, 120, true),
            (true, None, 91, false),
            (false, Some(second(60)), 100, true),
            (false, Some(second(60)), 120, false),
        ] {
            let ending = Ending {
                is_final,
                requested_at,
            };
            let others = [
                replaced.clone(),
                ClusterBackups {
                    ending,
                    ..earlier.clone()
                },
            ];
            let awaited = must_yield_to(&own, None, &others, period, second(now));
            assert_eq!(awaited, waits.then_some(&others[1]), "{ending:?} {now}");
        }
    }

    #[test]
    fn a_copy_that_ends_late_stops_no_cluster() {
        let own = origin("b", "u2", 100);
        let mut copied = [cluster_backups(&origin("a", "u1", 1), 90, 120)];
        copied[0].origin.until = second(50);
        let (backups, period) = (cluster_backups(&own, 101, 101), Duration::from_secs(20));
        assert_eq!(
            must_yield_to(&own, Some(&backups), &copied, period, second(121)),
            None
        );
    }

    #[test]
    fn the_newest_etcd_of_a_cluster_counts() {
        let snapshot = |second| {
            let mut stored = stored("Full-00000000-00000001-1.gz");
            stored.object.last_modified = Some(self::second(second));
            stored
        };
        for order in [[1, 2], [2, 1]] {
            let origins =
                order.map(|created| (origin("a", &format!("u{created}"), created), snapshot(created)));
            let [(first, oldest), (other, newest)] = origins;
            let mut backups = ClusterBackups::new(first, &oldest);
            backups.add(other, &newest);
            backups.add(origin("a", "", 3), &snapshot(3));
            assert_eq!(backups.origin.etcd_uid.as_deref(), Some("u2"), "{order:?}");
        }
    }

    #[test]
    fn a_later_cluster_is_unaware_until_a_new_snapshot() {
        let (own, other) = (origin("a", "u1", 1), origin("b", "u2", 100));
        let others = [cluster_backups(&other, 100, 120)];
        assert!(find_unaware(&own, Some(&cluster_backups(&own, 1, 50)), &others).is_some());
        assert!(find_unaware(&own, Some(&cluster_backups(&own, 1, 101)), &others).is_none());
        let earlier = [cluster_backups(&own, 1, 50)];
        assert!(find_unaware(&other, Some(&cluster_backups(&other, 100, 120)), &earlier).is_none());
    }
}

//! Decides which cluster has to stop its backups when several use the same prefix. There is no lock in the store. Each
//! cluster decides alone from the [timelines](snapstore::timeline) in the store.
//!
//! # Invariants
//!
//! - Of two active clusters exactly one stops, because both compute the same order. If both went on, their chains would
//!   interleave. If both stopped, neither would have backups.
//! - Between clusters of one Etcd, the replacement wins. Between clusters of different Etcds, the earlier one wins.
//! - An Etcd doesn't begin to store beside the backups of an Etcd with another name, unless it was restored from them.
//! - Otherwise an earlier cluster wins only while it shows signs of life, so that a deleted Etcd can be created again.
//!
//! # Example
//!
//! Cluster A has used the prefix since 10:00, and has been idle since 11:00. At 12:00, another Etcd restores A's
//! backups as cluster B, and keeps the prefix. B sees no recent snapshot of A, and stores a full snapshot. A lists the
//! store, sees that B can't know of it ([`find_unaware`]), and takes a full snapshot as a sign of life. That snapshot
//! is newer than B's first one, so B stops with `PrefixInUse` ([`must_yield_to`]).
//!
//! See docs/design/0013-timelines.md#two-clusters-with-the-same-prefix.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use snapstore::{
    StoredSnapshot,
    ending::{Ending, SILENCE},
    timeline::Timeline,
};

/// A cluster without a new snapshot for this long may be gone for good, however long its delta period is.
const MAX_RECENT_AGE: Duration = Duration::from_mins(10);

/// How another cluster relates to this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::continuous) enum Relation {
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
pub(in crate::continuous) fn relation(own: &Timeline, other: &Timeline) -> Relation {
    match own.is_of_same_etcd(other) {
        true if own.replaces(other) || (own.came_after(other) && !other.replaces(own)) => {
            Relation::Predecessor
        }
        true => Relation::Successor,
        false if own.came_after(other) => Relation::Earlier,
        false => Relation::Later,
    }
}

/// The snapshots of one cluster below the prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::continuous) struct ClusterBackups {
    pub(in crate::continuous) timeline: Timeline,
    /// When the first and the newest snapshot were stored, by the store's clock.
    pub(in crate::continuous) first_stored: Timestamp,
    pub(in crate::continuous) newest_stored: Timestamp,
    pub(in crate::continuous) newest_name: String,
    /// For how long this steward has watched the store without seeing a new snapshot of the cluster.
    pub(in crate::continuous) silent_for: Duration,
    /// Whether the cluster has announced its end. This is filled in only while this member's cluster has no snapshots
    /// here, and is the default otherwise.
    pub(in crate::continuous) ending: Ending,
}

impl ClusterBackups {
    /// `None` without `snapshots`.
    pub(in crate::continuous) fn new(timeline: Timeline, snapshots: &[&StoredSnapshot]) -> Option<Self> {
        let newest = snapshots.iter().max_by_key(|stored| stored.stored_at())?;
        Some(Self {
            timeline,
            first_stored: snapshots.iter().map(|stored| stored.stored_at()).min()?,
            newest_stored: newest.stored_at(),
            newest_name: newest.name.to_string(),
            silent_for: Duration::ZERO,
            ending: Ending::default(),
        })
    }

    /// Whether the cluster has taken a snapshot so recently that it must be assumed to exist. Its clock may have been ahead.
    pub(in crate::continuous) fn has_stored_recently(&self, delta_period: Duration, now: Timestamp) -> bool {
        self.silent_for < recent_age(delta_period)
            && is_recent(self.timeline.until.min(self.newest_stored), delta_period, now)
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
            && !all.iter().any(|other| other.timeline.replaces(&self.timeline))
            && self.has_stored_recently(period, now)
    }
}

/// The cluster for which this one has to stop its backups, if any. `timeline` describes this cluster, and `own` its
/// snapshots below the prefix.
pub(in crate::continuous) fn must_yield_to<'a>(
    timeline: &Timeline,
    own: Option<&ClusterBackups>,
    others: &'a [ClusterBackups],
    delta_period: Duration,
    now: Timestamp,
) -> Option<&'a ClusterBackups> {
    let has_precedence = |other: &ClusterBackups| match own {
        // A copy stores snapshots long after they were taken, so further revisions alone don't show that the cluster runs.
        Some(own) => {
            other.timeline.outlives.contains(&timeline.id)
                || (other.timeline.went_on_beside(timeline)
                    && other.newest_stored > own.first_stored
                    && other.timeline.until >= timeline.since.min(own.first_stored))
        }
        None => other.seems_alive(others, delta_period, now) || is_foreign(timeline, &other.timeline, others),
    };
    others
        .iter()
        .find(|other| match relation(timeline, &other.timeline) {
            Relation::Successor => true,
            Relation::Earlier => has_precedence(other),
            Relation::Predecessor | Relation::Later => false,
        })
}

/// Whether `other` is of an Etcd with another name, and nothing shows that a person wants this one to use its prefix. That
/// is shown by a restore from one of `all`, which needs the user's approval, and by an earlier cluster of this Etcd
/// among them.
fn is_foreign(own: &Timeline, other: &Timeline, all: &[ClusterBackups]) -> bool {
    let parent = own.record.as_ref().and_then(|record| record.parent.as_ref());
    let precedes = |stored: &ClusterBackups| {
        parent.is_some_and(|parent| parent.timeline == stored.timeline.id) || own.replaces(&stored.timeline)
    };
    own.etcd
        .as_ref()
        .zip(other.etcd.as_ref())
        .is_some_and(|(own, other)| own != other)
        && !all.iter().any(precedes)
}

/// Whether a snapshot was taken so recently that its cluster must be assumed to exist.
pub(in crate::continuous) fn is_recent(taken: Timestamp, delta_period: Duration, now: Timestamp) -> bool {
    now.duration_since(taken)
        < SignedDuration::try_from(recent_age(delta_period)).unwrap_or(SignedDuration::MAX)
}

/// For so long a snapshot [is recent](is_recent).
pub(in crate::continuous) fn recent_age(delta_period: Duration) -> Duration {
    (2 * delta_period).min(MAX_RECENT_AGE)
}

/// Finds a later cluster of another Etcd that can't tell that this one is alive, because no full snapshot of this
/// one names it yet.
pub(in crate::continuous) fn find_unaware<'a>(
    timeline: &Timeline,
    own: Option<&ClusterBackups>,
    others: &'a [ClusterBackups],
) -> Option<&'a ClusterBackups> {
    others.iter().find(|other| {
        relation(timeline, &other.timeline) == Relation::Later
            && own.is_some_and(|own| !own.timeline.outlives.contains(&other.timeline.id))
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use snapstore::timeline::{Fork, Record};

    use super::*;
    use crate::continuous::testing::{cluster_backups, recorded, second, timeline};

    #[test]
    fn exactly_one_of_two_clusters_stops() {
        let ids = [("a", "u1"), ("b", "u1"), ("c", "u2"), ("d", "")];
        let all: Vec<_> = ids
            .iter()
            .flat_map(|(id, uid)| [1, 2].map(|since| timeline(id, uid, since)))
            .collect();
        for one in &all {
            for other in all.iter().filter(|other| other.id != one.id) {
                let [one, other] = &recorded([one.clone(), other.clone()]);
                let (first, other_backups) = (cluster_backups(one, 10, 30), cluster_backups(other, 20, 30));
                let (now, period) = (second(1000), Duration::from_secs(1));
                let stops = |timeline: &Timeline, own: &ClusterBackups, other: &ClusterBackups| {
                    must_yield_to(timeline, Some(own), std::slice::from_ref(other), period, now).is_some()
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
        let own = timeline("b", "u1", 5);
        for (other, expected) in [
            (timeline("a", "u1", 4), Relation::Predecessor),
            (timeline("a", "u1", 6), Relation::Successor),
            (timeline("a", "u2", 4), Relation::Earlier),
            (timeline("a", "u2", 6), Relation::Later),
            // Without the UID of the Etcd, nothing shows that it is the same one.
            (timeline("a", "", 4), Relation::Earlier),
            // At the same time, the cluster ID decides.
            (timeline("a", "u2", 5), Relation::Earlier),
            (timeline("c", "u2", 5), Relation::Later),
        ] {
            let [own, other] = recorded([own.clone(), other]);
            assert_eq!(relation(&own, &other), expected, "{other:?}");
        }
        let without_uid = timeline("b", "", 5);
        assert_eq!(relation(&without_uid, &timeline("a", "", 4)), Relation::Earlier);
    }

    /// The columns: the second of this cluster's first snapshot, that of the earlier cluster's newest one, the current
    /// second, and whether this cluster stops.
    #[test]
    fn a_cluster_yields_to_an_earlier_one_that_still_exists() {
        let (own, other) = (timeline("b", "u2", 100), timeline("a", "u1", 1));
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
        let (own, period) = (timeline("c", "u2", 100), Duration::from_mins(5));
        let [replaced, earlier] = recorded([timeline("a", "u1", 1), timeline("b", "u1", 50)]);
        let (replaced, earlier) = (
            cluster_backups(&replaced, 1, 40),
            cluster_backups(&earlier, 50, 90),
        );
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
    fn a_cluster_whose_clock_was_ahead_is_not_waited_for_once_it_is_silent() {
        let (own, period) = (timeline("b", "u2", 100), Duration::from_secs(10));
        for (silent_for, waits) in [(19, true), (20, false)] {
            let others = [ClusterBackups {
                silent_for: Duration::from_secs(silent_for),
                ..cluster_backups(&timeline("a", "u1", 1), 1, 7200)
            }];
            assert_eq!(
                must_yield_to(&own, None, &others, period, second(120)).is_some(),
                waits
            );
        }
    }

    #[test]
    fn an_etcd_stores_beside_one_of_another_name_only_after_a_restore_from_it() {
        let named = |timeline, name: &str| Timeline {
            etcd: Some(name.to_owned()),
            ..timeline
        };
        let others = [cluster_backups(&named(timeline("a", "u1", 1), "prod/main"), 1, 2)];
        for (name, parent, stops) in [
            ("prod/main", None, false),
            ("staging/main", None, true),
            ("staging/main", Some("a"), false),
        ] {
            let parent = parent.map(|id: &str| Fork {
                timeline: id.to_owned(),
                ..Fork::default()
            });
            let own = Timeline {
                record: Some(Arc::new(Record {
                    parent,
                    ..Record::default()
                })),
                ..named(timeline("b", "u2", 9000), name)
            };
            let stopped = must_yield_to(&own, None, &others, Duration::from_secs(20), second(9000));
            assert_eq!(stopped.is_some(), stops, "{own:?}");
        }
    }

    #[test]
    fn a_copy_that_ends_late_stops_no_cluster() {
        let own = timeline("b", "u2", 100);
        let mut copied = [cluster_backups(&timeline("a", "u1", 1), 90, 120)];
        copied[0].timeline.until = second(50);
        let (backups, period) = (cluster_backups(&own, 101, 101), Duration::from_secs(20));
        assert_eq!(
            must_yield_to(&own, Some(&backups), &copied, period, second(121)),
            None
        );
    }

    #[test]
    fn a_later_cluster_is_unaware_until_a_full_snapshot_names_it() {
        let (own, other) = (timeline("a", "u1", 1), timeline("b", "u2", 100));
        let others = [cluster_backups(&other, 100, 120)];
        assert!(find_unaware(&own, Some(&cluster_backups(&own, 1, 50)), &others).is_some());
        let mut named = cluster_backups(&own, 1, 101);
        named.timeline.outlives.insert("b".to_owned());
        assert!(find_unaware(&own, Some(&named), &others).is_none());
        let earlier = [cluster_backups(&own, 1, 50)];
        assert!(find_unaware(&other, Some(&cluster_backups(&other, 100, 120)), &earlier).is_none());
    }
}

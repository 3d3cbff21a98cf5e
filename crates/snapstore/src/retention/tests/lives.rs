//! Retention in stores with manifests, as an Etcd takes snapshots and is restored over weeks.

use proptest::{prelude::*, test_runner::RngSeed};

use super::*;
use crate::{manifest::SnapshotMetadata, retention};

const SCHEDULED: Option<bool> = Some(true);
const UNSCHEDULED: Option<bool> = Some(false);

/// A store whose backup owner runs retention after each snapshot. Times count from [`NOW`].
#[derive(Default)]
struct Store {
    listing: Listing,
    manifests: ManifestIndex,
    rules: Rules,
    /// What the next manifests say.
    metadata: SnapshotMetadata,
    revision: i64,
}

impl Store {
    fn new(policy: Policy) -> Self {
        let mut store = Self::default();
        store.rules.policy = policy;
        store.begin("a", Some("u"), 0);
        store
    }

    /// A new cluster takes its first snapshot. Its revisions overlap with those of the others.
    fn begin(&mut self, cluster: &str, etcd_uid: Option<&str>, at: i64) {
        self.rules.cluster = Some(cluster.to_owned());
        self.metadata.cluster_id = Some(cluster.to_owned());
        self.metadata.etcd_uid = etcd_uid.map(str::to_owned);
        self.metadata.owner_since = Some(time(NOW + at));
        self.revision = 1;
        self.full(UNSCHEDULED, at);
    }

    fn full(&mut self, scheduled: Option<bool>, at: i64) {
        self.metadata.scheduled = scheduled;
        self.add(full(self.revision, NOW + at), at);
    }

    fn write(&mut self, at: i64) {
        self.revision += 1;
        self.add(delta(self.revision, self.revision, NOW + at), at);
    }

    fn add(&mut self, stored: StoredSnapshot, at: i64) {
        self.manifests.insert(stored.name.clone(), &self.metadata);
        self.listing = listing(self.listing.snapshots.drain(..).chain([stored]));
        self.collect(at);
    }

    /// Returns the times of the remaining snapshots.
    fn collect(&mut self, at: i64) -> Vec<i64> {
        let decisions = retention::plan(
            &self.listing,
            &self.manifests,
            &self.rules,
            |_| true,
            time(NOW + at),
        );
        self.listing = without_expired(&self.listing, &decisions);
        let mut times: Vec<_> = self
            .listing
            .snapshots
            .iter()
            .map(|stored| stored.taken_at().as_second() - NOW)
            .collect();
        times.sort_unstable();
        times
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn by_default_each_second_of_a_day_has_its_chain(steps in prop::collection::vec((1..5 * HOUR, 0..5_usize), 1..60)) {
        let (mut store, mut now) = (Store::new(Policy::default()), 0);
        let (mut fulls, mut all) = (vec![0], vec![0]);
        for (pause, step) in steps {
            now += pause;
            all.push(now);
            if let Some(cause) = [SCHEDULED, UNSCHEDULED, None].get(step) {
                store.full(*cause, now);
                fulls.push(now);
            } else {
                store.write(now);
            }
            let base = fulls.iter().rfind(|at| **at < now - DAY).unwrap_or(&0);
            all.retain(|at| at >= base);
            prop_assert!(store.collect(now).ends_with(&all));
        }
    }

    #[test]
    fn unscheduled_snapshots_never_shorten_the_reach(
        policy in prop::sample::select(vec![Policy::default(), limit(1), limit(3), EXPONENTIAL]),
        steps in prop::collection::vec((prop_oneof![1..HOUR, 1..9 * DAY], prop::bool::weighted(0.2)), 1..60),
    ) {
        let (mut scheduled_only, mut mixed, mut now) = (Store::new(policy), Store::new(policy), 0);
        for (pause, is_scheduled) in steps {
            now += pause;
            mixed.full(Some(is_scheduled), now);
            if is_scheduled {
                scheduled_only.full(SCHEDULED, now);
            }
            let (required, kept) = (scheduled_only.collect(now), mixed.collect(now));
            prop_assert!(required.iter().all(|at| kept.contains(at)), "{required:?} {kept:?}");
        }
    }
}

#[test]
fn unscheduled_snapshots_expire() {
    for (policy, most) in [(Policy::default(), 14), (limit(3), 6), (EXPONENTIAL, 17)] {
        let mut store = Store::new(policy);
        (1..=240).for_each(|n| store.full(UNSCHEDULED, n * 6 * HOUR));
        let kept = store.collect(60 * DAY);
        assert!(kept.len() <= most, "{policy:?}: {kept:?}");
        (61..=100).for_each(|day| store.full(SCHEDULED, day * DAY));
        assert!(store.collect(100 * DAY)[0] > 60 * DAY, "{policy:?}");
    }
}

#[test]
fn snapshots_of_earlier_releases_stay_until_the_schedule_has_filled_the_limit() {
    let mut store = Store::new(limit(2));
    for (at, cause) in (1..).zip([None, None, UNSCHEDULED, UNSCHEDULED, UNSCHEDULED, SCHEDULED]) {
        store.full(cause, at);
    }
    assert_eq!(store.collect(6), [1, 2, 4, 5, 6]);
    store.full(SCHEDULED, 7);
    assert_eq!(store.collect(7), [6, 7]);
}

#[test]
fn a_limit_cuts_only_the_default_window() {
    for (delta_retention, oldest) in [(None, 4), (Some(Duration::from_hours(24)), 0)] {
        let mut store = Store::new(Policy {
            delta_retention,
            ..limit(2)
        });
        for at in [2, 4, 6] {
            store.write(at - 1);
            store.full(SCHEDULED, at);
        }
        assert_eq!(store.collect(6), (oldest..=6).collect::<Vec<_>>());
    }
}

#[test]
fn each_abandoned_timeline_stays_for_its_own_week() {
    let mut store = Store::new(limit(1));
    store.write(1);
    store.begin("b", Some("u"), DAY);
    store.write(DAY + 1);
    store.begin("c", Some("u"), 5 * DAY);
    store.full(SCHEDULED, 7 * DAY);
    assert_eq!(store.collect(7 * DAY), [0, 1, DAY, DAY + 1, 7 * DAY]);
    store.full(SCHEDULED, 8 * DAY);
    assert_eq!(store.collect(30 * DAY), [DAY, DAY + 1, 8 * DAY], "in hibernation");
    store.full(SCHEDULED, 31 * DAY);
    assert_eq!(store.collect(31 * DAY), [31 * DAY]);
}

#[test]
fn snapshots_that_may_be_of_others_stay() {
    for (is_second_store, expected) in [
        (false, &[0, 2, 5, 9 * DAY][..]),
        (true, &[0, 1, 2, 4, 5, 9 * DAY]),
    ] {
        let mut store = Store::new(limit(1));
        store.rules.is_second_store = is_second_store;
        store.begin("ended", None, 1);
        store.begin("goes-on", None, 2);
        let goes_on = store.metadata.clone();
        store.begin("b", Some("v"), 3);
        let own = std::mem::take(&mut store.metadata);
        store.full(None, 4);
        store.metadata = goes_on;
        store.full(None, 5);
        store.metadata = own;
        store.full(SCHEDULED, HOUR);
        assert_eq!(store.collect(HOUR), [0, 1, 2, 4, 5, HOUR]);
        store.full(SCHEDULED, 9 * DAY);
        assert_eq!(store.collect(9 * DAY), expected);
    }
}

#[test]
fn what_explains_fewer_keys_stays_as_long_as_the_snapshot_with_more() {
    for (is_accepted, expected) in [(false, &[1, 2, 3, 4][..]), (true, &[1, 3, 4])] {
        let mut store = Store::new(limit(1));
        store.metadata.keys = Some(1000);
        store.full(SCHEDULED, 1);
        store.write(2);
        store.metadata.keys = Some(3);
        for at in [3, 4] {
            store.metadata.fewer_keys_accepted = is_accepted && at == 3;
            store.full(UNSCHEDULED, at);
        }
        assert_eq!(store.collect(4), expected);
        store.full(SCHEDULED, 5);
        assert_eq!(store.collect(5), [5]);
    }
}

#[test]
fn nothing_expires_while_retention_is_off() {
    let mut store = Store::new(Policy {
        fulls: KeepFulls::All,
        ..limit(1)
    });
    store.write(1);
    store.full(SCHEDULED, 2);
    assert_eq!(store.collect(99 * DAY), [0, 1, 2]);
}

//! Retention in stores with manifests, as an Etcd takes snapshots and is restored over weeks.

use std::ops::RangeInclusive;

use etcd_storage::{auth::AuthState, chain::SnapshotKind};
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

    /// A store whose manifests have all that thinning needs to know.
    fn with_users(policy: Policy) -> Self {
        let mut store = Self::default();
        store.rules.policy = policy;
        (store.metadata.auth_state, store.metadata.keys) = (Some(AuthState::INITIAL), Some(1000));
        store.begin("a", Some("u"), 0);
        store
    }

    /// Has a scheduled full snapshot for each of so many hours, with deltas in between that are as large as it.
    fn live(&mut self, hours: RangeInclusive<i64>, deltas: i64) {
        for hour in hours {
            (0..deltas)
                .rev()
                .for_each(|age| self.write(hour * HOUR - 1 - age));
            self.full(SCHEDULED, hour * HOUR);
        }
    }

    fn fulls(&self) -> Vec<i64> {
        let fulls = self
            .listing
            .snapshots
            .iter()
            .filter(|stored| stored.name.kind == SnapshotKind::Full);
        fulls
            .map(|full| (full.taken_at().as_second() - NOW) / HOUR)
            .collect()
    }

    /// The revision and the users that a restore gives for the time of a snapshot. `None` if the deltas have a gap.
    fn state_at(&self, time: Timestamp) -> Option<(i64, Option<AuthState>)> {
        let before = self
            .listing
            .snapshots
            .iter()
            .filter(|stored| stored.taken_at() <= time);
        let (chains, _) = chain::group(before, |_| true);
        let chain = chains.last()?;
        let end = chain.snapshots().last()?.name.last_revision;
        let users = self.manifests.get(chain.base?)?.stored_auth;
        chain.reaches(end).then_some((end, users))
    }

    /// Those at the times of the last week's snapshots.
    fn states(&self) -> Vec<(Timestamp, (i64, Option<AuthState>))> {
        let times = self.listing.snapshots.iter().map(StoredSnapshot::taken_at);
        let start = times.clone().max().unwrap().as_second() - 7 * DAY;
        let times = times.filter(|time| time.as_second() >= start);
        times
            .filter_map(|time| Some((time, self.state_at(time)?)))
            .collect()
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

    fn add(&mut self, mut stored: StoredSnapshot, at: i64) {
        stored.manifest = Some(object(&format!("Manifest-{}", stored.name)));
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
    fn by_default_each_second_of_a_week_has_its_chain(steps in prop::collection::vec((1..30 * HOUR, 0..5_usize), 1..60)) {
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
            let base = fulls.iter().rfind(|at| **at < now - 7 * DAY).unwrap_or(&0);
            all.retain(|at| at >= base);
            prop_assert!(store.collect(now).ends_with(&all));
        }
    }

    /// The steps are writes, lost deltas, changes of users, and full snapshots with and without a schedule.
    #[test]
    fn thinning_keeps_each_revision_and_its_users(steps in prop::collection::vec((1..3 * HOUR, 0..12_u8), 1..100)) {
        let named = Policy { delta_retention: Some(Duration::from_hours(7 * 24)), ..Policy::default() };
        let (mut thinned, mut whole, mut now) = (Store::with_users(Policy::default()), Store::with_users(named), 0);
        for (pause, step) in steps {
            now += pause;
            for store in [&mut thinned, &mut whole] {
                match step {
                    0 => store.revision += 1,
                    1 => store.metadata.auth_state.as_mut().unwrap().revision += 1,
                    2 => store.full(UNSCHEDULED, now),
                    3..6 => store.write(now),
                    _ => store.full(SCHEDULED, now),
                }
            }
            for (time, state) in whole.states() {
                prop_assert_eq!(thinned.state_at(time), Some(state), "{:?}", thinned.listing);
            }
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
    for (policy, most) in [(Policy::default(), 60), (limit(3), 6), (EXPONENTIAL, 17)] {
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

#[test]
fn a_full_snapshot_stays_where_the_deltas_are_worth_it() {
    // The limit keeps the last seven. The hours 1 and 11 are the first of their days.
    for (deltas, expected) in [
        (0, &[1, 11][..]),
        (1, &[1, 3, 5, 7, 9, 11, 13]),
        (2, &Vec::from_iter(1..14)),
    ] {
        let mut store = Store::with_users(Policy::default());
        store.live(1..=20, deltas);
        assert_eq!(store.fulls(), [&[0], expected, &Vec::from_iter(14..=20)].concat());
    }
}

#[test]
fn a_named_window_and_the_snapshots_of_a_policy_are_not_thinned() {
    let week = Some(Duration::from_hours(7 * 24));
    for policy in [
        Policy {
            delta_retention: week,
            ..Policy::default()
        },
        Policy {
            delta_retention: None,
            ..EXPONENTIAL
        },
        Policy {
            delta_retention: None,
            ..limit(100)
        },
    ] {
        let mut store = Store::with_users(policy);
        store.live(1..=10, 0);
        assert_eq!(store.fulls(), Vec::from_iter(0..=10), "{policy:?}");
    }
}

#[test]
fn the_first_full_snapshot_with_another_key_or_far_fewer_keys_stays() {
    let key = serde_json::json!({"key": "new", "recipient": "age1new"});
    let changes: [&dyn Fn(&mut SnapshotMetadata); 2] = [
        &|metadata| metadata.encryption = serde_json::from_value(key.clone()).unwrap(),
        &|metadata| metadata.keys = Some(10),
    ];
    for change in changes {
        let mut store = Store::with_users(Policy::default());
        store.live(1..=4, 0);
        change(&mut store.metadata);
        store.live(5..=20, 0);
        let fulls = store.fulls();
        assert!(
            fulls.contains(&5) && !fulls.contains(&3) && !fulls.contains(&6),
            "{fulls:?}"
        );
    }
}

#[test]
fn a_store_without_room_gives_up_day_after_day_down_to_the_last() {
    let (mut store, now) = (Store::new(Policy::default()), 40 * DAY);
    for step in 1..=40 * 12 {
        store.write(2 * step * HOUR - 1);
        store.full(SCHEDULED, 2 * step * HOUR);
    }
    let mut reaches = vec![now - store.collect(now)[0]];
    while store.rules.give_up_a_day(
        Some(time(NOW + now - reaches[reaches.len() - 1])),
        time(NOW + now),
    ) {
        reaches.push(now - store.collect(now)[0]);
    }
    assert!((29 * DAY..=30 * DAY).contains(&reaches[0]), "{reaches:?}");
    assert!(
        reaches.is_sorted_by(|more, less| (0..=DAY + 2 * HOUR).contains(&(more - less))),
        "{reaches:?}"
    );
    assert_eq!(reaches.last(), Some(&(DAY + 2 * HOUR)));

    // The reach grows again from what is left.
    store.live(40 * 24 + 1..=43 * 24, 1);
    assert!(store.collect(43 * DAY)[0] < 40 * DAY);

    store.rules.policy.delta_retention = Some(Duration::from_hours(72));
    assert!(!store.rules.give_up_a_day(None, time(NOW + 43 * DAY)));
}

mod lives;
mod properties;

use std::time::Duration;

use super::{Rule::*, *};
use crate::{
    chain,
    listing::{Chunk, Layout},
    name::SnapshotName,
};

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;

/// 2023-11-15 13:30:00 UTC, a Wednesday.
const NOW: i64 = 1_700_055_000;

fn time(seconds: i64) -> Timestamp {
    Timestamp::from_second(seconds).unwrap()
}

fn stored(name: &str, created: i64) -> StoredSnapshot {
    let name: SnapshotName = format!("{name}-{created}.gz").parse().unwrap();
    StoredSnapshot {
        object: object(&name.to_string()),
        name,
        layout: Layout::V2,
        excluded: false,
        manifest: None,
    }
}

fn object(key: &str) -> Object {
    Object {
        key: key.to_owned(),
        size: 1000,
        etag: None,
        last_modified: None,
        version: None,
        immutable_until: None,
    }
}

fn full(revision: i64, created: i64) -> StoredSnapshot {
    stored(&format!("Full-00000000-{revision:08}"), created)
}

fn delta(start: i64, last: i64, created: i64) -> StoredSnapshot {
    stored(&format!("Incr-{start:08}-{last:08}"), created)
}

fn listing(snapshots: impl IntoIterator<Item = StoredSnapshot>) -> Listing {
    let mut snapshots: Vec<_> = snapshots.into_iter().collect();
    snapshots.sort_by(|a, b| a.name.cmp(&b.name));
    Listing {
        snapshots,
        ..Listing::default()
    }
}

/// Full snapshots of ascending revisions at these times.
fn fulls_at(times: impl IntoIterator<Item = i64>) -> Listing {
    let mut times: Vec<_> = times.into_iter().collect();
    times.sort_unstable();
    listing((1..).zip(times).map(|(revision, at)| full(revision, at)))
}

const EXPONENTIAL: Policy = Policy {
    fulls: KeepFulls::Exponential,
    max_backups: None,
    delta_retention: Some(Duration::ZERO),
};

fn limit(max_backups: u32) -> Policy {
    Policy {
        fulls: KeepFulls::LimitBased,
        max_backups: Some(max_backups),
        ..EXPONENTIAL
    }
}

/// The plan for a store without manifests.
fn plan<'a>(
    listing: &'a Listing,
    policy: &Policy,
    is_verified: impl Fn(&StoredSnapshot) -> bool,
    now: Timestamp,
) -> Vec<Decision<'a>> {
    let rules = Rules {
        policy: *policy,
        ..Rules::default()
    };
    super::plan(listing, &ManifestIndex::default(), &rules, is_verified, now)
}

/// Each snapshot's last revision with what becomes of it.
fn outcome(listing: &Listing, policy: &Policy) -> Vec<(i64, Action, Rule)> {
    let decisions = plan(listing, policy, |_| true, time(NOW));
    let named = decisions
        .iter()
        .filter_map(|d| Some((d.name?.last_revision, d.action, d.rule)));
    named.collect()
}

fn is_in_newest_chain((_, _, rule): &(i64, Action, Rule)) -> bool {
    *rule == NewestChain
}

/// The creation times of the snapshots that aren't deleted.
fn kept(listing: &Listing, policy: &Policy, now: i64) -> Vec<i64> {
    let decisions = plan(listing, policy, |_| true, time(now));
    let kept = decisions.into_iter().filter(|d| d.action != Action::Delete);
    kept.filter_map(|d| Some(d.name?.created_on.as_second()))
        .collect()
}

#[test]
fn an_index_goes_with_its_last_delta() {
    let packed = |start, last, created| {
        let mut stored = delta(start, last, created);
        (stored.name.is_packed, stored.name.compression) = (true, crate::Compression::Zstd);
        stored
    };
    let (old, new) = (NOW - 2 * HOUR, NOW - HOUR);
    let mut listed = listing([full(1, old), packed(2, 5, old), full(5, new), packed(6, 9, new)]);
    listed.indexes = vec![packed(2, 5, old), packed(2, 9, new), packed(6, 9, new)];
    let decisions = plan(&listed, &limit(1), |_| true, time(NOW));
    let of_indexes = decisions.iter().filter(|decision| decision.name.is_none());
    let actions: Vec<_> = of_indexes.map(|decision| decision.action).collect();
    assert_eq!(actions, [Action::Delete, Action::Keep, Action::Keep]);
}

#[test]
fn limit_based_keeps_a_fixed_number() {
    let hourly = listing((0..10).map(|n| full(100 * n + 1, NOW - (10 - n) * HOUR)));
    for (limit_to, expected) in [(1, 1), (3, 3), (7, 7), (10, 10), (99, 10)] {
        let outcome = outcome(&hourly, &limit(limit_to));
        let kept: Vec<_> = outcome
            .iter()
            .filter(|(_, action, _)| *action == Action::Keep)
            .map(|(revision, ..)| *revision)
            .collect();
        assert_eq!(
            kept,
            (10 - expected..10).map(|n| 100 * n + 1).collect::<Vec<_>>(),
            "limit {limit_to}"
        );
    }
    // The newest is kept even with a limit of 0.
    assert_eq!(kept(&hourly, &limit(0), NOW).len(), 1);
}

/// A full snapshot every half hour for 45 days.
#[test]
fn exponential_keeps_hours_days_and_weeks() {
    let times = (0..45 * 48).map(|n| NOW - n * HOUR / 2);
    let listed = fulls_at(times);
    let hour = |hour: i64| NOW - NOW % DAY + hour * HOUR + HOUR / 2;
    let mut expected = vec![
        // The last Sundays that are more than 7 days ago, none more than 35 days ago.
        "2023-10-15",
        "2023-10-22",
        "2023-10-29",
        "2023-11-05",
        "2023-11-08",
        "2023-11-09",
        "2023-11-10",
        "2023-11-11",
        "2023-11-12",
        "2023-11-13",
        "2023-11-14",
    ]
    .into_iter()
    .map(|day| {
        format!("{day}T23:30:00Z")
            .parse::<Timestamp>()
            .unwrap()
            .as_second()
    })
    .collect::<Vec<_>>();
    // Today: the last of each hour, and all of the current one.
    expected.extend((0..13).map(hour));
    expected.extend([hour(13) - HOUR / 2, hour(13)]);
    assert_eq!(kept(&listed, &EXPONENTIAL, NOW), expected);
}

/// With hourly collections there are still weekly snapshots. Periods that are relative to the present would
/// lose them.
#[test]
fn exponential_keeps_weekly_snapshots_over_time() {
    let mut times = Vec::new();
    for hour in 0..70 * 24 {
        let now = NOW + hour * HOUR;
        if hour % 6 == 0 {
            times.push(now);
        }
        let listed = fulls_at(times);
        times = kept(&listed, &EXPONENTIAL, now);
    }
    let today = NOW + 70 * DAY;
    let days_ago: Vec<_> = times.iter().map(|t| today / DAY - t / DAY).collect();
    assert_eq!(days_ago.iter().filter(|age| **age > 8).count(), 4, "{days_ago:?}");
    assert_eq!(
        days_ago.iter().filter(|age| (1..=7).contains(*age)).count(),
        7,
        "{days_ago:?}"
    );
}

#[test]
fn kept_snapshots_are_deleted_at_the_announced_time() {
    let listed = fulls_at((0..40).map(|n| NOW - n * 7 * HOUR));
    let policy = EXPONENTIAL;
    for decision in plan(&listed, &policy, |_| true, time(NOW)) {
        let (Action::Keep, Some(until)) = (decision.action, decision.until) else {
            continue;
        };
        let is_kept = |now| {
            let later = plan(&listed, &policy, |_| true, time(now));
            later.iter().find(|d| d.name == decision.name).unwrap().action == Action::Keep
        };
        let until = until.as_second();
        assert!(is_kept(until - 1), "{decision:?}");
        assert!(!is_kept(until), "{decision:?}");
    }
}

/// A clock was ahead for a moment. The names of all later full snapshots continue that time.
#[test]
fn names_from_the_future_do_not_share_one_hour() {
    let days = (1..=5).map(|day| {
        let mut full = full(day, NOW + 30 * DAY - 2 * HOUR + day);
        full.object.last_modified = Some(time(NOW - (5 - day) * DAY));
        full
    });
    let listed = listing(days);
    assert_eq!(kept(&listed, &EXPONENTIAL, NOW).len(), 5);
}

/// A later cluster with lower revisions doesn't count as older than a snapshot with a name from the future.
#[test]
fn keeps_the_newest_chain_after_a_name_from_the_future() {
    let stored_at = |mut snapshot: StoredSnapshot, at| {
        snapshot.object.last_modified = Some(time(at));
        snapshot
    };
    let listed = listing([
        stored_at(full(5000, NOW + 30 * DAY), NOW - 9 * DAY),
        stored_at(full(10, NOW - 3 * HOUR), NOW - 3 * HOUR),
        stored_at(delta(11, 20, NOW - 2 * HOUR), NOW - 2 * HOUR),
    ]);
    let outcome = outcome(&listed, &limit(1));
    assert!(outcome.iter().all(is_in_newest_chain), "{outcome:?}");
}

/// Three chains, the newest with deltas, and a delta without a full snapshot.
#[test]
fn deltas_are_deleted_with_their_chain() {
    let listed = || {
        [
            delta(40, 50, NOW - 9 * HOUR),
            full(100, NOW - 8 * HOUR),
            delta(101, 110, NOW - 7 * HOUR),
            delta(111, 120, NOW - 6 * HOUR),
            full(120, NOW - 5 * HOUR),
            delta(121, 130, NOW - 4 * HOUR),
            full(130, NOW - 3 * HOUR),
            delta(131, 140, NOW - 2 * HOUR),
        ]
    };
    let names = |retention_hours| {
        let policy = Policy {
            delta_retention: Some(Duration::from_hours(retention_hours)),
            ..limit(2)
        };
        let outcome = outcome(&listing(listed()), &policy);
        outcome.iter().map(|(_, _, rule)| *rule).collect::<Vec<_>>()
    };
    assert_eq!(
        names(0),
        [
            NoFullBefore,
            OverLimit,
            DeltaRetentionOver,
            DeltaRetentionOver,
            WithinLimit,
            DeltaRetentionOver,
            NewestChain,
            NewestChain,
        ]
    );
    // Retained deltas need all snapshots before them in their chain.
    assert_eq!(
        names(7),
        [
            NoFullBefore,
            WithinDeltaRetention,
            WithinDeltaRetention,
            WithinDeltaRetention,
            WithinLimit,
            WithinDeltaRetention,
            NewestChain,
            NewestChain,
        ]
    );
}

/// A full snapshot that is empty, excluded or not verified doesn't replace the previous chain.
#[test]
fn keeps_the_newest_restorable_chain() {
    let good = [full(100, NOW - 9 * HOUR), delta(101, 110, NOW - 8 * HOUR)];
    let newest = || full(120, NOW - HOUR);
    let empty = {
        let mut full = newest();
        full.object.size = 32;
        full
    };
    let excluded = StoredSnapshot {
        excluded: true,
        ..newest()
    };
    for bad in [empty, excluded] {
        let listed = listing(good.clone().into_iter().chain([bad, delta(121, 130, NOW)]));
        let outcome = outcome(&listed, &limit(1));
        assert!(outcome.iter().all(is_in_newest_chain), "{outcome:?}");
    }
    let listed = listing(good.into_iter().chain([newest()]));
    let is_verified = |snapshot: &StoredSnapshot| snapshot.name.last_revision != 120;
    let decisions = plan(&listed, &limit(1), is_verified, time(NOW));
    assert!(
        decisions.iter().all(|d| d.action == Action::Keep),
        "{decisions:?}"
    );
    let decisions = plan(&listed, &limit(1), |_| false, time(NOW));
    assert!(
        decisions.iter().all(|d| d.rule == NoVerifiedChain),
        "{decisions:?}"
    );
    // An excluded full snapshot is deleted once there is a newer one.
    let listed = listing([
        StoredSnapshot {
            excluded: true,
            ..newest()
        },
        full(130, NOW),
    ]);
    assert_eq!(
        outcome(&listed, &limit(5)),
        [(130, Action::Keep, NewestChain), (120, Action::Delete, Unusable)]
    );
}

/// A compacted full snapshot is newer than deltas with later revisions.
#[test]
fn keeps_deltas_after_a_compacted_full_snapshot() {
    let listed = listing([
        full(100, NOW - 9 * HOUR),
        delta(101, 200, NOW - 3 * HOUR),
        delta(201, 300, NOW - 2 * HOUR),
        full(200, NOW - HOUR),
    ]);
    assert_eq!(
        outcome(&listed, &limit(1)),
        [
            (100, Action::Delete, OverLimit),
            (200, Action::Delete, DeltaRetentionOver),
            (200, Action::Keep, NewestChain),
            (300, Action::Keep, NewestChain),
        ]
    );
}

/// The revisions of a new cluster with the prefix of an old one start at 1. The newest snapshots of both are
/// kept.
#[test]
fn keeps_the_newest_snapshots_of_old_and_new_clusters() {
    let old = [full(5000, NOW - 9 * DAY), delta(5001, 6000, NOW - 8 * DAY)];
    let new = [
        full(10, NOW - 3 * HOUR),
        delta(11, 20, NOW - 2 * HOUR),
        full(20, NOW - HOUR),
    ];
    let listed = listing(old.into_iter().chain(new));
    assert_eq!(
        outcome(&listed, &limit(1)),
        [
            (10, Action::Delete, OverLimit),
            (20, Action::Delete, DeltaRetentionOver),
            (20, Action::Keep, NewestChain),
            (5000, Action::Keep, NewestChain),
            (6000, Action::Keep, NewestChain),
        ]
    );
}

#[test]
fn keeps_what_locked_snapshots_need() {
    let mut locked = delta(101, 110, NOW - 7 * HOUR);
    locked.object.immutable_until = Some(time(NOW + HOUR));
    let listed = listing([
        full(100, NOW - 8 * HOUR),
        locked,
        delta(111, 120, NOW - 6 * HOUR),
        full(120, NOW - 5 * HOUR),
    ]);
    assert_eq!(
        outcome(&listed, &limit(1)),
        [
            (100, Action::Keep, NeededByLater),
            (110, Action::Locked, DeltaRetentionOver),
            (120, Action::Delete, DeltaRetentionOver),
            (120, Action::Keep, NewestChain),
        ]
    );
}

/// Deletes chunks by age, but no unknown objects: deltas may need them.
#[test]
fn deletes_old_chunks_but_no_unknown_objects() {
    let parent: SnapshotName = "Full-00000000-00000009-1700000000.gz".parse().unwrap();
    let chunk = |age: Option<i64>| {
        let last_modified = age.map(|age| time(NOW - age));
        Chunk {
            parent: parent.clone(),
            object: Object {
                last_modified,
                ..object("chunk")
            },
        }
    };
    let mut listed = listing([delta(5, 8, NOW - 9 * HOUR), full(100, NOW - 8 * HOUR)]);
    listed.chunks = vec![chunk(Some(25 * HOUR)), chunk(Some(23 * HOUR)), chunk(None)];
    let rules = |listed: &Listing| {
        let decisions = plan(listed, &limit(1), |_| true, time(NOW));
        decisions.iter().map(|d| d.rule).collect::<Vec<_>>()
    };
    assert_eq!(
        rules(&listed),
        [
            NoFullBefore,
            NewestChain,
            Leftover,
            UploadInProgress,
            UploadInProgress
        ]
    );
    listed.chunks.clear();
    listed.unknown = vec![UnknownObject {
        object: object("Full.xz"),
        reason: NameError::Compression(".xz".to_owned()),
    }];
    assert_eq!(rules(&listed), [AfterUnknownFull, NewestChain, NotUnderstood]);
}

/// A copy must not include snapshots that retention deletes at the target: it would copy them again each
/// time.
#[test]
fn a_copy_lacks_what_would_be_deleted() {
    let listing = listing([
        full(10, NOW - 3 * DAY),
        delta(11, 15, NOW - 3 * DAY + 60),
        full(20, NOW - 2 * DAY),
        delta(21, 25, NOW - 2 * DAY + 60),
        full(30, NOW - DAY),
        delta(31, 35, NOW - DAY + 60),
    ]);
    let policy = limit(2);
    let kept = |listing: &Listing| {
        let names = listing.snapshots.iter().map(|stored| stored.name.last_revision);
        names.collect::<Vec<_>>()
    };
    let is_verified = |full: &StoredSnapshot| full.name.last_revision < 20;
    let unverified = without_expired(&listing, &plan(&listing, &policy, is_verified, time(NOW)));
    assert_eq!(
        kept(&unverified),
        [10, 15, 20, 25, 30, 35],
        "unverified snapshots replace nothing"
    );
    let listing = without_expired(&listing, &plan(&listing, &policy, |_| true, time(NOW)));
    assert_eq!(kept(&listing), [20, 30, 35]);
    let decisions = plan(&listing, &policy, |_| true, time(NOW));
    assert!(decisions.iter().all(|decision| decision.action == Action::Keep));
}

#[test]
fn a_delta_of_the_same_second_as_the_newest_full_snapshot_goes_with_its_chain() {
    let listed = listing([full(1, NOW - HOUR), delta(2, 5, NOW - 60), full(5, NOW - 60)]);
    assert_eq!(kept(&listed, &limit(1), NOW), [NOW - 60]);
}

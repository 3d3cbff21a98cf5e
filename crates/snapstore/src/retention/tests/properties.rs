//! What holds for any snapshots and policy.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

/// The algorithm of etcd-backup-restore: hours, days and weeks are counted back from the end of today, and
/// each full snapshot is compared with the next newer one. Both algorithms agree for today and the previous 7
/// days.
fn reference(times: &[i64], now: i64) -> BTreeSet<i64> {
    let eod = now - now.rem_euclid(DAY) + DAY - 1;
    let bucket = |at: i64, hours: i64| (eod - at) / (hours * HOUR);
    let keeps = |older: i64, newer: i64| {
        let age = eod - older;
        let threshold = match age {
            _ if age < DAY && older.rem_euclid(DAY) / HOUR == now.rem_euclid(DAY) / HOUR => return true,
            _ if age < DAY => 1,
            _ => 24,
        };
        let change = |hours| (bucket(older, hours) - bucket(newer, hours)) * hours / threshold != 0;
        change(1) || change(24)
    };
    let older = times
        .windows(2)
        .filter(|pair| keeps(pair[0], pair[1]))
        .map(|pair| pair[0]);
    older.chain(times.last().copied()).collect()
}

proptest! {
    #[test]
    fn agrees_with_etcd_backup_restore_for_a_week(
        ages in proptest::collection::btree_set(0..7 * DAY, 1..120), into_day in 0..DAY,
    ) {
        let now = NOW - NOW % DAY + into_day;
        let times: Vec<_> = ages.iter().rev().map(|age| now - age).collect();
        let listed = fulls_at(times.iter().copied());
        let kept: BTreeSet<_> = kept(&listed, &EXPONENTIAL, now).into_iter().collect();
        prop_assert_eq!(kept, reference(&times, now));
    }
}

/// Listings with any snapshots, some of them empty, locked or excluded.
fn listings() -> impl Strategy<Value = Listing> {
    let snapshot = (any::<bool>(), 1..200_i64, 1..20_i64, 0..50 * DAY, 0..10_u8).prop_map(
        |(is_full, last, length, age, fate)| {
            let mut snapshot = if is_full {
                full(last, NOW - age)
            } else {
                delta((last - length).max(1), last, NOW - age)
            };
            match fate {
                0 => snapshot.object.size = 0,
                1 => snapshot.object.immutable_until = Some(time(NOW + HOUR)),
                2 => snapshot.excluded = true,
                _ => {}
            }
            snapshot
        },
    );
    proptest::collection::vec(snapshot, 0..40).prop_map(listing)
}

fn policies() -> impl Strategy<Value = Policy> {
    let fulls = prop_oneof![Just(EXPONENTIAL), (0..5_u32).prop_map(limit)];
    (fulls, 0..20 * DAY.unsigned_abs()).prop_map(|(policy, retention)| Policy {
        delta_retention: Some(Duration::from_secs(retention)),
        ..policy
    })
}

proptest! {
    /// Even if the deletions are interrupted, the newest usable full snapshot and everything after it are
    /// kept, and no delta loses the snapshots before it in its chain.
    #[test]
    fn the_rest_can_be_restored(listed in listings(), policy in policies(), stop in 0..40_usize) {
        let decisions = plan(&listed, &policy, |_| true, time(NOW));
        let due = decisions.iter().rev().filter(|d| d.action == Action::Delete).take(stop);
        let gone: BTreeSet<_> = due.map(|d| d.object.key.as_str()).collect();
        let (chains, _) = chain::group(&listed.snapshots, StoredSnapshot::is_usable);
        let is_gone = |s: &StoredSnapshot| gone.contains(s.object.key.as_str());
        for chain in &chains {
            let snapshots: Vec<_> = chain.snapshots().map(is_gone).collect();
            prop_assert!(snapshots.is_sorted(), "a gap: {chain:?}");
        }
        if let Some(newest) = chains.last().filter(|chain| chain.base.is_some()) {
            prop_assert!(!newest.snapshots().any(is_gone));
        } else {
            prop_assert_eq!(gone.len(), 0);
        }
    }

    #[test]
    fn a_second_collection_deletes_nothing(listed in listings(), policy in policies()) {
        let decisions = plan(&listed, &policy, |_| true, time(NOW));
        let gone: BTreeSet<_> =
            decisions.iter().filter(|d| d.action == Action::Delete).map(|d| d.object.key.clone()).collect();
        let rest = listed.snapshots.iter().filter(|s| !gone.contains(&s.object.key)).cloned();
        let rest = listing(rest);
        let again = plan(&rest, &policy, |_| true, time(NOW));
        prop_assert!(again.iter().all(|d| d.action != Action::Delete), "{again:?}");
    }
}

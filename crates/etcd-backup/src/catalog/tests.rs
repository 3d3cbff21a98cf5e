//! Plans with intact and with damaged snapshots.

use etcd_storage::chain;
use jiff::Timestamp;
use snapstore::{Object, SnapshotName};

use super::*;

/// A listing of these names. `!` before a name means that the object is empty.
pub(crate) fn listing(names: &[&str]) -> Listing {
    let mut listing = Listing::default();
    for text in names {
        let (text, size) = text.strip_prefix('!').map_or((*text, 1000), |text| (text, 0));
        let object = Object {
            key: format!("v2/{text}"),
            size,
            etag: None,
            last_modified: None,
            version: None,
            immutable_until: None,
        };
        match text.parse::<SnapshotName>() {
            Ok(name) => listing.snapshots.push(StoredSnapshot {
                name,
                layout: Layout::V2,
                object,
                excluded: false,
                manifest: None,
            }),
            Err(reason) => listing.unknown.push(UnknownObject { object, reason }),
        }
    }
    listing
}

fn catalog(names: &[&str]) -> Catalog {
    Catalog::new(listing(names))
}

pub(crate) const F8: &str = "Full-00000000-00000008-100.gz";
pub(crate) const D14: &str = "Incr-00000009-00000014-110.gz";
pub(crate) const D20: &str = "Incr-00000015-00000020-120.gz";
pub(crate) const F20: &str = "Full-00000000-00000020-121.gz";
pub(crate) const D26: &str = "Incr-00000021-00000026-130.gz";

/// Names of the plan's snapshots and of those left out, and the lost revisions.
fn summary(catalog: &Catalog, plan: &ChosenChain) -> (Vec<String>, Vec<String>, Option<(i64, i64)>) {
    let links = [&plan.chain.base].into_iter().chain(&plan.chain.deltas);
    let names = links.map(|link| catalog.stored(link.index).name.to_string());
    let left_out = plan.left_out.iter().map(|snapshot| snapshot.object.clone());
    (
        names.collect(),
        left_out.collect(),
        plan.lost.map(|lost| (lost.from, lost.to)),
    )
}

#[test]
fn intact_chains_are_planned_without_a_fallback() {
    let all = catalog(&[F8, D14, D20, F20, D26]);
    for (point, expected) in [
        (RestorePoint::Latest, &[F20, D26][..]),
        (RestorePoint::Revision(14), &[F8, D14]),
        (RestorePoint::Revision(21), &[F20, D26]),
        // Before the oldest full snapshot: the history in it may have the revision.
        (RestorePoint::Revision(5), &[F8]),
        (RestorePoint::Snapshot(F20.to_owned()), &[F20]),
        (RestorePoint::Snapshot(D14.to_owned()), &[F8, D14]),
        // Names have whole seconds: the time may lie on either side of the snapshot.
        (
            RestorePoint::Time(Timestamp::from_second(110).unwrap()),
            &[F8, D14, D20],
        ),
        (
            RestorePoint::Time(Timestamp::from_second(109).unwrap()),
            &[F8, D14],
        ),
        (
            RestorePoint::Time(Timestamp::from_second(115).unwrap()),
            &[F8, D14, D20],
        ),
        (
            RestorePoint::Time(Timestamp::from_second(999).unwrap()),
            &[F20, D26],
        ),
    ] {
        for fallback in [false, true] {
            let plan = all.chain(&point, fallback).unwrap();
            let (names, left_out, lost) = summary(&all, &plan);
            assert_eq!(names, expected, "{point:?}");
            assert!(left_out.is_empty() && lost.is_none());
        }
    }
}

/// A restore raises the revision. No snapshot has the revisions in between, and none is missing.
#[test]
fn a_bumped_revision_is_no_gap() {
    const F: &str = "Full-00000000-1000000026-140.gz";
    const D: &str = "Incr-1000000027-1000000030-150.gz";
    let all = catalog(&[F8, D14, D20, F20, D26, F, D]);
    let time = |second| RestorePoint::Time(Timestamp::from_second(second).unwrap());
    for (point, expected) in [
        (RestorePoint::Latest, &[F, D][..]),
        (RestorePoint::Revision(26), &[F20, D26]),
        (RestorePoint::Revision(1_000_000_027), &[F, D]),
        (RestorePoint::Snapshot(D.to_owned()), &[F, D]),
        // Between the last snapshot before the restore and the first one after it.
        (time(135), &[F20, D26]),
        (time(115), &[F8, D14, D20]),
        (time(145), &[F, D]),
        (time(999), &[F, D]),
    ] {
        let plan = all.chain(&point, false).unwrap();
        let (names, left_out, lost) = summary(&all, &plan);
        assert_eq!(names, expected, "{point:?}");
        assert!(left_out.is_empty() && lost.is_none());
    }
    // A delta is missing, and nothing was restored.
    let gap = catalog(&[F8, D14, F20, D26]);
    let error = gap.chain(&time(117), false).unwrap_err();
    assert!(matches!(error, ChainError::Damaged(_)), "{error}");
}

struct DamageCase<'a> {
    stored: &'a [&'a str],
    point: RestorePoint,
    /// The message if no fallback is allowed.
    error: &'a str,
    fallback: Option<ExpectedFallback<'a>>,
}

struct ExpectedFallback<'a> {
    chain: &'a [&'a str],
    left_out: &'a [&'a str],
    /// The first and the last revision that is lost.
    lost: (i64, i64),
}

#[test]
fn damage_is_reported_and_a_fallback_loses_revisions() {
    let empty_full = format!("!{F20}");
    let (too_few, short) = (
        "it is too short to hold data and a SHA-256 checksum (size in bytes: 0)",
        "!Incr-00000015-00000020-120.gz",
    );
    // A gap after a damaged full snapshot.
    assert_damage(&DamageCase {
        stored: &[F8, D14, &empty_full, D26],
        point: RestorePoint::Latest,
        error: &format!("snapshot {F20}: {too_few}; without this snapshot, revisions 15 to 20 are missing"),
        fallback: Some(ExpectedFallback {
            chain: &[F8, D14],
            left_out: &[F20],
            lost: (15, 26),
        }),
    });
    // A damaged delta, the last one or an earlier one.
    assert_damage(&DamageCase {
        stored: &[F8, D14, short],
        point: RestorePoint::Latest,
        error: &format!("snapshot {D20}: {too_few}; without this snapshot, revisions 15 to 20 are missing"),
        fallback: Some(ExpectedFallback {
            chain: &[F8, D14],
            left_out: &[D20],
            lost: (15, 20),
        }),
    });
    assert_damage(&DamageCase {
        stored: &[F8, D14, short, D26],
        point: RestorePoint::Latest,
        error: &format!("snapshot {D20}: {too_few}; without this snapshot, revisions 15 to 20 are missing"),
        fallback: Some(ExpectedFallback {
            chain: &[F8, D14],
            left_out: &[D20],
            lost: (15, 26),
        }),
    });
    assert_damage(&DamageCase {
        stored: &[F8, D14, D26],
        point: RestorePoint::Latest,
        error: &format!("revisions 15 to 20 are missing between {D14} and {D26}"),
        fallback: Some(ExpectedFallback {
            chain: &[F8, D14],
            left_out: &[],
            lost: (15, 26),
        }),
    });
    // A requested revision is never replaced by another.
    assert_damage(&DamageCase {
        stored: &[F8, D14, D26],
        point: RestorePoint::Revision(25),
        error: &format!("revisions 15 to 20 are missing between {D14} and {D26}"),
        fallback: None,
    });
    assert_damage(&DamageCase {
        stored: &[D20, D26],
        point: RestorePoint::Latest,
        error: "there is no full snapshot to restore from: revisions 1 to 14 are missing",
        fallback: None,
    });
    assert_damage(&DamageCase {
        stored: &[&format!("!{F8}"), D14],
        point: RestorePoint::Latest,
        error: &format!("snapshot {F8}: {too_few}; without this snapshot, revisions 1 to 8 are missing"),
        fallback: None,
    });
}

/// The older chain has all revisions, so it is used without a flag.
#[test]
fn a_damaged_snapshot_is_replaced_if_no_revision_is_lost() {
    let (empty_full, unknown) = (format!("!{F20}"), "Full-00000000-00000020-121.xz.final");
    for (names, point, taken, left_out) in [
        (
            &[F8, D14, D20, &empty_full, D26][..],
            RestorePoint::Latest,
            &[F8, D14, D20, D26][..],
            F20,
        ),
        (
            &[F8, D14, D20, unknown],
            RestorePoint::Latest,
            &[F8, D14, D20],
            unknown,
        ),
        (
            &[F8, D14, D20, &empty_full, D26],
            RestorePoint::Revision(22),
            &[F8, D14, D20, D26],
            F20,
        ),
    ] {
        let all = catalog(names);
        for fallback in [false, true] {
            let plan = all.chain(&point, fallback).unwrap();
            assert_eq!(summary(&all, &plan), (strings(taken), strings(&[left_out]), None));
        }
    }
}

#[test]
fn extreme_revisions_in_names_do_not_overflow() {
    let highest = "Incr-00000009-9223370937343148031-9999999999.gz";
    let beyond = "Incr-00000009-9223372036854775807-110.gz";
    let error = beyond.parse::<SnapshotName>().unwrap_err().to_string();
    assert!(error.contains("invalid revision"), "{error}");
    for names in [
        &[F8, highest][..],
        &[F8, beyond],
        &["!Full-00000000-00000000-0.gz", highest],
        &[highest],
    ] {
        let mut all = catalog(names);
        for fallback in [false, true] {
            for point in [
                RestorePoint::Latest,
                RestorePoint::Revision(i64::MAX),
                RestorePoint::Revision(10),
            ] {
                let _ = all.chain(&point, fallback);
            }
        }
        all.mark_damaged(highest, "it is bad");
        let _ = all.chain(&RestorePoint::Latest, true);
    }
}

fn assert_damage(case: &DamageCase<'_>) {
    let (names, point) = (case.stored, &case.point);
    let catalog = catalog(names);
    let error = catalog.chain(point, false).unwrap_err();
    let ChainError::Damaged(damage) = &error else {
        panic!("{names:?}: {error}")
    };
    assert_eq!(error.to_string(), case.error);
    assert_eq!(damage.fallback.is_some(), case.fallback.is_some(), "{names:?}");
    let Some(expected) = &case.fallback else {
        assert_eq!(catalog.chain(point, true).unwrap_err(), error);
        return;
    };
    let plan = catalog.chain(point, true).unwrap();
    let found_fallback = damage.fallback.unwrap();
    assert_eq!(
        (found_fallback.revision, found_fallback.lost),
        (plan.chain.end, plan.lost)
    );
    let (used, left_out, lost) = summary(&catalog, &plan);
    assert_eq!(used, strings(expected.chain));
    assert_eq!(left_out, strings(expected.left_out));
    assert_eq!(lost, Some(expected.lost));
}

fn strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

/// Damage that a restore finds counts as much as damage in the listing; that of older snapshots doesn't
/// matter.
#[test]
fn snapshots_marked_as_damaged_are_left_out() {
    let mut all = catalog(&["!Incr-00000005-00000008-99.gz", F8, D14, D20, F20, D26]);
    assert!(all.mark_damaged(F20, "SHA-256 does not match"));
    assert!(!all.mark_damaged(F20, "again"));
    assert!(!all.mark_damaged("Full-00000000-00000001-1", "isn't there"));
    let plan = all.chain(&RestorePoint::Latest, true).unwrap();
    assert_eq!(
        summary(&all, &plan),
        (strings(&[F8, D14, D20, D26]), strings(&[F20]), None)
    );
}

#[test]
fn states_outside_the_backups_are_no_damage() {
    let all = catalog(&[F8, D14]);
    for (point, text) in [
        (
            RestorePoint::Revision(15),
            "revision 15 is in no snapshot: the snapshots end at revision 14",
        ),
        (
            RestorePoint::Time(Timestamp::from_second(100).unwrap()),
            "no full snapshot was taken before 1970-01-01T00:01:40Z: the earliest time that can be restored is \
             1970-01-01T00:01:41Z",
        ),
        (
            RestorePoint::Snapshot(D20.to_owned()),
            "the store has no snapshot \"Incr-00000015-00000020-120.gz\"",
        ),
    ] {
        let error = all.chain(&point, true).unwrap_err();
        assert!(!matches!(error, ChainError::Damaged(_)), "{error}");
        assert_eq!(error.to_string(), text);
    }
    assert_eq!(
        catalog(&[]).chain(&RestorePoint::Latest, true).unwrap_err(),
        ChainError::NotInBackups(chain::Error::Empty)
    );
}

#[test]
fn the_earliest_time_is_not_that_of_a_rejected_snapshot() {
    let unsigned = || ReadManifest::Rejected {
        reason: "it isn't signed".to_owned(),
        claimed: None,
    };
    let time = Timestamp::from_second(50).unwrap();
    let mut all = catalog(&[F8, F20]);

    all.add_manifest(0, unsigned());
    let error = all.chain(&RestorePoint::Time(time), false).unwrap_err();
    let earliest = Timestamp::from_second(122).unwrap();
    assert_eq!(error, ChainError::TooEarly { time, earliest });

    all.add_manifest(1, unsigned());
    let error = all.chain(&RestorePoint::Time(time), false).unwrap_err();
    assert_eq!(error, ChainError::TooEarlyAndUnusable { time });
}

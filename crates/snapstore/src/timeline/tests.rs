mod guessed;
mod stated;

use proptest::{prelude::*, test_runner::RngSeed};

use super::*;
use crate::{Body, Compression, MIN_REVISION_BUMP, Provider, SnapshotStore, StoreConfig, manifest::Signing};

fn second(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

/// A timeline of an earlier release. `etcd` is `<name>/<UID>`; either may be empty.
fn derived(ids: &str, etcd: &str, since: i64, until: i64) -> Timeline {
    let (name, uid) = etcd.split_once('/').unwrap();
    let given = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let lineage: Lineage = ids.split_whitespace().collect();
    let metadata = SnapshotMetadata {
        cluster_id: lineage.cluster().map(str::to_owned),
        lineage,
        etcd_uid: given(uid),
        etcd: given(name),
        owner_since: Some(second(since)),
        ..SnapshotMetadata::default()
    };
    Timeline::of_snapshot(
        &SnapshotName::full(1, second(until), Compression::None),
        &metadata,
    )
    .unwrap()
}

/// The timeline of a steward that runs alone, whose etcd has this peer URL. Its times are its revisions.
fn recorded(id: &str, url: &str, earlier: &[(&str, i64)], first: i64, last: i64) -> Timeline {
    let record = Record {
        id: id.to_owned(),
        owner: Owner {
            peer_urls: [url.to_owned()].into(),
            ..Owner::default()
        },
        earlier: earlier
            .iter()
            .map(|(id, seen)| ((*id).to_owned(), *seen))
            .collect(),
        since: second(first),
        ..Record::default()
    };
    Timeline {
        until: second(last),
        first_revision: Some(first),
        newest: Some(SnapshotName::full(last, second(last), Compression::None)),
        ..Timeline::of_record(Arc::new(record))
    }
}

fn chosen(all: &[Timeline], wanted: Wanted<'_>, point: &Point) -> Result<String, Doubt> {
    let mut all = all.to_vec();
    guess::records(&mut all);
    let choice = choose(&all, wanted, point).map_err(|undecided| undecided.doubt)?;
    Ok(choice.unwrap().timeline.id.clone())
}

fn newest(all: &[Timeline]) -> Result<String, Doubt> {
    chosen(all, Wanted::default(), &Point::Newest)
}

#[test]
fn a_snapshot_that_a_successor_has_not_seen_counts_from_the_second_in_which_that_began() {
    let of_successor = |seen| {
        let mut successor = recorded("b", "url", &[("a", seen)], 20, 20);
        let record = Arc::make_mut(successor.record.as_mut().unwrap());
        (record.states_place, record.replaces) = (true, ["a".to_owned()].into());
        successor
    };
    for (last, seen, expected) in [
        (19, 18, Ok("b".to_owned())),
        (20, 20, Ok("b".to_owned())),
        (20, 19, Err(Doubt::Several)),
        (21, 19, Err(Doubt::Several)),
    ] {
        let all = [recorded("a", "url", &[], 1, last), of_successor(seen)];
        assert_eq!(newest(&all), expected, "{last} {seen}");
    }
}

#[test]
fn a_derived_timeline_replaces_only_what_its_etcd_has_given_up() {
    for (what, etcd_of_old, new, expected) in [
        ("a late clock", "x/1", derived("b a", "x/1", 5, 6), true),
        ("no lineage", "/1", derived("b", "/1", 15, 40), true),
        ("created again", "x/1", derived("b", "x/2", 30, 40), true),
        ("no name", "/1", derived("b a", "x/2", 30, 40), true),
        ("release 0.1.0", "/", derived("b", "x/2", 30, 40), true),
        ("two stewards alone", "/", derived("b", "/", 30, 40), false),
        ("a copy", "x/1", derived("b a", "x/2", 15, 16), false),
        ("another Etcd", "x/1", derived("b", "y/2", 30, 40), false),
        ("an upload", "x/1", derived("b", "/", 30, 40), false),
    ] {
        let mut both = [derived("a", etcd_of_old, 10, 20), new];
        guess::records(&mut both);
        let [old, new] = both;
        assert_eq!(
            (new.replaces(&old), old.replaces(&new)),
            (expected, false),
            "{what}"
        );
        assert_eq!(old.is_current_among([&new]), !expected, "{what}");
    }
}

#[test]
fn a_timeline_that_was_resumed_stays_the_latest() {
    let mut stored = vec![derived("a", "/1", 10, 20), derived("b a", "/1", 30, 40)];
    for expected in ["b", "a"] {
        let all = Timeline::gather(&[], stored.iter().map(|timeline| (timeline.clone(), ())));
        assert_eq!(newest(&all).unwrap(), expected);
        stored.push(derived("a", "/2", 10, 50));
    }
}

#[test]
fn the_newest_etcd_of_a_timeline_counts() {
    for order in [[1, 2, 3], [2, 1, 3]] {
        let snapshots = order.map(|at| {
            (
                derived("a", ["/u1", "/u2", "/"][at - 1], 1, at.try_into().unwrap()),
                (),
            )
        });
        let all = Timeline::gather(&[], snapshots);
        assert_eq!(all[0].etcd_uid.as_deref(), Some("u2"), "{order:?}");
        assert!(all[0].was_run_by("u1"), "{order:?}");
    }
}

#[test]
fn an_untrusted_manifest_changes_no_timeline_that_has_trusted_ones() {
    let (genuine, forged, other) = (
        derived("a", "/", 1, 2),
        derived("a b", "/", 1, 2),
        derived("b", "/", 1, 2),
    );
    let snapshots = [
        (forged.clone(), false),
        (genuine.clone(), true),
        (forged, false),
        (other.clone(), false),
    ];
    assert_eq!(
        Timeline::gather(&[], snapshots),
        Timeline::gather(&[], [(genuine, ()), (other, ())])
    );
}

#[test]
fn a_second_history_is_chosen_only_if_it_has_taken_the_place_of_the_first() {
    let first = recorded("a", "here", &[], 1, 900);
    let outliving = Timeline {
        outlives: ["b".to_owned()].into(),
        ..first.clone()
    };
    for (what, first, url, seen, expected) in [
        ("restored in place", &first, "here", 900, Ok("b".to_owned())),
        (
            "a drill, or another etcd",
            &first,
            "there",
            900,
            Err(Doubt::Several),
        ),
        (
            "a twin of one that was written since",
            &first,
            "here",
            899,
            Err(Doubt::Several),
        ),
        (
            "a twin of an idle one",
            &outliving,
            "here",
            900,
            Err(Doubt::Several),
        ),
    ] {
        let all = [first.clone(), recorded("b", url, &[("a", seen)], 500, 600)];
        assert_eq!(newest(&all), expected, "{what}");
        for id in ["a", "b"] {
            let wanted = Wanted {
                id: Some(id),
                ..Wanted::default()
            };
            assert_eq!(chosen(&all, wanted, &Point::Newest).unwrap(), id, "{what}");
        }
    }
}

#[test]
fn histories_that_were_stored_apart_have_no_order() {
    let all = [
        recorded("a", "here", &[], 1, 9),
        recorded("b", "here", &[], 500, 600),
    ];
    assert_eq!(newest(&all), Err(Doubt::Several));
}

#[test]
fn an_empty_cluster_of_a_wiped_member_is_no_choice() {
    let with_keys = |timeline, keys| Timeline {
        counted_keys: Some((1, keys)),
        ..timeline
    };
    let all = [
        with_keys(recorded("a", "here", &[], 1, 900), 300),
        with_keys(recorded("b", "here", &[("a", 800)], 1, 1), 0),
    ];
    assert_eq!(newest(&all).unwrap(), "a");
}

#[test]
fn a_point_that_two_timelines_may_have_is_refused() {
    let restored = Timeline {
        since: second(1000),
        until: second(1100),
        ..recorded("b", "here", &[("a", 900)], 500, 600)
    };
    let all = [recorded("a", "here", &[], 1, 900), restored];
    for (point, expected) in [
        (Point::Revision(499), Err(Doubt::Revision(499))),
        (Point::Revision(550), Err(Doubt::Revision(550))),
        (Point::Revision(700), Err(Doubt::Revision(700))),
        (Point::Time(second(900)), Ok("a")),
        (Point::Time(second(950)), Err(Doubt::Time(second(950)))),
        (Point::Time(second(1050)), Ok("b")),
    ] {
        assert_eq!(
            chosen(&all, Wanted::default(), &point),
            expected.map(str::to_owned),
            "{point:?}"
        );
    }
}

#[test]
fn a_full_snapshot_reaches_back_unless_its_revision_was_raised() {
    let raised = 2 * MIN_REVISION_BUMP;
    for (what, first, last, revision, expected) in [
        ("set up again", 10, 12, 2, Err(Doubt::Revision(2))),
        ("beyond the earlier one", 10, 12, 7, Ok("b")),
        ("wiped", 1, 1, 2, Err(Doubt::Revision(2))),
        ("restored", raised, raised, 2, Ok("a")),
    ] {
        // A steward that runs alone names the timeline that it has replaced, however little the two have in common.
        let later = Timeline {
            lineage: ["b", "a"].into_iter().collect(),
            ..recorded("b", "here", &[("a", 6)], first, last)
        };
        let all = [recorded("a", "here", &[], 3, 6), later];
        let choice = chosen(&all, Wanted::default(), &Point::Revision(revision));
        assert_eq!(choice, expected.map(str::to_owned), "{what}");
    }
}

#[test]
fn an_etcd_follows_its_forks_to_a_revision() {
    let restored = |ids: &str, fork: Option<i64>, first, last| {
        let own = derived(ids, "x/1", ids.len().try_into().unwrap(), 9);
        let record = Record {
            parent: Some(Fork {
                timeline: "a".to_owned(),
                revision: fork,
                watched_until: None,
            }),
            ..Record::default()
        };
        Timeline {
            first_revision: Some(first),
            newest: Some(SnapshotName::full(last, second(9), Compression::None)),
            record: fork.map(|_| Arc::new(record)),
            ..own
        }
    };
    // A rewind to 500 has kept the revision, and was undone by one to 700. Retention has deleted the first full snapshot of `c`.
    let all = [
        restored("a", None, 1, 900),
        restored("b a", Some(500), 500, 650),
        restored("c b a", Some(700), 800, 850),
    ];
    let wanted = Wanted {
        etcd_uid: Some("1"),
        ..Wanted::default()
    };
    for (revision, expected) in [(400, "a"), (600, "a"), (700, "a"), (750, "c")] {
        let choice = chosen(&all, wanted, &Point::Revision(revision));
        assert_eq!(choice.unwrap(), expected, "{revision}");
    }
    // Once `a` has expired, only the history in the snapshots of `c` can have its revisions.
    for (wanted, expected) in [(wanted, Ok("c")), (Wanted::default(), Err(Doubt::Revision(600)))] {
        assert_eq!(
            chosen(&all[1..], wanted, &Point::Revision(600)),
            expected.map(str::to_owned)
        );
    }
}

#[test]
fn a_timeline_without_snapshots_stops_a_restore_if_it_has_abandoned_writes() {
    for (revision, expected) in [
        (Some(900), Ok("a".to_owned())),
        (Some(500), Err(Doubt::NoFull("b".to_owned()))),
        (None, Err(Doubt::NoFull("b".to_owned()))),
    ] {
        let mut record = Record::clone(&recorded("b", "here", &[("a", 900)], 1, 1).record.unwrap());
        record.parent = Some(Fork {
            timeline: "a".to_owned(),
            revision,
            watched_until: None,
        });
        let all = [
            recorded("a", "here", &[], 1, 900),
            Timeline::of_record(Arc::new(record)),
        ];
        assert_eq!(newest(&all), expected, "{revision:?}");
    }
}

#[test]
fn an_etcd_prefers_its_uid_and_then_its_name() {
    let all = [
        derived("a", "x/1", 1, 50),
        derived("b", "y/2", 10, 20),
        derived("c", "y/3", 15, 30),
    ];
    for (etcd, etcd_uid, expected) in [
        ("y", "2", Ok("b")),
        ("x", "4", Ok("a")),
        ("y", "4", Err(Doubt::Several)),
    ] {
        let wanted = Wanted {
            etcd: Some(etcd),
            etcd_uid: Some(etcd_uid),
            ..Wanted::default()
        };
        assert_eq!(chosen(&all, wanted, &Point::Newest), expected.map(str::to_owned));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn the_last_restore_is_chosen_whatever_the_clocks_and_revisions_say(
        lives in proptest::collection::vec((1..1000_i64, 0..1000_i64, 0..1000_i64), 1..6),
    ) {
        let mut all = Vec::<Timeline>::new();
        for (number, (first, revisions, clock)) in lives.into_iter().enumerate() {
            let earlier: Vec<_> = all.iter().map(|one| (one.id.as_str(), one.last_revision())).collect();
            let timeline = recorded(&number.to_string(), "here", &earlier, first, first + revisions);
            all.push(Timeline { since: second(clock), until: second(clock + revisions), ..timeline });
            prop_assert_eq!(newest(&all), Ok(number.to_string()));
        }
    }
}

#[tokio::test]
async fn a_record_counts_only_if_it_is_intact_and_signed_with_a_key_of_the_reader() {
    let folder = tempfile::tempdir().unwrap();
    let open = |secret: Option<&str>| {
        let keys = secret.map(|secret| {
            let keys = folder.path().join(secret);
            std::fs::create_dir_all(&keys).unwrap();
            std::fs::write(keys.join("key"), secret.repeat(32)).unwrap();
            keys
        });
        let config = StoreConfig::new(Provider::Local, folder.path().to_str().unwrap(), "store");
        let signing = Signing {
            keys,
            ..Signing::default()
        };
        config.open(&signing).unwrap()
    };
    let read = async |store: SnapshotStore| {
        let listing = store.list().await.unwrap();
        assert!(listing.is_empty());
        listing
            .records
            .into_iter()
            .filter_map(|stored| stored.record)
            .collect::<Vec<_>>()
    };
    let record = recorded("a", "here", &[], 1, 1).record.unwrap();
    for _ in 0..2 {
        open(Some("own")).put_record(&record).await.unwrap();
    }
    let forged = Body::from_bytes(r#"{"payloadType": "", "payload": "", "signatures": []}"#);
    open(None)
        .objects()
        .put("v2/Timeline-b-0123456789abcdef", forged)
        .await
        .unwrap();
    assert_eq!(read(open(Some("own"))).await, [Arc::clone(&record)]);
    assert_eq!(read(open(None)).await, [record]);
    assert_eq!(read(open(Some("other"))).await, []);
}

//! Compares excerpts, and what retention does with them, with whole listings.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    time::Duration,
};

use etcd_storage::{auth::AuthState, compression::Compression};
use jiff::{SignedDuration, Timestamp};
use proptest::{prelude::*, test_runner::RngSeed};
use tempfile::TempDir;

use super::*;
use crate::{
    Body, ManifestIndex, Provider, StoreConfig, chain,
    manifest::{Signing, SnapshotMetadata},
    retention::{KeepFulls, Policy, Rules, Sweep, collect, plan},
    timeline::Record,
};

const HOUR: SignedDuration = SignedDuration::from_hours(1);

/// A chain: its deltas, the revisions of each, whether the last one spans the next full snapshot, and whether a restore follows.
type Shape = (usize, i64, bool, bool);

fn shapes() -> impl Strategy<Value = Vec<Shape>> {
    let revisions = prop_oneof![1..9_i64, Just(3_000_000), Just(40_000_000)];
    let shape = (
        0..4_usize,
        revisions,
        any::<bool>(),
        proptest::bool::weighted(0.05),
    );
    proptest::collection::vec(shape, 1..30)
}

/// The snapshots of a chain an hour, of which the last has begun half an hour ago.
fn history(shapes: &[Shape]) -> Vec<SnapshotName> {
    let mut time = Timestamp::now() - HOUR * i32::try_from(shapes.len()).unwrap() + HOUR / 2;
    let (mut names, mut full, mut stored) = (Vec::new(), 1, 1);
    for &(deltas, revisions, spans, is_restored) in shapes {
        names.push(SnapshotName::full(full, time, Compression::None));
        for minute in (1..).take(deltas) {
            let at = time + SignedDuration::from_mins(minute);
            names.push(SnapshotName::delta(
                stored + 1,
                full + revisions,
                at,
                Compression::None,
            ));
            full += revisions;
            stored = full;
        }
        full += i64::from(spans);
        if is_restored {
            full += MIN_REVISION_BUMP;
            stored = full;
        }
        time += HOUR;
    }
    names
}

/// A store that is listed in excerpts however small it is.
fn store(names: &[SnapshotName]) -> (SnapshotStore, TempDir) {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir(folder.path().join("v2")).unwrap();
    for name in names {
        fs::write(folder.path().join(format!("v2/{name}")), [0; 64]).unwrap();
    }
    let config = StoreConfig::new(Provider::Local, folder.path().to_str().unwrap(), "");
    let store = config.open_without_manifests().unwrap();
    store.excerpts.lock().is_large = true;
    (store, folder)
}

/// Like [`store`], with the manifests of a cluster that only takes scheduled full snapshots.
async fn scheduled_store(names: &[SnapshotName]) -> (SnapshotStore, TempDir) {
    let (_, folder) = store(&[]);
    let config = StoreConfig::new(Provider::Local, folder.path().to_str().unwrap(), "");
    let store = config.open(&Signing::default()).unwrap();
    for name in names {
        let metadata = SnapshotMetadata {
            cluster_id: Some("a".to_owned()),
            auth_state: Some(AuthState::INITIAL),
            keys: Some(1000),
            scheduled: Some(true),
            ..SnapshotMetadata::default()
        };
        let size = if name.kind == SnapshotKind::Full { 200 } else { 64 };
        let body = Body::from_bytes(vec![0; size]).with_metadata(move || metadata);
        store.put(name, body).await.unwrap();
    }
    store.excerpts.lock().is_large = true;
    (store, folder)
}

fn names(listing: &Listing) -> BTreeSet<SnapshotName> {
    listing
        .snapshots
        .iter()
        .map(|stored| stored.name.clone())
        .collect()
}

/// A timeline: how far from the end of the previous one it begins, its full snapshots, their distance in revisions, how wrong
/// its clock is, and whether it has a record.
type Life = (i64, i64, i64, i64, bool);

fn lives() -> impl Strategy<Value = Vec<Life>> {
    let life = (
        prop_oneof![3 => Just(MIN_REVISION_BUMP), 1 => -40..5_i64, 1 => -MIN_REVISION_BUMP - 40..-MIN_REVISION_BUMP],
        1..9_i64,
        1..9_i64,
        prop_oneof![Just(0), -100..100_i64],
        proptest::bool::weighted(0.8),
    );
    proptest::collection::vec(life, 1..5)
}

/// Stores the full snapshots of the lives, and lets an excerpt attribute them. Returns how many manifests that has read.
async fn check_attribution(lives: &[Life]) -> usize {
    let (_, folder) = store(&[]);
    let config = StoreConfig::new(Provider::Local, folder.path().to_str().unwrap(), "");
    let store = config.open(&Signing::default()).unwrap();
    let (mut truth, mut earlier) = (BTreeMap::new(), BTreeMap::new());
    let (mut revision, mut now, mut has_records) = (100, 1_700_000_000, false);
    for (number, &(jump, fulls, distance, offset, has_record)) in lives.iter().enumerate() {
        let (id, time) = (format!("a{number}"), |now| {
            Timestamp::from_second(now + offset).unwrap()
        });
        (revision, now) = ((revision + jump).max(1), now + 1);
        // Only the first timelines can be of a release without records.
        has_records |= has_record;
        if has_records {
            let record = Record {
                id: id.clone(),
                earlier: earlier.clone(),
                since: time(now),
                ..Record::default()
            };
            store.put_record(&record).await.unwrap();
        }
        for _ in 0..fulls {
            (revision, now) = (revision + distance, now + 1);
            let name = SnapshotName::full(revision, time(now), Compression::None);
            if truth.contains_key(&name) {
                continue;
            }
            let metadata = SnapshotMetadata {
                cluster_id: Some(id.clone()),
                ..SnapshotMetadata::default()
            };
            let body = Body::from_bytes(vec![0; 64]).with_metadata(move || metadata);
            store.put(&name, body).await.unwrap();
            truth.insert(name, Some(id.clone()));
        }
        earlier.insert(id, revision);
    }
    let listing = store.list().await.unwrap();
    let fulls: Vec<_> = listing.snapshots.iter().collect();
    let timelines = store.timelines_of(&fulls, &listing.records).await.unwrap();
    assert_eq!(timelines, truth.into_values().collect::<Vec<_>>());
    store.excerpts.lock().attributions.len()
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.unwrap().block_on(work)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn an_excerpt_has_whole_chains_and_says_what_it_lacks(shapes in shapes(), wanted in any::<prop::sample::Index>()) {
        let history = history(&shapes);
        let (store, _folder) = store(&history);
        let wanted = wanted.get(&history);
        let whole = block_on(store.list()).unwrap();
        let excerpt = block_on(store.list_excerpt(&Extent::around([Point::Snapshot(wanted.clone())]))).unwrap();
        let listed = names(&excerpt);
        let (chains, _) = chain::group(&whole.snapshots, |_| true);
        let has_wanted = |chain: &&chain::Chain<'_>| chain.snapshots().any(|stored| stored.name == *wanted);
        for stored in chains.iter().filter(has_wanted).chain(chains.last()).flat_map(chain::Chain::snapshots) {
            prop_assert!(listed.contains(&stored.name), "{} is missing", stored.name);
        }
        for name in names(&whole).difference(&listed) {
            let from = if name.kind == SnapshotKind::Full { name.last_revision } else { name.start_revision };
            prop_assert!(excerpt.omitted.may_have(from, from), "{name} seems absent");
        }
    }

    #[test]
    fn each_full_snapshot_gets_the_timeline_of_its_manifest(lives in lives()) {
        block_on(check_attribution(&lives));
    }

    #[test]
    fn a_sweep_deletes_what_the_plan_of_the_whole_store_does(
        shapes in shapes(), is_exponential in any::<bool>(), limit in 1..9_u32, hours in 0..20_u64, batch in 0..20_usize,
    ) {
        let rules = Rules {
            policy: Policy {
                fulls: if is_exponential { KeepFulls::Exponential } else { KeepFulls::LimitBased },
                max_backups: Some(limit),
                delta_retention: Some(Duration::from_hours(hours)),
            },
            ..Rules::default()
        };
        let history = history(&shapes);
        let ((planned, _one), (swept, _other)) = (store(&history), store(&history));
        let (expected, found) = block_on(async {
            let (mut manifests, mut sweep) = (ManifestIndex::default(), Sweep::new(&swept, &rules));
            sweep.batch = batch;
            let whole = planned.list().await?;
            let decisions = plan(&whole, &manifests, &rules, |_| true, Timestamp::now());
            collect(planned.objects(), &decisions, Timestamp::now()).await;
            sweep.run(swept.list_newest().await?, &mut manifests, |_| true, swept.objects()).await?;
            Ok::<_, crate::Error>((names(&planned.list().await?), names(&swept.list().await?)))
        }).unwrap();
        prop_assert_eq!(found, expected);
    }

    #[test]
    fn a_sweep_thins_out_what_the_plan_of_the_whole_store_does(shapes in shapes(), batch in 0..20_usize) {
        let (history, rules) = (history(&shapes), Rules::default());
        let (expected, found) = block_on(async {
            let ((planned, _one), (swept, _other)) = (scheduled_store(&history).await, scheduled_store(&history).await);
            let (mut manifests, mut sweep) = (ManifestIndex::default(), Sweep::new(&swept, &rules));
            sweep.batch = batch;
            let whole = planned.list().await?;
            manifests.refresh(&planned, &whole).await?;
            let decisions = plan(&whole, &manifests, &rules, |_| true, Timestamp::now());
            collect(planned.objects(), &decisions, Timestamp::now()).await;
            sweep.run(swept.list_newest().await?, &mut manifests, |_| true, swept.objects()).await?;
            Ok::<_, crate::Error>((names(&planned.list().await?), names(&swept.list().await?)))
        }).unwrap();
        prop_assert_eq!(found, expected);
    }
}

#[tokio::test]
async fn the_newest_chains_are_as_many_after_a_year_as_after_a_day() {
    let mut sizes = Vec::new();
    for chains in [24, 365] {
        let (store, _folder) = store(&history(&vec![(3, 5, true, false); chains]));
        sizes.push(store.list_newest().await.unwrap().snapshots.len());
    }
    assert_eq!(sizes, [8, 8]);
}

#[tokio::test]
async fn restores_that_raise_the_revision_cost_three_manifests_each_at_most() {
    for timelines in 1..4 {
        let lives = vec![(MIN_REVISION_BUMP, 30, 5, 0, true); timelines];
        assert!(check_attribution(&lives).await <= 3 * timelines);
    }
}

#[tokio::test]
async fn a_store_that_fits_on_a_page_is_listed_whole() {
    let (store, _folder) = store(&history(&[(3, 5, true, false); 24]));
    store.excerpts.lock().is_large = false;
    assert_eq!(store.list_newest().await.unwrap(), store.list().await.unwrap());
}

/// The first and the last six full snapshots were taken by hand, or by another cluster.
#[tokio::test]
async fn full_snapshots_of_others_do_not_end_the_newest_chain() {
    for other in [None, Some("b")] {
        let (_, folder) = store(&[]);
        let config = StoreConfig::new(Provider::Local, folder.path().to_str().unwrap(), "");
        let store = config.open(&Signing::default()).unwrap();
        store.excerpts.lock().is_large = true;
        let history = history(&[(2, 5, false, false); 20]);
        for (at, name) in history.iter().enumerate() {
            let is_own = name.kind == SnapshotKind::Delta || (3..42).contains(&at);
            let cluster = if is_own {
                Some("a")
            } else {
                other.filter(|_| at > 0)
            };
            let body = Body::from_bytes(vec![0; 64]).with_metadata(move || SnapshotMetadata {
                cluster_id: cluster.map(str::to_owned),
                ..SnapshotMetadata::default()
            });
            store.put(name, body).await.unwrap();
        }
        let listed = names(&store.list_newest().await.unwrap());
        assert!(
            history[39..].iter().all(|name| listed.contains(name)),
            "{other:?}"
        );
        assert!(!listed.contains(&history[22]), "{other:?}");
    }
}

#[tokio::test]
async fn a_full_snapshot_stays_if_one_that_would_stand_in_for_it_is_damaged() {
    let history = history(&[(1, 5, false, false); 30]);
    let sweep = async |damaged: Option<&SnapshotName>| {
        let (store, folder) = scheduled_store(&history).await;
        if let Some(name) = damaged {
            let file = folder.path().join(format!("v2/{name}"));
            fs::write(&file, vec![1; fs::read(&file).unwrap().len()]).unwrap();
        }
        let (newest, mut manifests) = (store.list_newest().await.unwrap(), ManifestIndex::default());
        let rules = Rules::default();
        let sweep = Sweep::new(&store, &rules);
        sweep
            .run(newest, &mut manifests, |_| true, store.objects())
            .await
            .unwrap();
        names(&store.list().await.unwrap())
    };
    let kept = sweep(None).await;
    let redundant = history.iter().position(|name| !kept.contains(name)).unwrap();
    // These are a full snapshot and its delta.
    for damaged in &history[redundant - 2..redundant] {
        let kept = sweep(Some(damaged)).await;
        assert!(
            kept.contains(&history[redundant]) && kept.len() < history.len(),
            "{damaged}"
        );
    }
}

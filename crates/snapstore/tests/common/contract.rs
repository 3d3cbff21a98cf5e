//! What every store must do. Each function gets a store with an empty prefix.

use std::{collections::BTreeSet, fs, path::Path};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;
use snapstore::{
    Body, Compression, ErrorKind, Extent, Object, Point, Provider, SnapshotName, SnapshotStore, StoreConfig,
    StoredSnapshot,
    manifest::{Signing, SnapshotMetadata},
    timeline::Record,
};

/// A full snapshot's name, `age` seconds before a fixed moment.
pub(crate) fn full(last: i64, age: i64) -> SnapshotName {
    SnapshotName::full(last, moment(age), Compression::Gzip)
}

pub(crate) fn delta(start: i64, last: i64, age: i64) -> SnapshotName {
    SnapshotName::delta(start, last, moment(age), Compression::Gzip)
}

fn moment(age: i64) -> Timestamp {
    Timestamp::from_second(1_700_000_000 - age).unwrap()
}

/// Bytes without repetition, so that shifted or repeated parts are detected.
pub(crate) fn content(length: usize) -> Bytes {
    // Not byte by byte: tests aren't optimized.
    let mut bytes = Vec::with_capacity(length + 8);
    for number in 0..length.div_ceil(8) as u64 {
        bytes.extend_from_slice(&number.to_be_bytes());
    }
    bytes.truncate(length);
    bytes.into()
}

pub(crate) async fn put(store: &SnapshotStore, name: &SnapshotName, content: Bytes) -> StoredSnapshot {
    store.put(name, Body::from_bytes(content)).await.unwrap()
}

pub(crate) async fn read(store: &SnapshotStore, object: &Object) -> Bytes {
    let parts: Vec<Bytes> = store
        .get(object, None)
        .await
        .unwrap()
        .try_collect()
        .await
        .unwrap();
    parts.concat().into()
}

/// Revisions with more digits than the padding sort by number.
pub(crate) async fn lists_and_reads_what_was_put(store: &SnapshotStore) {
    assert_eq!(store.list().await.unwrap().snapshots, []);
    let names = [
        full(99_999_999, 30),
        delta(100_000_000, 100_000_005, 20),
        full(123_456_789, 10),
    ];
    for (size, name) in names.iter().enumerate() {
        let stored = put(store, name, content(size * 1000)).await;
        assert_eq!((&stored.name, stored.object.size), (name, size as u64 * 1000));
    }
    let listing = store.list().await.unwrap();
    assert_eq!(
        listing
            .snapshots
            .iter()
            .map(|s| s.name.clone())
            .collect::<Vec<_>>(),
        names
    );
    for (size, snapshot) in listing.snapshots.iter().enumerate() {
        assert_eq!(snapshot.object.size, size as u64 * 1000);
        assert_eq!(read(store, &snapshot.object).await, content(size * 1000));
    }
}

/// The store has more than a page, and the deltas of the oldest chains sort among those of the newest.
pub(crate) async fn lists_excerpts(config: &StoreConfig) {
    let (store, plain) = (
        config.open(&Signing::default()).unwrap(),
        config.open_without_manifests().unwrap(),
    );
    let first = 99_999_500;
    let fulls = (0..1100).step_by(100).map(|at| full(first + at, 2000 - at));
    let deltas = (1..=1100).map(|at| delta(first + at, first + at, 2000 - at));
    let names: BTreeSet<_> = fulls.chain(deltas).collect();
    stream::iter(&names)
        .for_each_concurrent(16, |name| async {
            let body = Body::from_bytes(content(40)).with_metadata(|| SnapshotMetadata {
                cluster_id: Some("a".to_owned()),
                ..SnapshotMetadata::default()
            });
            let writer = if name.start_revision == 0 { &store } else { &plain };
            writer.put(name, body).await.unwrap();
        })
        .await;
    // Only a record lets the store skip names.
    let record = Record {
        id: "a".to_owned(),
        ..Record::default()
    };
    store.put_record(&record).await.unwrap();
    let extent = Extent::around([Point::Revision(first + 350)]);
    let listed = store
        .list_excerpt(&extent)
        .await
        .unwrap()
        .with_all_fulls()
        .snapshots;
    let is_wanted = |name: &&SnapshotName| {
        name.start_revision == 0 || matches!(name.start_revision - first, 201..=500 | 901..)
    };
    let listed: Vec<_> = listed.iter().map(|stored| &stored.name).collect();
    assert_eq!(listed, names.iter().filter(is_wanted).collect::<Vec<_>>());
}

pub(crate) async fn never_overwrites(store: &SnapshotStore) {
    let name = full(7, 0);
    put(store, &name, content(100)).await;
    let error = store.put(&name, Body::from_bytes(content(50))).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AlreadyExists, "{error}");
    let listing = store.list().await.unwrap();
    assert_eq!(listing.snapshots.len(), 1);
    assert_eq!(read(store, &listing.snapshots[0].object).await, content(100));
}

pub(crate) async fn deletes(store: &SnapshotStore) {
    let stored = put(store, &full(7, 0), content(10)).await;
    store.delete(&stored.object).await.unwrap();
    store.delete(&stored.object).await.unwrap();
    assert_eq!(store.list().await.unwrap().snapshots, []);
    let error = store.get(&stored.object, None).await.map(|_| ()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
}

/// A store needn't delete in batches, but S3 does in a bucket without versions.
pub(crate) async fn confirms_only_what_a_batch_has_deleted(store: &SnapshotStore) {
    let mut stored = Vec::new();
    for revision in 2..6 {
        stored.push(
            put(store, &delta(revision, revision, 0), content(100))
                .await
                .object,
        );
    }
    store.delete(&stored[0]).await.unwrap();
    let batch: Vec<_> = stored[..3].iter().collect();
    let confirmed = store.objects().delete_batch(&batch).await.unwrap();
    let has_batches = store.location().starts_with("s3:") && stored[1].version.is_none();
    assert_eq!(confirmed.len(), if has_batches { 3 } else { 0 });
    let listed = store.list().await.unwrap().snapshots;
    let left = stored[1..]
        .iter()
        .map(|object| &object.key)
        .filter(|key| !confirmed.contains(*key));
    assert!(
        left.eq(listed.iter().map(|stored| &stored.object.key)),
        "{listed:?}"
    );
}

pub(crate) async fn reads_ranges(store: &SnapshotStore) {
    let stored = put(store, &full(7, 0), content(5000)).await;
    for range in [0..1, 10..4000, 4999..5000, 7..7] {
        let parts = store.get(&stored.object, Some(range.clone())).await.unwrap();
        let parts: Vec<Bytes> = parts.try_collect().await.unwrap();
        let expected =
            content(5000).slice(usize::try_from(range.start).unwrap()..usize::try_from(range.end).unwrap());
        assert_eq!(Bytes::from(parts.concat()), expected, "{range:?}");
    }
}

/// Uploads fail if the content breaks off or has another length, or if the guard returns an error.
pub(crate) async fn failed_uploads_leave_nothing(store: &SnapshotStore) {
    use std::io::{Error, Result};
    let broken = |size| {
        let parts = [Ok(content(size)), Err(Error::other("cut"))];
        Body::from_stream(futures::stream::iter(parts), None)
    };
    let short = || Body::from_stream(futures::stream::iter([Ok(content(10))]), Some(11));
    let fenced = |size| {
        Body::from_bytes(content(size)).with_guard(async { Result::Err(Error::other("lost the lease")) })
    };
    for body in [broken(10), broken(9 << 20), short(), fenced(10), fenced(9 << 20)] {
        let error = store.put(&full(7, 0), body).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::SourceFailed, "{error}");
        let listing = store.list().await.unwrap();
        assert_eq!(
            (
                listing.snapshots.len(),
                listing.chunks.len(),
                listing.unknown.len()
            ),
            (0, 0, 0)
        );
    }
}

/// Content with several parts, the last one shorter.
pub(crate) async fn keeps_large_content(store: &SnapshotStore) {
    let content = content((20 << 20) + 7);
    let pieces: Vec<_> = content
        .chunks(700_001)
        .map(|piece| Ok(content.slice_ref(piece)))
        .collect();
    for (revision, length) in [(1, None), (2, Some(content.len() as u64))] {
        let body = Body::from_stream(futures::stream::iter(clone_all(&pieces)), length);
        let stored = store.put(&full(revision, 0), body).await.unwrap();
        assert_eq!(stored.object.size, content.len() as u64);
        assert!(read(store, &stored.object).await == content, "content differs");
    }
    let error = store
        .put(&full(1, 0), Body::from_bytes(content))
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AlreadyExists, "{error}");
}

fn clone_all(pieces: &[std::io::Result<Bytes>]) -> Vec<std::io::Result<Bytes>> {
    pieces
        .iter()
        .map(|piece| Ok(piece.as_ref().unwrap().clone()))
        .collect()
}

/// The prefix `a/b` excludes `a/b-2`, `a/b/c` and `a`.
pub(crate) async fn lists_its_own_prefix_only(config: &StoreConfig) {
    let below = |suffix: &str| {
        StoreConfig {
            prefix: format!("{}{suffix}", config.prefix),
            ..config.clone()
        }
        .open_without_manifests()
        .unwrap()
    };
    for (revision, suffix) in [(1, ""), (2, "-2"), (3, "/c")] {
        put(&below(suffix), &full(revision, 0), content(10)).await;
    }
    for (revision, suffix) in [(1, ""), (2, "-2"), (3, "/c")] {
        let listing = below(suffix).list().await.unwrap();
        assert_eq!(
            (listing.snapshots.len(), listing.unknown.len()),
            (1, 0),
            "{suffix:?}"
        );
        assert_eq!(listing.snapshots[0].name.last_revision, revision);
    }
}

pub(crate) async fn lists_a_plain_file_as_its_only_snapshot(config: &StoreConfig) {
    let whole = config.open_without_manifests().unwrap();
    put(&whole, &full(7, 0), content(10)).await;
    for (path, size) in [("nightly/etcd.db", 20), ("nightly/etcd.db.gz", 30)] {
        whole
            .objects()
            .put(path, Body::from_bytes(content(size)))
            .await
            .unwrap();
    }
    for (file, expected) in [
        ("nightly/etcd.db", Some((Compression::None, content(20)))),
        ("nightly/etcd.db.gz", Some((Compression::Gzip, content(30)))),
        ("nightly/etcd", None),
    ] {
        let mut config = config.clone();
        config.file = Some(file.to_owned());
        let store = config.open_without_manifests().unwrap();
        let mut found = Vec::new();
        for stored in store.list().await.unwrap().snapshots {
            found.push((stored.name.compression, read(&store, &stored.object).await));
        }
        assert_eq!(found, Vec::from_iter(expected), "{file}");
    }
}

pub(crate) async fn ignores_slashes_around_the_prefix(config: &StoreConfig) {
    let prefix = format!("/{}//", config.prefix);
    let store = StoreConfig {
        prefix,
        ..config.clone()
    }
    .open_without_manifests()
    .unwrap();
    assert_eq!(store.list().await.unwrap().snapshots, []);
    put(&store, &full(1, 0), content(10)).await;
    for store in [store, config.open_without_manifests().unwrap()] {
        let listing = store.list().await.unwrap();
        assert_eq!(read(&store, &listing.snapshots[0].object).await, content(10));
    }
}

fn in_missing_container(config: &StoreConfig) -> SnapshotStore {
    let mut config = config.clone();
    config.container.push_str("-missing");
    config.open_without_manifests().unwrap()
}

/// A missing container must not look like an empty store.
pub(crate) async fn reports_a_missing_container(config: &StoreConfig) {
    let error = in_missing_container(config).list().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::BucketNotFound, "{error}");
}

pub(crate) async fn uploads_create_no_container(config: &StoreConfig) {
    let store = in_missing_container(config);
    for size in [1, 9 << 20] {
        let error = store
            .put(&full(1, 0), Body::from_bytes(content(size)))
            .await
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::BucketNotFound, "{error}");
    }
}

/// Of two parallel uploads of the same name one succeeds and the other fails. Swift checks for an existing object only when
/// an upload begins, so there both may succeed. What stays is then all of one of them.
pub(crate) async fn one_of_two_uploads_wins(config: &StoreConfig) {
    race_uploads(config, |_| config.provider == Provider::Swift).await;
}

/// The same for a store that ignores the condition of an upload in parts.
pub(crate) async fn one_of_two_small_uploads_wins_and_large_ones_are_not_mixed(config: &StoreConfig) {
    race_uploads(config, |size| size > 8 << 20).await;
}

async fn race_uploads(config: &StoreConfig, both_may_succeed: impl Fn(usize) -> bool) {
    let store = &config.open_without_manifests().unwrap();
    for (revision, size) in [(1, 1000), (2, (9 << 20) + 1)] {
        let name = full(revision, 0);
        let put = |content| store.put(&name, Body::from_bytes(content));
        let other: Bytes = content(size).iter().map(|byte| !byte).collect();
        let (first, second) = tokio::join!(put(content(size)), put(other.clone()));
        let listing = store.list().await.unwrap();
        let stored = read(store, &listing.snapshots.last().unwrap().object).await;
        let (expected, error) = match (first, second) {
            (Ok(_), Err(error)) => (content(size), error),
            (Err(error), Ok(_)) => (other, error),
            (Ok(_), Ok(_)) if both_may_succeed(size) => {
                assert!(stored == content(size) || stored == other, "content is mixed");
                continue;
            }
            (first, second) => panic!("{first:?} and {second:?}"),
        };
        assert_eq!(error.kind(), ErrorKind::AlreadyExists, "{error}");
        assert!(stored == expected, "content differs");
        assert_eq!(listing.chunks, []);
    }
}

/// An open store uses new credentials at once. `file`: the one with the secret.
pub(crate) async fn follows_rotated_secrets(config: &StoreConfig, file: &Path, wrong: &str) {
    let right = fs::read_to_string(file).unwrap();
    fs::write(file, wrong).unwrap();
    let store = config.open_without_manifests().unwrap();
    for revision in 1..3 {
        assert_eq!(store.list().await.unwrap_err().kind(), ErrorKind::AccessDenied);
        fs::write(file, &right).unwrap();
        put(&store, &full(revision, 0), content(10)).await;
        fs::write(file, wrong).unwrap();
    }
    fs::write(file, &right).unwrap();
    assert_eq!(store.list().await.unwrap().snapshots.len(), 2);
}

/// Plain http must be allowed explicitly.
pub(crate) fn rejects_plain_http(config: StoreConfig) {
    let config = StoreConfig {
        allow_http: false,
        ..config
    };
    let error = config.open_without_manifests().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidConfig, "{error}");
}

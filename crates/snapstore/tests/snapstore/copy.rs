//! Copies between local folders.

use std::{collections::BTreeMap, io::Write as _, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use etcd_storage::{
    bolt::BulkWriter,
    compression::Encoder,
    delta::{self, Event},
    mvcc::{KeyValue, RecordKey, Revision},
};
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use snapstore::{
    ErrorKind, Provider, Result, SnapshotKind, SnapshotName, SnapshotStore, StoreConfig,
    copy::{Comparison, CopyEvent, CopyOptions, CopySummary, Observer, OnTimeout, WaitForFinal, copy},
};
use tempfile::TempDir;

use crate::common::contract::{content, put, read};

fn store(folder: &TempDir) -> SnapshotStore {
    StoreConfig::new(Provider::Local, folder.path().to_str().unwrap(), "")
        .open_without_manifests()
        .unwrap()
}

fn quiet() -> Observer {
    Arc::new(|_| {})
}

fn name(text: &str) -> SnapshotName {
    text.parse().unwrap()
}

/// A valid snapshot of that name, with a value of about `size` bytes.
pub(crate) fn snapshot(name: &SnapshotName, size: usize) -> Bytes {
    let mut encoder = Encoder::new(name.compression, Vec::new(), 1);
    match name.kind {
        SnapshotKind::Full => encoder
            .write_all(&database(name.last_revision, &content(size)))
            .unwrap(),
        SnapshotKind::Delta => {
            let mut events = delta::Encoder::new(encoder);
            for revision in name.start_revision..=name.last_revision {
                let value = if revision == name.last_revision {
                    content(size).to_vec()
                } else {
                    Vec::new()
                };
                let (key, mod_revision) = (name.to_string().into_bytes(), revision);
                events
                    .push(&Event {
                        key,
                        value,
                        mod_revision,
                        ..Event::default()
                    })
                    .unwrap();
            }
            encoder = events.finish().unwrap().0;
        }
    }
    encoder.finish().unwrap().into()
}

/// A database with one record, and its hash.
fn database(revision: i64, value: &[u8]) -> Vec<u8> {
    let mut writer = BulkWriter::new(Vec::new(), 4096);
    let key = RecordKey {
        revision: Revision {
            main: revision,
            sub: 0,
        },
        tombstone: false,
    };
    let record = KeyValue {
        key: b"key",
        value,
        ..KeyValue::default()
    };
    let (mut before, mut after) = (Vec::new(), Vec::new());
    record.encode_around_value(&mut before, &mut after);
    writer.bucket(b"key", 0, 100).unwrap();
    writer
        .put(key.bytes().as_ref(), &[&before, value, &after])
        .unwrap();
    writer.bucket(b"meta", 0, 100).unwrap();
    let (pages, layout) = writer.finish().unwrap();
    let mut database = [layout.head(), pages].concat();
    let hash = Sha256::digest(&database);
    database.extend(hash);
    database
}

/// Three chains with all compressions. The second one has a large delta, the last one a final snapshot.
const CHAINS: [(&str, usize); 8] = [
    ("Full-00000000-00000100-1700000000", 1000),
    ("Incr-00000101-00000110-1700000100.gz", 10),
    ("Full-00000000-00000110-1700000200.zlib", 5000),
    ("Incr-00000111-00000120-1700000300", 9 << 20),
    ("Incr-00000121-00000130-1700000400.Z", 2000),
    ("Full-00000000-00000130-1700000500.zst", 3000),
    ("Incr-00000131-00000140-1700000600.gz", 0),
    ("Incr-00000141-00000150-1700000700.gz.final", 10),
];

async fn filled() -> (TempDir, SnapshotStore) {
    let folder = tempfile::tempdir().unwrap();
    let store = store(&folder);
    for (text, size) in CHAINS {
        put(&store, &name(text), snapshot(&name(text), size)).await;
    }
    (folder, store)
}

/// Names and contents, `.final` aside.
async fn contents(store: &SnapshotStore) -> BTreeMap<SnapshotName, Bytes> {
    let mut contents = BTreeMap::new();
    for snapshot in store.list().await.unwrap().snapshots {
        contents.insert(
            snapshot.name.with_final(false),
            read(store, &snapshot.object).await,
        );
    }
    contents
}

async fn copied(
    source: &SnapshotStore,
    target: &SnapshotStore,
    options: CopyOptions,
) -> (Result<CopySummary>, Vec<i64>) {
    let order = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&order);
    let observer: Observer = Arc::new(move |event| {
        if let CopyEvent::Copied(name) = event {
            seen.lock().push(name.last_revision);
        }
    });
    let result = copy(source, target, &options, observer).await;
    let order = order.lock().clone();
    (result, order)
}

#[tokio::test]
async fn copies_the_newest_chain_first() {
    let ((_from, source), to) = (filled().await, tempfile::tempdir().unwrap());
    let target = store(&to);
    let (result, order) = copied(&source, &target, CopyOptions::default()).await;
    let result = result.unwrap();
    assert_eq!(order, [130, 140, 150, 110, 120, 130, 100, 110]);
    assert_eq!((result.snapshots, result.present, result.failed.len()), (8, 0, 0));
    assert!(
        contents(&source).await == contents(&target).await,
        "contents differ"
    );
    let finals = target
        .list()
        .await
        .unwrap()
        .snapshots
        .iter()
        .filter(|s| s.name.is_final)
        .count();
    assert_eq!(finals, 0);
    let (again, order) = copied(&source, &target, CopyOptions::default()).await;
    assert_eq!((again.unwrap().present, order), (8, vec![]));
}

#[tokio::test]
async fn limits_select_chains() {
    let (_from, source) = filled().await;
    let since_second = Timestamp::now().duration_since(Timestamp::from_second(1_700_000_150).unwrap());
    for (options, expected) in [
        (
            CopyOptions {
                max_backups: Some(1),
                ..CopyOptions::default()
            },
            vec![130, 140, 150],
        ),
        (
            CopyOptions {
                max_backups: Some(0),
                ..CopyOptions::default()
            },
            vec![],
        ),
        (
            CopyOptions {
                max_age: Some(since_second),
                ..CopyOptions::default()
            },
            vec![130, 140, 150, 110, 120, 130],
        ),
        (
            CopyOptions {
                max_age: Some(SignedDuration::ZERO),
                ..CopyOptions::default()
            },
            vec![],
        ),
    ] {
        let to = tempfile::tempdir().unwrap();
        let (result, order) = copied(&source, &store(&to), options).await;
        assert_eq!((result.unwrap().failed.len(), order), (0, expected));
    }
}

#[tokio::test]
async fn keeps_final_on_request() {
    let ((_from, source), to) = (filled().await, tempfile::tempdir().unwrap());
    let target = store(&to);
    let options = CopyOptions {
        keep_final: true,
        ..CopyOptions::default()
    };
    copied(&source, &target, options).await.0.unwrap();
    assert!(
        target
            .list()
            .await
            .unwrap()
            .snapshots
            .last()
            .unwrap()
            .name
            .is_final
    );
}

/// A damaged snapshot, small or large, isn't copied, nor are those that need it.
#[tokio::test]
async fn damage_affects_only_its_chain() {
    for (damaged, arrives) in [
        (120, vec![130, 140, 150, 110, 100, 110]),
        (140, vec![130, 110, 120, 130, 100, 110]),
    ] {
        let ((_from, source), to) = (filled().await, tempfile::tempdir().unwrap());
        let target = store(&to);
        let listing = source.list().await.unwrap();
        let object = &listing
            .snapshots
            .iter()
            .find(|s| s.name.last_revision == damaged)
            .unwrap()
            .object;
        flip(Path::new(&object.key));
        let (result, order) = copied(&source, &target, CopyOptions::default()).await;
        let failed = result.unwrap().failed;
        assert_eq!(failed.len(), 1);
        assert_eq!(
            (failed[0].0.last_revision, failed[0].1.kind()),
            (damaged, ErrorKind::Corrupt)
        );
        assert_eq!(order, arrives);
        assert_eq!(target.list().await.unwrap().snapshots.len(), arrives.len());
    }
}

fn flip(path: &Path) {
    let mut bytes = std::fs::read(path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(path, bytes).unwrap();
}

#[tokio::test]
async fn reports_other_objects_at_the_target() {
    let ((_from, source), to) = (filled().await, tempfile::tempdir().unwrap());
    let target = store(&to);
    put(&target, &name(CHAINS[5].0), content(77)).await;
    let (result, order) = copied(&source, &target, CopyOptions::default()).await;
    let failed = result.unwrap().failed;
    assert_eq!(
        (failed[0].0.last_revision, failed[0].1.kind()),
        (130, ErrorKind::AlreadyExists)
    );
    assert_eq!(order, [110, 120, 130, 100, 110]);
}

#[tokio::test]
async fn reports_other_objects_of_the_same_size() {
    let ((_from, source), to) = (filled().await, tempfile::tempdir().unwrap());
    let target = store(&to);
    let name = name(CHAINS[3].0);
    let mut other = snapshot(&name, CHAINS[3].1).to_vec();
    other[100] ^= 1;
    put(&target, &name, other.into()).await;
    let (result, order) = copied(&source, &target, CopyOptions::default()).await;
    let failed = result.unwrap().failed;
    assert_eq!(
        (failed[0].0.last_revision, failed[0].1.kind()),
        (120, ErrorKind::AlreadyExists)
    );
    assert!(
        failed[0].1.to_string().contains("different content"),
        "{}",
        failed[0].1
    );
    assert_eq!(order, [130, 140, 150, 100, 110]);
    let options = CopyOptions {
        comparison: Comparison::ManifestOrSize,
        ..CopyOptions::default()
    };
    assert_eq!(copied(&source, &target, options).await.0.unwrap().failed.len(), 0);
}

/// Not by time: a clock may have been wrong.
#[tokio::test]
async fn the_newest_chain_has_the_highest_revision() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (source, target) = (store(&from), store(&to));
    for text in [
        "Full-00000000-00000100-1900000000",
        "Full-00000000-00000200-1700000000",
    ] {
        put(&source, &name(text), snapshot(&name(text), 10)).await;
    }
    let options = CopyOptions {
        max_backups: Some(1),
        ..CopyOptions::default()
    };
    assert_eq!(copied(&source, &target, options).await.1, [200]);
}

/// An interrupted copy leaves only complete objects, and can be repeated.
#[tokio::test(flavor = "multi_thread")]
async fn copies_can_be_repeated_after_an_interruption() {
    let ((_from, source), to) = (filled().await, tempfile::tempdir().unwrap());
    let target = store(&to);
    let expected = contents(&source).await;
    let started = std::time::Instant::now();
    let scratch = tempfile::tempdir().unwrap();
    copied(&source, &store(&scratch), CopyOptions::default())
        .await
        .0
        .unwrap();
    let duration = started.elapsed();
    for round in 0..20 {
        let timeout = duration.mul_f64(f64::from(round) / 20.0);
        let options = CopyOptions::default();
        let attempt = copy(&source, &target, &options, quiet());
        tokio::time::timeout(timeout, attempt).await.ok();
        for (name, bytes) in contents(&target).await {
            assert!(expected[&name] == bytes, "{name} differs");
        }
    }
    copied(&source, &target, CopyOptions::default()).await.0.unwrap();
    assert!(contents(&target).await == expected, "contents differ");
}

#[tokio::test]
async fn waits_for_the_final_snapshot() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (source, target) = (store(&from), store(&to));
    let first = name("Full-00000000-00000100-1700000000");
    put(&source, &first, snapshot(&first, 10)).await;
    let (soon, late) = (Duration::from_millis(300), Duration::from_mins(1));
    let wait = |on_timeout, timeout| CopyOptions {
        wait_for_final: Some(WaitForFinal {
            timeout: Some(timeout),
            on_timeout,
            interval: Duration::from_millis(20),
        }),
        ..CopyOptions::default()
    };
    let (result, order) = copied(&source, &target, wait(OnTimeout::Fail, soon)).await;
    assert_eq!(
        (result.unwrap_err().kind(), order),
        (ErrorKind::NoFinalSnapshot, vec![])
    );
    let (result, order) = copied(&source, &target, wait(OnTimeout::CopyAnyway, soon)).await;
    assert_eq!((result.is_ok(), order), (true, vec![100]));

    let last = name("Full-00000000-00000200-1700000100.gz.final");
    let (waiting, ()) = tokio::join!(copied(&source, &target, wait(OnTimeout::Fail, late)), async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        put(&source, &last, snapshot(&last, 10)).await;
    });
    assert_eq!((waiting.0.unwrap().present, waiting.1), (1, vec![200]));
}

/// A name with `*` has the request in its manifest, and one with `-` at its end has no manifest.
#[tokio::test]
async fn a_copy_that_can_do_without_a_final_snapshot_ends_its_wait_at_a_silent_source() {
    use OnTimeout::{CopyAnyway, Fail};

    let (asked, written) = ("Full-0-5-100.final*", "Incr-6-7-110*");
    for (names, is_silent, on_timeout, ends) in [
        (&[asked, written][..], true, CopyAnyway, true),
        (&[asked, written], false, CopyAnyway, false),
        (&[asked, written], true, Fail, false),
        (&["Full-0-5-100*"], true, CopyAnyway, true),
        // A compaction that began before the request, and a pod that ended before the manifest.
        (&[asked, "Full-0-5-101"], true, CopyAnyway, true),
        (&[asked, "Incr-6-7-110-"], true, CopyAnyway, true),
        // A write has withdrawn the request, and a cluster has woken up.
        (&[asked, "Incr-6-7-110"], true, CopyAnyway, false),
        (&["Full-0-5-100.final", "Full-0-5-101"], true, CopyAnyway, false),
        // etcd-backup-restore.
        (
            &["Full-0-5-100.final-", "Full-0-5-101-", "Incr-6-7-110-"],
            true,
            CopyAnyway,
            true,
        ),
        (&["Full-0-5-101-", "Incr-6-7-110-"], true, CopyAnyway, false),
    ] {
        let (from, to) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        let config = StoreConfig::new(Provider::Local, from.path().to_str().unwrap(), "");
        let source = config.open(&snapstore::manifest::Signing::default()).unwrap();
        for text in names {
            let name = name(text.trim_end_matches(['*', '-']));
            let metadata = snapstore::manifest::SnapshotMetadata {
                final_requested_at: text.ends_with('*').then_some(Timestamp::UNIX_EPOCH),
                ..Default::default()
            };
            let body = snapstore::Body::from_bytes(snapshot(&name, 10)).with_metadata(move || metadata);
            let stored = source.put(&name, body).await.unwrap();
            if text.ends_with('-') {
                std::fs::remove_file(stored.manifest.unwrap().key).unwrap();
            }
            if is_silent {
                let file = std::fs::File::open(stored.object.key).unwrap();
                file.set_modified(name.created_on.into()).unwrap();
            }
        }
        let options = CopyOptions {
            wait_for_final: Some(WaitForFinal {
                timeout: Some(Duration::ZERO),
                on_timeout,
                ..WaitForFinal::default()
            }),
            ..CopyOptions::default()
        };
        let waits = Arc::new(Mutex::new(false));
        let seen = Arc::clone(&waits);
        let observer: Observer = Arc::new(move |event| *seen.lock() |= matches!(event, CopyEvent::Waiting));
        let copied = copy(&source, &store(&to), &options, observer).await;
        let expected = if on_timeout == Fail {
            Err(ErrorKind::NoFinalSnapshot)
        } else {
            Ok(names.len())
        };
        assert_eq!(
            copied
                .map(|copied| copied.snapshots)
                .map_err(|error| error.kind()),
            expected
        );
        assert_eq!(*waits.lock(), !ends, "{names:?} {is_silent} {on_timeout:?}");
    }
}

/// It must not look like an empty source.
#[tokio::test]
async fn a_missing_source_is_an_error() {
    let to = tempfile::tempdir().unwrap();
    let missing = StoreConfig::new(Provider::Local, "/nonexistent/store", "")
        .open_without_manifests()
        .unwrap();
    let (result, _) = copied(&missing, &store(&to), CopyOptions::default()).await;
    assert_eq!(result.unwrap_err().kind(), ErrorKind::BucketNotFound);
}

#[tokio::test]
async fn a_copy_waits_for_the_manifest_of_the_newest_snapshot() {
    let (from, to) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let [source, target] = [&from, &to].map(|folder| {
        let config = StoreConfig::new(Provider::Local, folder.path().to_str().unwrap(), "");
        config.open(&snapstore::manifest::Signing::default()).unwrap()
    });
    for name in ["Full-00000000-00000005-100", "Incr-00000006-00000007-101"].map(name) {
        let body = snapstore::Body::from_bytes(snapshot(&name, 10));
        source.put(&name, body).await.unwrap();
    }
    let manifest = "v2/Manifest-Incr-00000006-00000007-101";
    let (late, aside) = (from.path().join(manifest), from.path().join("aside"));
    std::fs::rename(&late, &aside).unwrap();
    let options = CopyOptions {
        for_new_etcd: true,
        ..CopyOptions::default()
    };
    let (copied, ()) = tokio::join!(copy(&source, &target, &options, quiet()), async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        std::fs::rename(&aside, &late).unwrap();
    });
    assert_eq!(copied.unwrap().snapshots, 2);
    assert!(to.path().join(manifest).exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_uploads_end_before_a_damaged_delta() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (source, target) = (store(&from), store(&to));
    let deltas = (2..100).map(|at| format!("Incr-{at:08}-{at:08}-{}", 100 + at));
    for name in ["Full-00000000-00000001-100".to_owned()]
        .into_iter()
        .chain(deltas)
        .map(|text| name(&text))
    {
        let mut bytes = snapshot(&name, 10).to_vec();
        bytes[20] ^= u8::from(name.last_revision == 80);
        put(&source, &name, bytes.into()).await;
    }
    let options = CopyOptions {
        for_new_etcd: true,
        ..CopyOptions::default()
    };
    let summary = copy(&source, &target, &options, quiet()).await.unwrap();
    assert_eq!((summary.snapshots, summary.failed[0].0.last_revision), (79, 80));
    let listed = target.list().await.unwrap().snapshots;
    assert!(listed.iter().map(|stored| stored.name.last_revision).eq(1..80));
}

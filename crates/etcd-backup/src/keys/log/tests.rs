//! Indexes change what a log downloads, and never its answer.

use std::{fs, path::Path};

use etcd_storage::{
    compression::{self, Compression},
    delta::{
        Encoder, Event, Format,
        index::{Builder, ChangedKeys},
    },
    keys::Selection,
};
use proptest::{collection::vec, prelude::*, test_runner::RngSeed};
use snapstore::{
    Body, MIN_REVISION_BUMP, Provider, SnapshotName, StoreConfig,
    manifest::{Signing, SnapshotMetadata},
};
use tokio::runtime::Runtime;

use super::*;

const DELTAS_PER_INDEX: usize = 3;

fn open(folder: &Path, signing: &Signing) -> Arc<SnapshotStore> {
    let config = StoreConfig::new(Provider::Local, folder.to_string_lossy(), "");
    Arc::new(config.open(signing).unwrap())
}

fn body(content: Vec<u8>) -> Body {
    Body::from_bytes(content).with_metadata(|| SnapshotMetadata {
        cluster_id: Some("a1".to_owned()),
        ..SnapshotMetadata::default()
    })
}

fn compressor() -> compression::Encoder<Vec<u8>> {
    compression::Encoder::fastest(Compression::Zstd, Vec::new())
}

/// Stores a delta for each list of keys, and indexes of them in `index_store`. Delta `n` has the revision `n + 2`.
async fn store_history(store: &SnapshotStore, index_store: &SnapshotStore, history: &[Vec<u8>]) {
    let time = |revision| Timestamp::from_second(1000 + revision).unwrap();
    let revisions: Vec<_> = (2..).zip(history).collect();
    for indexed in revisions.chunks(DELTAS_PER_INDEX) {
        let mut builder = Builder::default();
        for &(revision, keys) in indexed {
            let (mut encoder, mut changed) = (
                Encoder::with_format(Format::Binary, compressor()),
                ChangedKeys::default(),
            );
            for key in keys {
                let event = Event {
                    key: vec![b'/', *key],
                    mod_revision: revision,
                    time: Some(time(revision)),
                    ..Event::default()
                };
                encoder.push(&event).unwrap();
                changed = changed.with(event).unwrap();
            }
            let content = encoder.finish().unwrap().0.finish().unwrap();
            let name = SnapshotName::packed_delta(revision, revision, time(revision));
            let size = store.put(&name, body(content)).await.unwrap().object.size;
            builder.add(name.to_string(), size, changed);
        }
        let (first, last) = (indexed[0].0, indexed[indexed.len() - 1].0);
        let content = builder.write(compressor()).unwrap().finish().unwrap();
        let spanned = SnapshotName::packed_delta(first, last, time(last));
        index_store.put_index(&spanned, body(content)).await.unwrap();
    }
}

fn files(folder: &Path, prefix: &str) -> Vec<std::path::PathBuf> {
    let all = fs::read_dir(folder.join("v2")).unwrap().map(Result::unwrap);
    let wanted = all.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
    let mut paths: Vec<_> = wanted.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

fn flip_bit(file: &Path, number: usize) {
    let mut bytes = fs::read(file).unwrap();
    let at = number / 8 % bytes.len();
    bytes[at] ^= 1 << (number % 8);
    fs::write(file, bytes).unwrap();
}

fn items(runtime: &Runtime, store: &Arc<SnapshotStore>, selection: Selection, span: Span) -> Vec<String> {
    let (_context, mut items) = (runtime.enter(), Vec::new());
    let query = Query::new(selection, std::env::temp_dir());
    let mut each = |item| {
        items.push(format!("{item:?}"));
        Ok::<_, Refusal>(())
    };
    log(store, Rules::default(), span, &query, &mut each).unwrap();
    items
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn the_answer_is_the_same_with_intact_damaged_and_missing_indexes(
        history in vec(vec(b'a'..b'h', 1..3), 2..12),
        (key, is_prefix) in (b'a'..b'i', any::<bool>()),
        (since, lost_delta) in (0_i64..6, 0_usize..20),
        bits in vec(any::<Option<usize>>(), 4),
    ) {
        let (runtime, folder) = (Runtime::new().unwrap(), tempfile::tempdir().unwrap());
        let store = open(folder.path(), &Signing::default());
        runtime.block_on(store_history(&store, &store, &history));
        if let Some(delta) = files(folder.path(), "Incr-").get(lost_delta) {
            fs::remove_file(delta).unwrap();
        }
        let selection = if is_prefix { Selection::Prefix } else { Selection::Key }(vec![b'/', key]);
        let span = Span { since: RestoreTarget::Revision(since), ..Span::default() };
        let answer = || items(&runtime, &store, selection.clone(), span);

        let (with_intact, indexes) = (answer(), files(folder.path(), "Index-"));
        for (index, bit) in indexes.iter().zip(bits) {
            bit.inspect(|bit| flip_bit(index, *bit));
        }
        let with_damaged = answer();
        indexes.iter().try_for_each(fs::remove_file).unwrap();
        let without = answer();
        prop_assert_eq!(&with_intact, &without);
        prop_assert_eq!(&with_damaged, &without);
    }
}

/// A log notices a damaged delta only if it reads that delta.
#[test]
fn deltas_are_skipped_unless_the_index_lacks_a_required_signature() {
    let (runtime, keys) = (Runtime::new().unwrap(), tempfile::tempdir().unwrap());
    fs::write(
        keys.path().join("key"),
        "a signing key of at least thirty-two bytes",
    )
    .unwrap();
    let signing = Signing {
        keys: Some(keys.path().to_owned()),
        signatures: None,
    };
    for (of_index, is_skipped) in [(signing.clone(), true), (Signing::default(), false)] {
        let folder = tempfile::tempdir().unwrap();
        let (store, index_store) = (open(folder.path(), &signing), open(folder.path(), &of_index));
        let history = [b"a", b"b", b"a"].map(Vec::from);
        runtime.block_on(store_history(&store, &index_store, &history));
        flip_bit(&files(folder.path(), "Incr-")[1], 200);
        let items = items(&runtime, &store, Selection::Key(b"/a".into()), Span::default());
        let count = |text| items.iter().filter(|item| item.starts_with(text)).count();
        assert_eq!(
            (count("Change"), count("Note(Unusable") == 0),
            (2, is_skipped),
            "{items:#?}"
        );
    }
}

/// Without an index, the manifest and the content of a small delta come with one request.
#[test]
fn a_flipped_bit_in_a_small_delta_costs_only_its_changes() {
    let (runtime, folder) = (Runtime::new().unwrap(), tempfile::tempdir().unwrap());
    let store = open(folder.path(), &Signing::default());
    runtime.block_on(store_history(&store, &store, &[b"a"; 3].map(Vec::from)));
    files(folder.path(), "Index-")
        .iter()
        .try_for_each(fs::remove_file)
        .unwrap();
    let delta = &files(folder.path(), "Incr-")[1];
    for byte in (0..fs::read(delta).unwrap().len()).step_by(7) {
        flip_bit(delta, 8 * byte);
        let items = items(&runtime, &store, Selection::Key(b"/a".into()), Span::default());
        let count = |text| items.iter().filter(|item| item.starts_with(text)).count();
        assert_eq!(
            (count("Change"), count("Note(Unusable")),
            (2, 1),
            "{byte}: {items:#?}"
        );
        flip_bit(delta, 8 * byte);
    }
}

#[tokio::test]
async fn a_second_timeline_costs_no_request_for_each_old_delta() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path(), &Signing::default());
    let time = |revision| Timestamp::from_second(1000 + revision).unwrap();
    for revision in 1..=1200 {
        let name = match revision % 50 {
            1 => SnapshotName::full(revision, time(revision), Compression::Zstd),
            _ => SnapshotName::packed_delta(revision, revision, time(revision)),
        };
        store.put(&name, body(vec![0; 100])).await.unwrap();
    }
    let restored = SnapshotName::full(2 * MIN_REVISION_BUMP, time(2000), Compression::Zstd);
    let of_restored = || SnapshotMetadata {
        cluster_id: Some("b2".to_owned()),
        ..SnapshotMetadata::default()
    };
    store
        .put(
            &restored,
            Body::from_bytes(vec![0; 100]).with_metadata(of_restored),
        )
        .await
        .unwrap();

    let rules = Rules {
        timeline: Some("a1".to_owned()),
        ..Rules::default()
    };
    let found = survey(&store, rules, Span::default()).await.unwrap();
    assert_eq!(
        (found.listing.snapshots.len(), found.clusters.others().count()),
        (1201, 1)
    );
    assert!(
        found.manifests.len() < 200,
        "{} manifests were read",
        found.manifests.len()
    );
}

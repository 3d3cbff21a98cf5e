//! Deltas with their manifests inside.

use etcd_storage::{
    compression,
    delta::{Encoder, Event, Format},
};

use super::*;
use crate::copy::Comparison;

/// Stores a full snapshot, and a packed delta with an incompressible value of this size. Returns the delta.
async fn put_chain(store: &SnapshotStore, value_size: usize, metadata: SnapshotMetadata) -> StoredSnapshot {
    let full = Body::from_bytes(snapshot("/key"));
    store.put(&name("Full-0-9-1700000000"), full).await.unwrap();
    let compressor = compression::Encoder::fastest(Compression::Zstd, Vec::new());
    let mut encoder = Encoder::with_format(Format::Binary, compressor);
    let noise = (0_u32..).flat_map(|number| Sha256::digest(number.to_le_bytes()));
    let event = Event {
        key: b"/key".to_vec(),
        value: noise.take(value_size).collect(),
        mod_revision: 10,
        ..Event::default()
    };
    encoder.push(&event).unwrap();
    let body = Body::from_bytes(encoder.finish().unwrap().0.finish().unwrap());
    let delta = name("Incr-10-10-1700000001.bin.zst");
    store.put(&delta, body.with_metadata(|| metadata)).await.unwrap()
}

#[tokio::test]
async fn a_packed_delta_is_one_object_that_keeps_its_signature_in_a_copy_without_keys() {
    let signing = keys(&[("2026", KEY)]);
    // The large delta isn't buffered by a copy, and the long manifest takes a second request.
    for (value_size, etcd) in [(1, "a"), (100 << 10, &"a".repeat(9000)), (5 << 20, "a")] {
        let (original, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let wanted = SnapshotMetadata {
            etcd: Some(etcd.to_owned()),
            ..SnapshotMetadata::default()
        };
        let source = store(original.path(), Some(signing.path()));
        let delta = put_chain(&source, value_size, wanted.clone()).await;
        assert_eq!(fs::read_dir(original.path().join("v2")).unwrap().count(), 3);

        let summary = copied(&store(original.path(), None), &store(copy.path(), None)).await;
        assert_eq!((summary.snapshots, summary.failed.len()), (2, 0));
        let target = store(copy.path(), Some(signing.path()));
        let arrived = listed(&target).await.pop().unwrap();
        assert!(fs::read(&arrived.object.key).unwrap() == fs::read(&delta.object.key).unwrap());
        let Attestation::Signed(manifest) = target.attest(&arrived).await.unwrap() else {
            panic!("the copy isn't signed");
        };
        manifest
            .check(&target.content_digest(&arrived).await.unwrap())
            .unwrap();
        assert_eq!(
            (manifest.object_size(), manifest.metadata),
            (arrived.object.size, wanted)
        );
    }
}

#[tokio::test]
async fn a_flipped_bit_in_any_byte_is_noticed_in_the_original_and_repaired_in_a_copy() {
    let (original, second) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (source, target) = (store(original.path(), None), store(second.path(), None));
    let delta = put_chain(&source, 1, SnapshotMetadata::default()).await;
    let intact = fs::read(&delta.object.key).unwrap();
    let flipped = |at: usize| {
        let mut bytes = intact.clone();
        bytes[at] ^= 1 << (at % 8);
        bytes
    };
    for at in 0..intact.len() {
        fs::write(&delta.object.key, flipped(at)).unwrap();
        let failed = copied(&source, &target).await.failed;
        assert!(
            matches!(&failed[..], [(name, _)] if *name == delta.name),
            "byte {at}"
        );
    }
    fs::write(&delta.object.key, &intact).unwrap();
    let copy_path = second.path().join("v2").join(delta.name.to_string());
    for at in [0, intact.len() - 20, intact.len() - 1] {
        fs::write(&copy_path, flipped(at)).unwrap();
        let options = CopyOptions {
            comparison: Comparison::ReadBack,
            replace: true,
            ..CopyOptions::default()
        };
        copy(&source, &target, &options, Arc::new(|_| {})).await.unwrap();
        assert_eq!(fs::read(&copy_path).unwrap(), intact, "byte {at}");
    }
}

#[tokio::test]
async fn an_intact_copy_stands_in_for_an_original_with_a_damaged_trailer() {
    let (original, second) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (source, target) = (store(original.path(), None), store(second.path(), None));
    let delta = put_chain(&source, 1, SnapshotMetadata::default()).await;
    assert_eq!(copied(&source, &target).await.snapshots, 2);
    let mut bytes = fs::read(&delta.object.key).unwrap();
    let in_trailer = bytes.len() - 20;
    for (at, failures) in [(in_trailer, 0), (10, 1)] {
        bytes[at] ^= 1;
        fs::write(&delta.object.key, &bytes).unwrap();
        assert_eq!(copied(&source, &target).await.failed.len(), failures, "byte {at}");
    }
}

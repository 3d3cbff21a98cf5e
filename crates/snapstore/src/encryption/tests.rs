use std::fs;

use age::{pq, secrecy::ExposeSecret as _};
use tempfile::TempDir;

use super::*;
use crate::{
    Body, Provider, SnapshotStore, StoreConfig, StoredSnapshot,
    manifest::{LastEvent, Signing},
};

fn new_key() -> String {
    pq::Identity::generate().to_string().expose_secret().to_owned()
}

/// A store with the key `k1`.
struct Fixture {
    keys: TempDir,
    store: SnapshotStore,
    _objects: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let (keys, objects) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::write(keys.path().join("k1"), new_key()).unwrap();
        let config = StoreConfig {
            encryption: Encryption::Keys(keys.path().to_owned()),
            ..StoreConfig::new(Provider::Local, objects.path().to_string_lossy(), "")
        };
        Self {
            keys,
            store: config.open(&Signing::default()).unwrap(),
            _objects: objects,
        }
    }

    async fn put(&self, body: Body) -> Result<StoredSnapshot> {
        self.store.put(&"Full-0-7-100".parse().unwrap(), body).await
    }
}

/// An upload fails unless it has the announced length.
#[tokio::test]
async fn content_of_any_length_comes_back() {
    for length in [0, 1, 65_535, 65_536, 65_537, 131_072] {
        let (fixture, body) = (Fixture::new(), || Body::from_bytes(vec![7; length]));
        let stored = fixture.put(body()).await.unwrap();
        assert!(fs::read(&stored.object.key).unwrap().starts_with(MAGIC));
        assert_eq!(
            fixture.store.plain_digest(&stored).await.unwrap(),
            body().digest().await.unwrap()
        );
    }
}

#[tokio::test]
async fn only_the_key_shows_the_event_in_a_manifest() {
    let fixture = Fixture::new();
    let event = LastEvent {
        key: "YQ==".to_owned(),
        deleted: false,
        version: 1,
        value_sha256: "00".to_owned(),
    };
    let metadata = SnapshotMetadata {
        last_event: Some(event.clone()),
        ..SnapshotMetadata::default()
    };
    let stored = fixture
        .put(Body::from_bytes("data").with_metadata(|| metadata))
        .await
        .unwrap();
    let read = async || fixture.store.metadata(&stored).await.unwrap().unwrap().last_event;
    assert_eq!(read().await, Some(event));
    fs::remove_file(fixture.keys.path().join("k1")).unwrap();
    assert_eq!(read().await, None);
}

#[test]
fn key_files_are_read_as_people_save_them() {
    let (file, key) = (tempfile::NamedTempFile::new().unwrap(), new_key());
    let read = |bytes: &[u8]| {
        fs::write(&file, bytes).unwrap();
        Encryption::Keys(file.path().to_owned()).recipients().unwrap()
    };
    let saved = format!("\u{feff}Public key: age1x\r\n# created: today\r\n\r\n {key} \r\n");
    let utf16: Vec<_> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(read(saved.as_bytes()), read(key.as_bytes()));
    assert_eq!(read(&utf16), read(key.as_bytes()));
    assert_eq!(read(format!("{key}\n{}", new_key()).as_bytes()).len(), 2);
}

#[tokio::test]
async fn nothing_is_stored_without_a_good_key() {
    let (fixture, key) = (Fixture::new(), new_key());
    for (content, text) in [
        ("# empty", "contains no key"),
        ("age1abc", "a public key"),
        (&key[..50], "line 1"),
    ] {
        fs::write(fixture.keys.path().join("k2"), content).unwrap();
        let error = fixture
            .put(Body::from_bytes("data"))
            .await
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("k2") && error.contains(text) && !error.contains(content),
            "{error}"
        );
    }
    for file in ["k1", "k2"] {
        fs::remove_file(fixture.keys.path().join(file)).unwrap();
    }
    let error = fixture.put(Body::from_bytes("data")).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::EncryptionKeyMissing);
    assert!(fixture.store.list().await.unwrap().is_empty());
}

#[tokio::test]
async fn damage_is_not_taken_for_a_missing_key() {
    let fixture = Fixture::new();
    let stored = fixture.put(Body::from_bytes(vec![7; 65_537])).await.unwrap();
    let manifest = fixture.store.attest(&stored).await.unwrap().into_manifest();
    let decoder = fixture.store.decoder(&stored.name, manifest.as_ref());
    let is_damaged = |source: &mut (dyn Read + Send)| {
        let read = decoder
            .open(source)
            .and_then(|mut content| io::copy(&mut content, &mut io::sink()));
        read.is_err_and(|error| error.downcast::<Error>().is_err())
    };
    let intact = fs::read(&stored.object.key).unwrap();
    assert!(!is_damaged(&mut intact.as_slice()));
    // In the type of the recipient, in its data, in a chunk, and between two chunks.
    for at in [27, 100, 9_000, intact.len() - 17] {
        let mut flipped = intact.clone();
        flipped[at] ^= 1;
        assert!(
            is_damaged(&mut flipped.as_slice()) && is_damaged(&mut &intact[..at]),
            "{at}"
        );
    }
    assert!(
        is_damaged(&mut intact[..30].chain(io::repeat(b'a'))),
        "a header without an end"
    );
}

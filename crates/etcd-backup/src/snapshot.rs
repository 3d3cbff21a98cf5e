//! One stored snapshot: its manifest, and its bytes as the storage engine reads them.

mod prefetch;

use std::{
    error::Error as StdError,
    sync::{Arc, atomic::AtomicU64},
};

use etcd_storage::{compression::Compression, object::Object};
use snapstore::{
    ErrorKind, SnapshotStore, StoredSnapshot,
    manifest::{Manifest, SignaturePolicy, SnapshotMetadata},
};
use tokio::runtime::Handle;

use self::prefetch::PrefetchReader;

/// Why the manifest of a snapshot doesn't let the snapshot be used.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    /// The manifest or its signature is missing or wrong.
    #[error("{0}")]
    Rejected(String),
    /// The store didn't return the manifest, which says nothing about the snapshot.
    #[error("{0}")]
    Store(#[from] snapstore::Error),
}

/// Reads and checks the manifest of a snapshot. `None` if there is none and none is required.
pub async fn check_manifest(
    store: &Arc<SnapshotStore>,
    stored: &StoredSnapshot,
) -> Result<Option<Manifest>, ManifestError> {
    let attestation = store.attest(stored).await?;
    let manifest = store
        .signatures()
        .check(attestation)
        .map_err(ManifestError::Rejected)?;
    match manifest {
        Some(manifest) if manifest.size != stored.object.size => Err(ManifestError::Rejected(format!(
            "has {} bytes in the store, but its manifest says {}",
            stored.object.size, manifest.size
        ))),
        manifest => Ok(manifest),
    }
}

/// What the manifest of a snapshot says, if it has one. It is checked, unless signatures are ignored.
pub async fn checked_metadata(
    store: &Arc<SnapshotStore>,
    stored: &StoredSnapshot,
) -> Result<Option<SnapshotMetadata>, ManifestError> {
    if store.signatures() == SignaturePolicy::Ignore {
        return Ok(store.metadata(stored).await?);
    }
    Ok(check_manifest(store, stored)
        .await?
        .map(|manifest| manifest.metadata))
}

/// The snapshot as an object of the storage engine, which downloads it when it opens it. Reading fails before
/// the end if the bytes don't match the manifest. `downloaded` counts the bytes.
pub(crate) fn object(
    store: &Arc<SnapshotStore>,
    stored: &StoredSnapshot,
    manifest: Option<Manifest>,
    runtime: &Handle,
    downloaded: &Arc<AtomicU64>,
) -> Object {
    let decoder = store.decoder(&stored.name, manifest.as_ref());
    let (store, source) = (Arc::clone(store), stored.object.clone());
    let (runtime, downloaded) = (runtime.clone(), Arc::clone(downloaded));
    Object {
        name: stored.name.to_string(),
        // The decoder decompresses, within the size limit.
        compression: Compression::None,
        start: stored.name.start_revision,
        last: stored.name.last_revision,
        open: Box::new(move || {
            let (store, downloaded) = (Arc::clone(&store), Arc::clone(&downloaded));
            let reader = PrefetchReader::start(store, source.clone(), manifest.clone(), downloaded, &runtime);
            decoder.open(reader)
        }),
    }
}

/// The reason, if a snapshot wasn't read because of the reader's keys or size limit.
pub fn setting_at_fault(error: &(dyn StdError + 'static)) -> Option<&'static str> {
    ErrorKind::of_cause(error)
        .filter(|kind| kind.needs_setting())
        .map(ErrorKind::reason)
}

#[cfg(test)]
mod tests {
    use snapstore::{Body, Provider, StoreConfig, manifest::Signing};

    use super::*;

    #[tokio::test]
    async fn an_object_with_another_size_than_in_its_manifest_is_rejected() {
        let folder = tempfile::tempdir().unwrap();
        let config = StoreConfig::new(Provider::Local, folder.path().to_string_lossy(), "");
        let store = Arc::new(config.open(&Signing::default()).unwrap());
        let name = "Full-00000000-00000008-1700000000".parse().unwrap();
        let stored = store.put(&name, Body::from_bytes("small")).await.unwrap();
        std::fs::write(&stored.object.key, "much larger").unwrap();
        let listed = store.list().await.unwrap().snapshots;
        let error = check_manifest(&store, &listed[0]).await.unwrap_err();
        assert_eq!(
            error.to_string(),
            "has 11 bytes in the store, but its manifest says 5"
        );
    }
}

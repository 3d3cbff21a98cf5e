//! Reads one stored snapshot: checks its manifest, and downloads its bytes for the storage engine.

mod downloads;
pub mod file;

use std::sync::Arc;

use snapstore::{
    SnapshotStore, StoredSnapshot,
    manifest::{Attestation, Manifest, SignaturePolicy, SnapshotMetadata},
};

pub(crate) use self::downloads::Downloads;
pub use self::downloads::MAX_CONCURRENT_REQUESTS;

/// Why a snapshot can't be used, judged by its manifest.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    /// The manifest or its signature is missing or wrong.
    #[error("{0}")]
    Rejected(String),
    /// The store failed to return the manifest. The snapshot may be intact.
    #[error("{0}")]
    Store(#[from] snapstore::Error),
}

/// The manifest of a snapshot, and whether it lets the snapshot be used.
#[derive(Debug, Clone)]
pub enum ReadManifest {
    Signed(Manifest),
    /// The manifest is unsigned, and accepted because no signature is required.
    Unsigned(Manifest),
    /// There is no manifest, and none is required.
    Absent,
    /// The snapshot must not be used. `claimed` is the unverified metadata, which still tells what cluster the snapshot
    /// may belong to.
    Rejected {
        reason: String,
        claimed: Option<SnapshotMetadata>,
    },
}

impl ReadManifest {
    /// Accepts or rejects a manifest, by the signature policy and by the size that the store lists for the snapshot.
    pub fn judge(stored: &StoredSnapshot, attestation: Attestation, policy: SignaturePolicy) -> Self {
        let is_signed = matches!(attestation, Attestation::Signed(_));
        let reason = match policy.check(attestation) {
            Ok(Some(manifest)) if manifest.object_size() != stored.object.size => format!(
                "it has {} bytes in the store, but its manifest says {}",
                stored.object.size,
                manifest.object_size()
            ),
            Ok(Some(manifest)) if is_signed => return Self::Signed(manifest),
            Ok(Some(manifest)) => return Self::Unsigned(manifest),
            Ok(None) => return Self::Absent,
            Err(reason) => reason,
        };
        Self::Rejected {
            reason,
            claimed: None,
        }
    }

    pub(crate) async fn read(store: &SnapshotStore, stored: &StoredSnapshot) -> snapstore::Result<Self> {
        let mut read = Self::judge(stored, store.attest(stored).await?, store.signatures());
        if let Self::Rejected { claimed, .. } = &mut read {
            *claimed = store.metadata(stored).await?;
        }
        Ok(read)
    }

    pub(crate) fn accepted(&self) -> Option<&Manifest> {
        match self {
            Self::Signed(manifest) | Self::Unsigned(manifest) => Some(manifest),
            Self::Absent | Self::Rejected { .. } => None,
        }
    }

    /// The metadata, whether or not the manifest was accepted. Anybody with access to the store may have written it.
    pub fn claimed(&self) -> Option<&SnapshotMetadata> {
        match self {
            Self::Signed(manifest) | Self::Unsigned(manifest) => Some(&manifest.metadata),
            Self::Rejected { claimed, .. } => claimed.as_ref(),
            Self::Absent => None,
        }
    }
}

/// Reads and checks the manifest of a snapshot. `None` if there is none and none is required.
pub async fn check_manifest(
    store: &Arc<SnapshotStore>,
    stored: &StoredSnapshot,
) -> Result<Option<Manifest>, ManifestError> {
    match ReadManifest::judge(stored, store.attest(stored).await?, store.signatures()) {
        ReadManifest::Signed(manifest) | ReadManifest::Unsigned(manifest) => Ok(Some(manifest)),
        ReadManifest::Absent => Ok(None),
        ReadManifest::Rejected { reason, .. } => Err(ManifestError::Rejected(reason)),
    }
}

/// What the manifest of a snapshot says, if it has one.
pub async fn checked_metadata(
    store: &Arc<SnapshotStore>,
    stored: &StoredSnapshot,
) -> Result<Option<SnapshotMetadata>, ManifestError> {
    Ok(check_manifest(store, stored)
        .await?
        .map(|manifest| manifest.metadata))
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
            "it has 11 bytes in the store, but its manifest says 5"
        );
    }
}

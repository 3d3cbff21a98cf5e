//! Compares snapshots of the same name in both stores.

use std::{collections::HashSet, sync::Arc};

use futures::future::join_all;
use parking_lot::{Mutex, MutexGuard};

use super::{Comparison, prepare};
use crate::{
    error::{Error, ErrorKind, Result},
    listing::{Listing, StoredSnapshot},
    manifest::Attestation,
    name::SnapshotName,
    snapshot_store::SnapshotStore,
};

const MAX_CONCURRENT_COMPARISONS: usize = 16;

/// Names of snapshots that are the same in both stores. Clones share their content.
#[derive(Debug, Clone, Default)]
pub struct ComparisonCache(Arc<Mutex<HashSet<SnapshotName>>>);

impl ComparisonCache {
    pub(super) fn lock(&self) -> MutexGuard<'_, HashSet<SnapshotName>> {
        self.0.lock()
    }

    /// Forgets the snapshots that the source doesn't have any more.
    pub(super) fn retain_listed(&self, source: &Listing) {
        let listed: HashSet<_> = source.snapshots.iter().map(|stored| &stored.name).collect();
        self.lock().retain(|name| listed.contains(name));
    }

    /// Compares `pairs` of originals and copies by size and manifest, and caches the equal ones.
    ///
    /// The comparisons run concurrently, because a day has thousands of deltas and a hibernation waits for them. They
    /// stop at the first difference or error, which the copy finds again and handles in the order of the chain.
    pub(super) async fn fill(
        &self,
        source: &SnapshotStore,
        target: &SnapshotStore,
        mut pairs: Vec<(&StoredSnapshot, &StoredSnapshot)>,
    ) {
        pairs.retain(|(original, _)| !self.lock().contains(&original.name));
        for batch in pairs.chunks(MAX_CONCURRENT_COMPARISONS) {
            let comparisons: Vec<_> = batch
                .iter()
                .map(|(original, copy)| compare(source, original, target, copy, Comparison::ManifestOrSize))
                .collect();
            let differences = join_all(comparisons).await;
            for ((original, _), difference) in batch.iter().zip(differences) {
                let Ok(None) = difference else { return };
                self.lock().insert(original.name.clone());
            }
        }
    }
}

/// What keeps a snapshot at the target from being a copy of its original.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Difference {
    Size {
        source: u64,
        target: u64,
    },
    Content,
    /// The content is the same, but the target's manifest is different or damaged.
    Manifest,
    /// The content is the same, but the target has no manifest, as after an interrupted copy.
    MissingManifest,
}

impl Difference {
    pub(super) fn error(self, snapshot: &StoredSnapshot, target: &SnapshotStore) -> Error {
        let found = match self {
            Self::Size { source, target } => {
                format!("{target} bytes under this name, but the source has {source}")
            }
            Self::Content => "different content under this name".to_owned(),
            Self::Manifest => "a damaged or different manifest for this snapshot".to_owned(),
            Self::MissingManifest => "no manifest for this snapshot".to_owned(),
        };
        Error::new(
            ErrorKind::AlreadyExists,
            format!("copy {} to {}", snapshot.name, target.location()),
            format!(
                "the target has {found}; `etcd-steward copy --replace` replaces the target's copy if the \
                 original is intact"
            ),
        )
    }
}

/// How `existing` at the target differs from `snapshot`. Fails if the original turns out to be damaged.
pub(super) async fn compare(
    source: &SnapshotStore,
    snapshot: &StoredSnapshot,
    target: &SnapshotStore,
    existing: &StoredSnapshot,
    comparison: Comparison,
) -> Result<Option<Difference>> {
    if snapshot.object.size != existing.object.size {
        return Ok(Some(Difference::Size {
            source: snapshot.object.size,
            target: existing.object.size,
        }));
    }
    let (original, copied) = (source.envelope(snapshot).await?, target.envelope(existing).await?);
    if comparison == Comparison::ManifestOrSize && original == copied {
        return Ok(None);
    }
    let manifest = match prepare::check_manifest(source, snapshot, original.as_deref()) {
        // A manifest can't be replaced apart from the packed delta that contains it.
        Ok(_) if snapshot.name.is_packed && original != copied => return Ok(Some(Difference::Content)),
        // The source's manifest is damaged, but the target may still have an intact one. If the content is the same,
        // the copy is good, and the rest of the chain can follow it.
        Err(error) if error.kind() == ErrorKind::Corrupt && copied.is_some() && copied != original => {
            let intact = prepare::check(target, existing).await?;
            let is_same = intact == source.digest(&snapshot.object, Some(0..intact.size)).await?;
            return if is_same { Ok(None) } else { Err(error) };
        }
        checked => checked?,
    };
    let expected = match &manifest {
        Some(manifest) => manifest.sha256.clone(),
        None => prepare::check(source, snapshot).await?.sha256,
    };
    let found = target.content_digest(existing).await?;
    if found.sha256 != expected {
        return Ok(Some(Difference::Content));
    }
    if copied.is_none() {
        return Ok(original.map(|_| Difference::MissingManifest));
    }
    let is_right = if manifest.is_some() {
        // A copy may have no signing keys, so only comparing the bytes reveals a damaged signature.
        original == copied
    } else {
        match target.verify_manifest(copied.as_deref(), &existing.name)? {
            Attestation::Invalid(_) => false,
            attestation => attestation
                .into_manifest()
                .is_none_or(|own| own.check(&found).is_ok()),
        }
    };
    Ok((!is_right).then_some(Difference::Manifest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Provider, StoreConfig,
        copy::{CopyOptions, copy},
    };

    /// A steward copies to its second store for months with one cache.
    #[tokio::test]
    async fn a_copy_forgets_the_comparisons_of_deleted_snapshots() {
        let folder = tempfile::tempdir().unwrap();
        let config = StoreConfig::new(Provider::Local, folder.path().to_str().unwrap(), "");
        let (store, options) = (config.open_without_manifests().unwrap(), CopyOptions::default());
        let deleted = "Incr-00000002-00000003-1700000000".parse().unwrap();
        options.compared.lock().insert(deleted);
        copy(&store, &store, &options, Arc::new(|_| {})).await.unwrap();
        assert!(options.compared.lock().is_empty());
    }
}

//! Compares snapshots of the same name in both stores.

use super::{Comparison, CopyOptions};
use crate::{
    error::{Error, ErrorKind, Result},
    listing::StoredSnapshot,
    manifest::Manifest,
    snapshot_store::SnapshotStore,
};

/// Fails if `existing` at the target isn't a copy of `snapshot`.
pub(super) async fn compare(
    source: &SnapshotStore,
    snapshot: &StoredSnapshot,
    target: &SnapshotStore,
    existing: &StoredSnapshot,
    options: &CopyOptions,
) -> Result<()> {
    let differs = |detail: String| {
        let action = format!("copy {}", snapshot.name);
        Err(Error::new(ErrorKind::AlreadyExists, action, detail))
    };
    let (source_size, target_size) = (snapshot.object.size, existing.object.size);
    if source_size != target_size {
        return differs(format!(
            "the target has {target_size} bytes under this name, the source {source_size}"
        ));
    }
    if options.compared.lock().contains(&snapshot.name) {
        return Ok(());
    }
    let source_manifest = manifest(source, snapshot).await?;
    let target_manifest = manifest(target, existing).await?;
    // If the source has a manifest, the target may get it next: then it must match in any case.
    if source_manifest.is_some() || options.comparison != Comparison::ManifestOrSize {
        let source_hash = hash(source, snapshot, source_manifest).await?;
        let reads_both = options.comparison == Comparison::ReadBack && target_manifest.is_some();
        if source_hash != hash(target, existing, target_manifest).await?
            || (reads_both && source_hash != hash(target, existing, None).await?)
        {
            return differs("the target has other bytes under this name".to_owned());
        }
    }
    options.compared.lock().insert(snapshot.name.clone());
    Ok(())
}

async fn manifest(store: &SnapshotStore, stored: &StoredSnapshot) -> Result<Option<Manifest>> {
    Ok(store.attest(stored).await?.into_manifest())
}

/// SHA-256 of a snapshot, from its manifest if it has one.
async fn hash(store: &SnapshotStore, stored: &StoredSnapshot, manifest: Option<Manifest>) -> Result<String> {
    match manifest {
        Some(manifest) => Ok(manifest.sha256),
        None => Ok(store.digest(&stored.object).await?.sha256),
    }
}

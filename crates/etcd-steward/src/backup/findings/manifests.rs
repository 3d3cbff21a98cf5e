//! Caches what retention needs from the manifests of one store.

use std::sync::Arc;

use snapstore::{Listing, SnapshotStore, retention::Manifests};
use tokio::sync::Mutex;

/// Clones share the cache.
#[derive(Debug, Clone, Default)]
pub(in crate::backup) struct ManifestCache(Arc<Mutex<Arc<Manifests>>>);

impl ManifestCache {
    /// Lists the store, and reads the manifests that are new.
    pub(in crate::backup) async fn list(
        &self,
        store: &SnapshotStore,
    ) -> snapstore::Result<(Listing, Arc<Manifests>)> {
        let listing = store.list().await?;
        let mut manifests = self.0.lock().await;
        Arc::make_mut(&mut manifests).refresh(store, &listing).await?;
        Ok((listing, Arc::clone(&manifests)))
    }
}

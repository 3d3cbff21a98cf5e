//! A store that couldn't be opened yet. Each call tries again, and fails with the cause.

use std::{
    collections::HashSet,
    ops::Range,
    path::Path,
    sync::{Arc, OnceLock},
};

use async_trait::async_trait;
use jiff::Timestamp;

use crate::{
    body::Body,
    config::StoreConfig,
    error::Result,
    paths::Paths,
    store::{ByteStream, Immutability, ListedObject, Object, ObjectStore},
};

#[derive(Debug)]
pub(crate) struct DeferredStore {
    config: StoreConfig,
    open: fn(&StoreConfig) -> Result<Arc<dyn ObjectStore>>,
    opened: OnceLock<Arc<dyn ObjectStore>>,
    /// Stands in for the location of the opened store.
    location: String,
}

impl DeferredStore {
    pub(crate) fn new(config: &StoreConfig, open: fn(&StoreConfig) -> Result<Arc<dyn ObjectStore>>) -> Self {
        Self {
            location: format!("{}/{}", config.container, config.prefix),
            config: config.clone(),
            open,
            opened: OnceLock::new(),
        }
    }

    fn store(&self) -> Result<&Arc<dyn ObjectStore>> {
        if let Some(store) = self.opened.get() {
            return Ok(store);
        }
        let store = (self.open)(&self.config)?;
        Ok(self.opened.get_or_init(|| store))
    }
}

#[async_trait]
impl ObjectStore for DeferredStore {
    fn location(&self) -> &str {
        self.opened.get().map_or(&self.location, |store| store.location())
    }

    fn check_credentials(&self) -> Result<()> {
        self.store()?.check_credentials()
    }

    async fn list_paths(&self, paths: &Paths) -> Result<Vec<ListedObject>> {
        self.store()?.list_paths(paths).await
    }

    async fn put(&self, path: &str, body: Body) -> Result<Object> {
        self.store()?.put(path, body).await
    }

    async fn get(&self, object: &Object, range: Option<Range<u64>>) -> Result<ByteStream> {
        self.store()?.get(object, range).await
    }

    async fn delete(&self, object: &Object) -> Result<()> {
        self.store()?.delete(object).await
    }

    async fn delete_batch(&self, objects: &[&Object]) -> Result<HashSet<String>> {
        self.store()?.delete_batch(objects).await
    }

    fn folder(&self) -> Option<&Path> {
        self.opened.get()?.folder()
    }

    async fn immutability(&self) -> Result<Immutability> {
        self.store()?.immutability().await
    }

    async fn abort_stale_uploads(&self, started_before: Timestamp) -> Result<u64> {
        self.store()?.abort_stale_uploads(started_before).await
    }
}

//! A view of a store for retention, which checks the [`Fence`] before each deletion. After one failed check it refuses
//! all further deletions. Other calls, including `put`, pass through unchecked.

use std::{
    collections::HashSet,
    ops::Range,
    sync::atomic::{AtomicBool, Ordering},
};

use async_trait::async_trait;
use jiff::Timestamp;
use process_basics::error_chain;
use snapstore::{
    Body, ByteStream, Error, ErrorKind, Immutability, ListedObject, Object, ObjectStore, Paths, SnapshotStore,
};

use super::fence::Fence;

#[derive(Debug)]
pub(super) struct FencedStore<'a> {
    objects: &'a dyn ObjectStore,
    fence: &'a Fence,
    has_refused: AtomicBool,
}

impl<'a> FencedStore<'a> {
    pub(super) fn new(store: &'a SnapshotStore, fence: &'a Fence) -> Self {
        Self {
            objects: store.objects(),
            fence,
            has_refused: AtomicBool::new(false),
        }
    }

    /// Whether the fence has refused a deletion: another member leads, or etcd didn't answer.
    pub(super) fn has_refused(&self) -> bool {
        self.has_refused.load(Ordering::Relaxed)
    }

    async fn check_fence(&self, action: &str) -> Result<(), Error> {
        let refused = |why: String| Err(Error::new(ErrorKind::SourceFailed, action, why));
        if self.has_refused() {
            return refused("this member is no longer the backup owner".to_owned());
        }
        match self.fence.check().await {
            Ok(_) => Ok(()),
            Err(error) => {
                self.has_refused.store(true, Ordering::Relaxed);
                refused(error_chain(&error))
            }
        }
    }
}

#[async_trait]
impl ObjectStore for FencedStore<'_> {
    fn location(&self) -> &str {
        self.objects.location()
    }

    async fn list_paths(&self, paths: &Paths) -> Result<Vec<ListedObject>, Error> {
        self.objects.list_paths(paths).await
    }

    async fn put(&self, path: &str, body: Body) -> Result<Object, Error> {
        self.objects.put(path, body).await
    }

    async fn get(&self, object: &Object, range: Option<Range<u64>>) -> Result<ByteStream, Error> {
        self.objects.get(object, range).await
    }

    async fn delete(&self, object: &Object) -> Result<(), Error> {
        self.check_fence(&format!("delete {}", object.key)).await?;
        self.objects.delete(object).await
    }

    async fn delete_batch(&self, objects: &[&Object]) -> Result<HashSet<String>, Error> {
        self.check_fence("delete several objects").await?;
        self.objects.delete_batch(objects).await
    }

    async fn immutability(&self) -> Result<Immutability, Error> {
        self.objects.immutability().await
    }

    async fn abort_stale_uploads(&self, started_before: Timestamp) -> Result<u64, Error> {
        self.check_fence("drop unfinished uploads").await?;
        self.objects.abort_stale_uploads(started_before).await
    }
}

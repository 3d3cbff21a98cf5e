//! Shows that a store takes writes, without storing a snapshot.
//!
//! Invariants:
//! - Each probe has a new name. A store may refuse an existing name before it checks the right to write.
//! - A store that deletes nothing gets at most [`MAX_LEFT`] objects from one process within [`WINDOW`].

use std::time::Duration;

use jiff::Timestamp;
use tokio::time::Instant;

use crate::{Body, Error, Object, Result, SnapshotStore};

/// Enough for the checks of two rewinds.
const MAX_LEFT: usize = 8;
const WINDOW: Duration = Duration::from_hours(1);

/// The object of a probe that isn't deleted yet.
#[derive(Debug)]
pub(crate) struct LeftProbe {
    object: Object,
    written_at: Instant,
}

impl SnapshotStore {
    /// Writes the object `probe-<name>-<time>`, reads it back, and deletes it. Returns why it stays, as in a bucket that locks its
    /// objects: backups work all the same. It lies beside `v2/`, so no listing of snapshots shows it. If too many have stayed, the
    /// newest of them is read instead.
    pub async fn probe(&self, name: &str) -> Result<Option<Error>> {
        self.check_secrets()?;
        let mut left = self.left_probes.lock().await;
        left.retain(|probe| probe.written_at.elapsed() < WINDOW);
        if let Some(newest) = left.last().filter(|_| left.len() >= MAX_LEFT) {
            self.digest(&newest.object, None).await?;
            if let Err(error) = self.delete_probes(&mut left).await {
                return Ok(Some(error));
            }
        }
        let path = format!("probe-{name}-{:x}", Timestamp::now().as_nanosecond());
        let object = self.objects().put(&path, Body::from_bytes("probe")).await?;
        // The caller may drop this future at any point, so the object is recorded first.
        left.push(LeftProbe {
            object: object.clone(),
            written_at: Instant::now(),
        });
        let read = self.digest(&object, None).await;
        let deleted = self.delete_probes(&mut left).await;
        read.map(|_| deleted.err())
    }

    async fn delete_probes(&self, left: &mut Vec<LeftProbe>) -> Result<()> {
        while let Some(newest) = left.last() {
            self.delete(&newest.object).await?;
            left.pop();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{
        collections::BTreeSet,
        ops::Range,
        sync::{
            Arc,
            atomic::{AtomicBool, Ordering::Relaxed},
        },
    };

    use async_trait::async_trait;
    use futures::{StreamExt as _, stream};
    use parking_lot::Mutex;

    use super::*;
    use crate::{ByteStream, ErrorKind, Immutability, ListedObject, ObjectStore};

    /// Looks for an object before it checks the right to write, as a local store does.
    #[derive(Debug, Default)]
    struct Bucket {
        keys: Mutex<BTreeSet<String>>,
        is_read_only: AtomicBool,
        deletes: AtomicBool,
    }

    #[async_trait]
    impl ObjectStore for Bucket {
        fn location(&self) -> &'static str {
            "bucket"
        }

        async fn list_paths(&self, _: &crate::Paths) -> Result<Vec<ListedObject>> {
            Ok(Vec::new())
        }

        async fn put(&self, path: &str, _: Body) -> Result<Object> {
            let mut keys = self.keys.lock();
            if keys.contains(path) {
                return Err(Error::new(ErrorKind::AlreadyExists, path, ""));
            }
            if self.is_read_only.load(Relaxed) {
                return Err(Error::new(ErrorKind::AccessDenied, path, ""));
            }
            keys.insert(path.to_owned());
            Ok(Object {
                key: path.to_owned(),
                size: 0,
                etag: None,
                last_modified: None,
                version: None,
                immutable_until: None,
            })
        }

        async fn get(&self, _: &Object, _: Option<Range<u64>>) -> Result<ByteStream> {
            Ok(stream::empty().boxed())
        }

        async fn delete(&self, object: &Object) -> Result<()> {
            if !self.deletes.load(Relaxed) {
                return Err(Error::new(ErrorKind::Locked, "delete", ""));
            }
            self.keys.lock().remove(&object.key);
            Ok(())
        }

        async fn immutability(&self) -> Result<Immutability> {
            Ok(Immutability::default())
        }

        async fn abort_stale_uploads(&self, _: Timestamp) -> Result<u64> {
            Ok(0)
        }
    }

    #[tokio::test]
    async fn a_probe_that_has_stayed_proves_nothing_for_the_next() {
        let bucket = Arc::<Bucket>::default();
        let store = SnapshotStore::without_manifests(Arc::<Bucket>::clone(&bucket));
        assert!(store.probe("main-0").await.unwrap().is_some());
        bucket.is_read_only.store(true, Relaxed);
        assert_eq!(
            store.probe("main-0").await.unwrap_err().kind(),
            ErrorKind::AccessDenied
        );
    }

    #[tokio::test]
    async fn probes_do_not_pile_up_in_a_store_that_keeps_them() {
        let bucket = Arc::<Bucket>::default();
        let store = SnapshotStore::without_manifests(Arc::<Bucket>::clone(&bucket));
        for _ in 0..100 {
            assert!(store.probe("main-0").await.unwrap().is_some());
        }
        assert_eq!(bucket.keys.lock().len(), MAX_LEFT);
        bucket.deletes.store(true, Relaxed);
        assert!(store.probe("main-0").await.unwrap().is_none());
        assert_eq!(bucket.keys.lock().len(), 0);
    }
}

//! Prefetches snapshots for their reader, with concurrent range requests for one or several objects, in bounded memory.

use std::{
    collections::VecDeque,
    io::{self, Read},
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::{Buf as _, Bytes};
use etcd_storage::compression::Compression;
use futures::TryStreamExt as _;
use snapstore::{
    ContentDecoder, Error, ErrorKind, Hasher, Object, SnapshotStore, StoredSnapshot, manifest::Manifest,
};
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
};
use tokio_util::task::AbortOnDropHandle;

/// How many requests one reader of a store has in flight. At 30 ms each, they fetch 2,000 small objects a second.
pub const MAX_CONCURRENT_REQUESTS: usize = 64;

/// A range holds one of the [`MAX_CONCURRENT_REQUESTS`] permits for each so many bytes, until its reader takes it. That
/// limits the prefetched data to 16 MiB.
const BYTES_PER_PERMIT: u64 = 256 << 10;
const RANGE_BYTES: u64 = 2 << 20;

/// A range that is being downloaded or waits for its reader: its chunks, and its share of the memory.
type PendingRange = (AbortOnDropHandle<Result<Vec<Bytes>, Error>>, OwnedSemaphorePermit);

/// An object, how many of its bytes to download, and the channel to its reader.
type QueuedObject = (Object, u64, mpsc::UnboundedSender<PendingRange>);

/// The downloads of one reader. Objects get memory in the order in which they are opened, so they have to be read or
/// dropped in that order.
#[derive(Debug)]
pub(crate) struct Downloads {
    store: Arc<SnapshotStore>,
    queue: mpsc::UnboundedSender<QueuedObject>,
    /// Bytes that have arrived.
    pub(crate) downloaded: Arc<AtomicU64>,
}

impl Downloads {
    /// Spawns the task that requests the ranges. It ends once this value and all of its objects are dropped.
    pub(crate) fn start(store: &Arc<SnapshotStore>) -> Self {
        let (queue, received) = mpsc::unbounded_channel();
        let downloaded = Arc::default();
        tokio::spawn(request_ranges(
            Arc::clone(store),
            received,
            Arc::clone(&downloaded),
        ));
        Self {
            store: Arc::clone(store),
            queue,
            downloaded,
        }
    }

    /// Wraps a snapshot as an object of the storage engine. Opening it starts the download.
    ///
    /// Reading blocks, so it must happen outside the runtime. If the bytes don't match the manifest, it fails before it
    /// returns the last of them.
    pub(crate) fn object(
        &self,
        stored: &StoredSnapshot,
        manifest: Option<Manifest>,
    ) -> etcd_storage::object::Object {
        let decoder = self.store.decoder(&stored.name, manifest.as_ref());
        let (object, queue, runtime) = (stored.object.clone(), self.queue.clone(), Handle::current());
        let trailer_size = manifest.as_ref().map_or(0, |manifest| manifest.trailer_size);
        let size = object.size.saturating_sub(trailer_size);
        etcd_storage::object::Object {
            name: stored.name.to_string(),
            // The decoder decompresses, within the size limit.
            compression: Compression::None,
            start: stored.name.start_revision,
            last: stored.name.last_revision,
            // The manifest is made during the upload. Only the compression's checksum covers the time in a temporary file before.
            is_pinned: manifest.is_some() && stored.name.compression.has_checksum(),
            open: Box::new(move || {
                let (sender, ranges) = mpsc::unbounded_channel();
                // If the task is gone, the reader finds its channel closed.
                let _ = queue.send((object.clone(), size, sender));
                let download = Download {
                    ranges,
                    runtime: runtime.clone(),
                    chunks: VecDeque::new(),
                    remaining: size,
                    check: manifest.clone().map(|manifest| (manifest, Hasher::default())),
                };
                Ok(open_lazily(decoder.clone(), download))
            }),
        }
    }

    /// Like [`Self::object`], for a snapshot whose stored `bytes` were downloaded and checked before.
    pub(crate) fn fetched(
        &self,
        stored: &StoredSnapshot,
        manifest: Option<Manifest>,
        bytes: Bytes,
    ) -> etcd_storage::object::Object {
        let decoder = self.store.decoder(&stored.name, manifest.as_ref());
        etcd_storage::object::Object {
            open: Box::new(move || Ok(open_lazily(decoder.clone(), bytes.clone().reader()))),
            ..self.object(stored, manifest)
        }
    }
}

async fn request_ranges(
    store: Arc<SnapshotStore>,
    mut queue: mpsc::UnboundedReceiver<QueuedObject>,
    downloaded: Arc<AtomicU64>,
) {
    let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_REQUESTS));
    while let Some((object, size, reader)) = queue.recv().await {
        for range in split(size) {
            let needed = (range.end - range.start).div_ceil(BYTES_PER_PERMIT);
            let permit = Arc::clone(&permits).acquire_many_owned(needed.try_into().unwrap_or(1));
            let Some(permit) = permit.await.ok().filter(|_| !reader.is_closed()) else {
                break;
            };
            let request = get_range(Arc::clone(&store), object.clone(), range, Arc::clone(&downloaded));
            let _ = reader.send((AbortOnDropHandle::new(tokio::spawn(request)), permit));
        }
    }
}

fn split(size: u64) -> impl Iterator<Item = Range<u64>> + Send {
    let starts = (0..size.div_ceil(RANGE_BYTES)).map(|number| number * RANGE_BYTES);
    starts.map(move |start| start..size.min(start + RANGE_BYTES))
}

async fn get_range(
    store: Arc<SnapshotStore>,
    object: Object,
    range: Range<u64>,
    downloaded: Arc<AtomicU64>,
) -> Result<Vec<Bytes>, Error> {
    let expected = range.end - range.start;
    let stream = store.get(&object, Some(range)).await?;
    // Counted on arrival, so that progress shows on a slow connection too.
    let mut counted = stream.inspect_ok(|chunk| {
        downloaded.fetch_add(chunk.len() as u64, Ordering::Relaxed);
    });
    let (mut chunks, mut len) = (Vec::new(), 0);
    // Stop as soon as a store sends more than was requested: memory is bounded.
    while len <= expected
        && let Some(chunk) = counted.try_next().await?
    {
        len += chunk.len() as u64;
        chunks.push(chunk);
    }
    if len == expected {
        return Ok(chunks);
    }
    let detail = format!("received at least {len} bytes, but expected {expected} according to the listing");
    Err(Error::new(
        ErrorKind::Corrupt,
        format!("read {}", object.key),
        detail,
    ))
}

/// The stored bytes of one object. Dropping it ends their download.
struct Download {
    ranges: mpsc::UnboundedReceiver<PendingRange>,
    runtime: Handle,
    chunks: VecDeque<Bytes>,
    /// Bytes that haven't been received from `ranges`.
    remaining: u64,
    /// The manifest, and the hash of the bytes that were received.
    check: Option<(Manifest, Hasher)>,
}

impl Download {
    /// Waits for the next range. The last one is returned only if the whole object matches its manifest.
    fn next_range(&mut self) -> Result<Vec<Bytes>, Error> {
        let (request, _permit) = self
            .ranges
            .blocking_recv()
            .ok_or_else(|| interrupted("the program is shutting down"))?;
        let joined = self.runtime.block_on(request);
        let chunks = joined.map_err(|error| interrupted(&error.to_string()))??;
        let remaining = self.remaining - chunks.iter().map(|chunk| chunk.len() as u64).sum::<u64>();
        if let Some((manifest, hasher)) = &mut self.check {
            for chunk in &chunks {
                hasher.update(chunk);
            }
            if remaining == 0 {
                manifest.check(&hasher.clone().finish())?;
            }
        }
        self.remaining = remaining;
        Ok(chunks)
    }
}

fn interrupted(why: &str) -> Error {
    Error::new(
        ErrorKind::Unreachable,
        "read a snapshot",
        format!("interrupted: {why}"),
    )
}

impl Read for Download {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.chunks.front_mut() {
                Some(chunk) if chunk.is_empty() => {
                    self.chunks.pop_front();
                }
                Some(chunk) => {
                    let count = out.len().min(chunk.len());
                    chunk.copy_to_slice(&mut out[..count]);
                    return Ok(count);
                }
                None if self.remaining == 0 => return Ok(0),
                None => self.chunks = self.next_range()?.into(),
            }
        }
    }
}

fn open_lazily(decoder: ContentDecoder, stored: impl Read + Send + 'static) -> Box<dyn Read + Send> {
    Box::new(LazyReader {
        open: Some(move || decoder.open(stored)),
        reader: None,
    })
}

/// Calls `open` at the first read: a decoder waits for the first bytes, and opening an object must not.
struct LazyReader<F> {
    open: Option<F>,
    reader: Option<Box<dyn Read + Send>>,
}

impl<F: FnOnce() -> io::Result<Box<dyn Read + Send>>> Read for LazyReader<F> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if let Some(open) = self.open.take() {
            self.reader = Some(open()?);
        }
        match &mut self.reader {
            Some(reader) => reader.read(out),
            None => Err(interrupted("the snapshot couldn't be opened").into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs::File, time::Duration};

    use etcd_storage::object::read_ahead;
    use jiff::Timestamp;
    use snapstore::{Body, Provider, SnapshotName, StoreConfig};
    use tempfile::TempDir;
    use tokio::{task::spawn_blocking, time::sleep};

    use super::*;

    fn store() -> (TempDir, Arc<SnapshotStore>) {
        let folder = tempfile::tempdir().unwrap();
        let config = StoreConfig::new(Provider::Local, folder.path().to_str().unwrap(), "");
        (folder, Arc::new(config.open_without_manifests().unwrap()))
    }

    async fn put(store: &SnapshotStore, revision: i64, content: Vec<u8>) -> StoredSnapshot {
        let name = SnapshotName::full(revision, Timestamp::UNIX_EPOCH, Compression::None);
        store.put(&name, Body::from_bytes(content)).await.unwrap()
    }

    /// A failure of the store must not count as damage: it needs another try, not an older chain.
    #[tokio::test]
    async fn objects_are_downloaded_and_errors_keep_their_class() {
        let (_folder, store) = store();
        for size in [1, 2 << 20, (9 << 20) + 17] {
            let content: Vec<u8> = (0_u32..size).map(|at| (at / 7 % 251) as u8).collect();
            let stored = put(&store, size.into(), content.clone()).await;
            let downloads = Downloads::start(&store);
            let read = async || {
                let object = downloads.object(&stored, None);
                let read = move || {
                    let mut bytes = Vec::new();
                    (object.open)()?.read_to_end(&mut bytes).map(|_| bytes)
                };
                spawn_blocking(read).await.unwrap()
            };
            assert!(read().await.unwrap() == content);
            assert_eq!(downloads.downloaded.load(Ordering::Relaxed), u64::from(size));

            let file = File::options().write(true).open(&stored.object.key).unwrap();
            file.set_len(u64::from(size) - 1).unwrap();
            let cut = read().await.unwrap_err();
            assert_eq!(ErrorKind::of_cause(&cut), Some(ErrorKind::Corrupt), "{cut}");
            store.delete(&stored.object).await.unwrap();
            let gone = read().await.unwrap_err();
            assert_eq!(ErrorKind::of_cause(&gone), Some(ErrorKind::NotFound), "{gone}");
        }
    }

    #[tokio::test]
    async fn downloads_run_ahead_up_to_their_limit() {
        let (_folder, store) = store();
        for (size, ahead) in [(10, 640), (3 << 20, 15 << 20), (20 << 20, 16 << 20)] {
            let stored = put(&store, size.try_into().unwrap(), vec![1; size]).await;
            let downloads = Downloads::start(&store);
            let object = downloads.object(&stored, None);
            let opened: Vec<_> = (0..100).map(|_| (object.open)().unwrap()).collect();
            while downloads.downloaded.load(Ordering::Relaxed) < ahead {
                sleep(Duration::from_millis(5)).await;
            }
            sleep(Duration::from_millis(50)).await;
            assert_eq!(downloads.downloaded.load(Ordering::Relaxed), ahead);

            // Readers that are dropped give their memory to the next ones.
            drop(opened);
            let last = move || {
                read_ahead(&[&object; 3], |readers| {
                    io::copy(&mut readers.nth(2).unwrap().1, &mut io::sink()).unwrap()
                })
            };
            assert_eq!(spawn_blocking(last).await.unwrap(), size as u64);
        }
    }
}

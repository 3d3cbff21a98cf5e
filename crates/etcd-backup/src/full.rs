//! Takes a full snapshot: etcd's stream is checked and compressed on its way to a temporary file, and read
//! for the revision that the snapshot really ends with.

use std::{
    fs::File,
    io::{self, BufWriter, Write},
    iter,
    path::Path,
    sync::Arc,
};

use etcd_client::Client;
use etcd_storage::{
    compression::{Compression, Encoder},
    full::{self, FullSummary, Scanner},
    validate::StoredDatabase,
};
use file_system::space::{Disk, Reserve};
use futures::future::BoxFuture;
use tempfile::NamedTempFile;
use tokio::sync::mpsc;
use tracing::{Instrument as _, info_span};

use crate::etcd::{CALL_TIMEOUT, EtcdError, call};

/// What the names of the temporary files begin with.
pub const SPOOL_PREFIX: &str = "full-";
/// More threads for the compression would take CPU time from the etcd on the same node.
const COMPRESSION_THREADS: usize = 2;
/// Messages of etcd's stream that may wait for the compression.
const MAX_QUEUED_CHUNKS: usize = 16;
const WRITE_BUFFER_BYTES: usize = 1 << 20;

/// Why a full snapshot wasn't taken.
#[derive(Debug, thiserror::Error)]
pub enum FullError {
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    /// The folder for temporary files can't be used.
    #[error("failed to use the scratch space for temporary files: {0}")]
    Scratch(#[from] io::Error),
    #[error("failed to read etcd's database: {0}")]
    Database(#[source] io::Error),
    #[error("the snapshot that etcd sent is damaged: {0}")]
    Damaged(#[from] full::Error),
}

/// The newest snapshot in the store ends beyond the cluster's revision.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error(
    "the newest snapshot in the store ends at revision {stored}, but the cluster is only at revision \
     {cluster}: the backups belong to another cluster, or to an earlier timeline of this one. Move the \
     backups away (in a versioned S3 bucket, delete all their versions), or use another prefix \
     (spec.backup.store.prefix, or --store-prefix)"
)]
pub struct StoreAhead {
    /// Last revision in the store.
    pub stored: i64,
    /// Revision of the cluster.
    pub cluster: i64,
}

/// A checked snapshot in a temporary file, which is deleted on drop.
#[derive(Debug)]
pub struct SpooledSnapshot {
    /// The compressed snapshot.
    pub file: NamedTempFile,
    pub summary: FullSummary,
}

/// Takes a snapshot of the etcd that `client` is connected to. `limit`: the most bytes that it may take in `temp`.
pub fn fetch(
    mut client: Client,
    compression: Compression,
    temp: &Path,
    limit: Option<u64>,
) -> BoxFuture<'_, Result<SpooledSnapshot, FullError>> {
    let send = |chunks: mpsc::Sender<Vec<u8>>| async move {
        let mut stream = call("start a snapshot", CALL_TIMEOUT, client.snapshot()).await?;
        loop {
            let message = stream
                .message()
                .await
                .map_err(|error| EtcdError::of_call("read the snapshot", error))?;
            match message {
                // The receiver closes early only after an error, which `spool` returns.
                Some(message) if chunks.send(message.blob().to_vec()).await.is_err() => return Ok(()),
                Some(_) => {}
                None => return Ok(()),
            }
        }
    };
    Box::pin(spool_from(send, compression, temp, limit).instrument(info_span!("fetch")))
}

/// Like [`fetch`], from the database of an etcd that has stopped.
pub async fn read(
    database: Arc<StoredDatabase>,
    compression: Compression,
    temp: &Path,
    limit: Option<u64>,
) -> Result<SpooledSnapshot, FullError> {
    let send = |chunks: mpsc::Sender<Vec<u8>>| async move {
        // The reader ends when this future is dropped, and so gives the database back to etcd.
        let weak = chunks.downgrade();
        let reader = tokio::task::spawn_blocking(move || {
            database.for_each_chunk(|chunk| {
                let sent = weak.upgrade().and_then(|chunks| chunks.blocking_send(chunk).ok());
                sent.ok_or_else(|| io::ErrorKind::BrokenPipe.into())
            })
        });
        match reader.await.map_err(io::Error::other)? {
            Err(error) if !chunks.is_closed() => Err(FullError::Database(error)),
            _ => Ok(()),
        }
    };
    spool_from(send, compression, temp, limit).await
}

async fn spool_from<F: Future<Output = Result<(), FullError>>>(
    send: impl FnOnce(mpsc::Sender<Vec<u8>>) -> F,
    compression: Compression,
    temp: &Path,
    limit: Option<u64>,
) -> Result<SpooledSnapshot, FullError> {
    std::fs::create_dir_all(temp)?;
    let file = tempfile::Builder::new().prefix(SPOOL_PREFIX).tempfile_in(temp)?;
    let (chunks, mut received) = mpsc::channel(MAX_QUEUED_CHUNKS);
    let sink = LimitedFile {
        file: file.reopen()?,
        written: 0,
        limit: limit.unwrap_or(u64::MAX),
        reserve: Reserve::for_temporary_files(temp),
    };
    let spool = tokio::task::spawn_blocking(move || {
        spool(iter::from_fn(|| received.blocking_recv()), sink, compression)
    });
    let sent = send(chunks).await;
    let spooled = spool.await.map_err(|error| io::Error::other(error.to_string()))?;
    // If the stream broke off, that explains whatever the check found.
    sent?;
    Ok(SpooledSnapshot {
        file,
        summary: spooled?,
    })
}

/// A file that doesn't grow beyond `limit` bytes, or into the reserve of its disk.
struct LimitedFile {
    file: File,
    written: u64,
    limit: u64,
    reserve: Reserve,
}

impl Write for LimitedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.written + bytes.len() as u64 > self.limit {
            let cause = format!("the compressed snapshot needs more than {} MiB", self.limit >> 20);
            return Err(io::Error::new(io::ErrorKind::QuotaExceeded, cause));
        }
        self.reserve
            .check(Disk::of_file(&self.file), bytes.len() as u64)?;
        let count = self.file.write(bytes)?;
        self.written += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Checks, compresses and writes a snapshot as etcd sends it.
pub fn spool(
    chunks: impl IntoIterator<Item = Vec<u8>>,
    sink: impl Write,
    compression: Compression,
) -> Result<FullSummary, FullError> {
    let mut scanner = Scanner::new();
    let sink = BufWriter::with_capacity(WRITE_BUFFER_BYTES, sink);
    let mut encoder = Encoder::new(compression, sink, COMPRESSION_THREADS);
    for chunk in chunks {
        scanner.update(&chunk);
        encoder.write_all(&chunk)?;
    }
    encoder.finish()?.flush()?;
    Ok(scanner.finish()?)
}

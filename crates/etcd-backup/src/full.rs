//! Takes a full snapshot: etcd's stream is checked and compressed on its way to a temporary file, and read
//! for the revision that the snapshot really ends with.

use std::{
    fs::File,
    io::{self, BufWriter, Write as _},
    iter,
    path::Path,
};

use etcd_client::Client;
use etcd_storage::{
    compression::{Compression, Encoder},
    full::{self, FullSummary, Scanner},
};
use tempfile::NamedTempFile;
use tokio::sync::mpsc;
use tracing::instrument;

use crate::etcd::{CALL_TIMEOUT, EtcdError, call};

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
    #[error("scratch space: {0}")]
    Scratch(#[from] io::Error),
    #[error("the snapshot that etcd sent is damaged: {0}")]
    Damaged(#[from] full::Error),
}

/// The newest snapshot in the store ends beyond the cluster's revision.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error(
    "the newest snapshot in the store ends at revision {stored}, the cluster is at {cluster}: the store holds backups of \
     another history. Move them away (in a versioned S3 bucket, delete all their versions), or give this Etcd \
     another spec.backup.store.prefix"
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

/// Takes a snapshot of the etcd that `client` is connected to.
#[instrument(name = "fetch", skip_all)]
pub async fn fetch(
    mut client: Client,
    compression: Compression,
    temp: &Path,
) -> Result<SpooledSnapshot, FullError> {
    std::fs::create_dir_all(temp)?;
    let file = tempfile::Builder::new().prefix("full-").tempfile_in(temp)?;
    let mut stream = call("start a snapshot", CALL_TIMEOUT, client.snapshot()).await?;
    let (chunks, mut received) = mpsc::channel::<Vec<u8>>(MAX_QUEUED_CHUNKS);
    let sink = file.reopen()?;
    let spool = tokio::task::spawn_blocking(move || {
        spool(iter::from_fn(|| received.blocking_recv()), sink, compression)
    });
    let forwarded = async {
        loop {
            let message = stream.message().await.map_err(|source| EtcdError::Call {
                call: "read the snapshot",
                source: Box::new(source),
            })?;
            match message {
                // The receiver closes early only after an error, which `spool` returns.
                Some(message) if chunks.send(message.blob().to_vec()).await.is_err() => return Ok(()),
                Some(_) => {}
                None => return Ok(()),
            }
        }
    }
    .await;
    drop(chunks);
    let spooled = spool.await.map_err(|error| io::Error::other(error.to_string()))?;
    // If the stream broke off, that explains whatever the check found.
    forwarded.map_err(FullError::Etcd)?;
    Ok(SpooledSnapshot {
        file,
        summary: spooled?,
    })
}

/// Checks, compresses and writes a snapshot as etcd sends it.
pub fn spool(
    chunks: impl IntoIterator<Item = Vec<u8>>,
    sink: File,
    compression: Compression,
) -> Result<FullSummary, FullError> {
    let mut scanner = Scanner::new();
    let sink = BufWriter::with_capacity(WRITE_BUFFER_BYTES, sink);
    let mut encoder = Encoder::new(compression, sink, COMPRESSION_THREADS)?;
    for chunk in chunks {
        scanner.update(&chunk);
        encoder.write_all(&chunk)?;
    }
    encoder.finish()?.flush()?;
    Ok(scanner.finish()?)
}

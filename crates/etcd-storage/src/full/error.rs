use std::io;

use crate::{bolt::MetaError, checksum};

/// The state before the newest transaction, which is intact while the newest one is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PreviousMeta {
    /// Number of the newest meta page, which is damaged or leads to damaged pages.
    pub lost_meta: u64,
    /// Transaction id of the older meta page.
    pub txid: u64,
    /// Revision of the older state.
    pub revision: i64,
}

/// Why a stream is no intact full snapshot.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The stream can't be read, or was truncated or altered.
    #[error(transparent)]
    Damaged(#[from] checksum::Error),
    /// The snapshot doesn't begin with a meta page.
    #[error("not a database: {0}")]
    Meta(#[from] MetaError),
    /// The database of `len` bytes ends within a page, or before its last one.
    #[error("database of {len} bytes is truncated: a page of {page_size} bytes is incomplete or missing")]
    Truncated { len: u64, page_size: usize },
    /// More follows than bbolt ever allocates behind the last page.
    #[error(
        "the snapshot contains data after the end of its database: it has at least {len} bytes, but the \
         database has only {pages} pages of {page_size} bytes"
    )]
    TrailingData { len: u64, pages: u64, page_size: usize },
    /// The structure of the database is damaged, whether or not the checksum matches.
    #[error("database is damaged: page {page} {what}")]
    Structure { page: u64, what: &'static str },
    /// The snapshot is a database of another program.
    #[error("not an etcd database: it has no bucket {name:?}")]
    NoBucket { name: String },
    /// The newest state is damaged, but the one before is intact.
    #[error(
        "{source}; the database's previous transaction (ID {}) is intact, at revision {}: `restore \
         --use-previous-meta` restores that state, and later writes are lost",
        previous.txid, previous.revision
    )]
    NewestMetaDamaged {
        /// What is wrong with the newest state.
        source: Box<Self>,
        previous: PreviousMeta,
    },
    /// The structure is intact, but there is no checksum that covers the data.
    #[error(
        "the snapshot has no SHA-256 at its end, as is usual for a database that was copied out of a data \
         directory. Its structure is intact, so `restore --skip-hash-check` restores it"
    )]
    NoChecksum,
    /// The temporary file of the scan can't be read. This says nothing about the snapshot.
    #[error("failed to read a temporary file while checking the snapshot")]
    TemporaryFile(#[source] io::Error),
}

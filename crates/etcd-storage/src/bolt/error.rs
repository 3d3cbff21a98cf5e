use std::io;

use super::format::MetaError;

/// Why a database can't be read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file can't be opened, read or written.
    #[error("failed to {action}")]
    Io {
        action: &'static str,
        #[source]
        source: io::Error,
    },
    /// Neither meta page is valid.
    #[error("not a usable database: first meta page: {first}; second meta page: {second}")]
    NoMeta { first: MetaError, second: MetaError },
    /// The file of `len` bytes is shorter than its pages.
    #[error(
        "database is truncated: the file has {len} bytes, but should contain {pages} pages of {page_size} \
         bytes"
    )]
    Truncated { len: u64, pages: u64, page_size: usize },
    /// A page isn't what its parent asks for, or its content is damaged.
    #[error("database is damaged: page {page} {what}")]
    Page { page: u64, what: &'static str },
    /// Keys must be written in ascending order, each once.
    #[error("key {key:?} of bucket {bucket:?} is out of order: keys must be written in ascending order")]
    Order { bucket: String, key: Vec<u8> },
    /// The record exceeds bbolt's limits.
    #[error("record in bucket {bucket:?} is too large: key of {key_len} bytes, value of {value_len} bytes")]
    TooLarge {
        bucket: String,
        key_len: usize,
        value_len: usize,
    },
}

impl Error {
    pub(crate) fn io(action: &'static str) -> impl Fn(io::Error) -> Self {
        move |source| Self::Io { action, source }
    }
}

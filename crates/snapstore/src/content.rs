//! Turns the bytes of a stored snapshot into its content. All readers go through this module, so that each of them
//! decrypts, and none decompresses without a size limit.

use std::{
    fmt,
    io::{self, Read},
    sync::Arc,
};

use etcd_storage::compression::Decoder;

use crate::{
    encryption::Encryption,
    error::{Error, ErrorKind},
    manifest::EncryptedWith,
    name::SnapshotName,
};

/// The most bytes that a snapshot may have after decompression. A larger one counts as unreadable, not as damaged,
/// because damage would allow a fallback to older data.
#[derive(Clone)]
pub struct SizeLimit(Arc<dyn Fn() -> u64 + Send + Sync>);

impl SizeLimit {
    /// For a reader that doesn't know the cluster's quota: sixteen times the largest one that etcd recommends.
    pub const DEFAULT_BYTES: u64 = 128 << 30;

    /// `bytes` is called for each snapshot, since a quota may change while the store is open.
    pub fn new(bytes: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self(Arc::new(bytes))
    }
}

impl Default for SizeLimit {
    fn default() -> Self {
        Self::new(|| Self::DEFAULT_BYTES)
    }
}

impl fmt::Debug for SizeLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SizeLimit").finish_non_exhaustive()
    }
}

/// Decrypts and decompresses one snapshot.
#[derive(Debug, Clone)]
pub struct ContentDecoder {
    pub(crate) name: SnapshotName,
    pub(crate) encrypted_with: Option<EncryptedWith>,
    pub(crate) encryption: Encryption,
    pub(crate) limit: SizeLimit,
}

impl ContentDecoder {
    /// Blocks until the first bytes are read. If an encryption key is the problem, the error wraps an
    /// [`Error`](crate::Error).
    pub fn open<'a>(&self, stored: impl Read + Send + 'a) -> io::Result<Box<dyn Read + Send + 'a>> {
        let plain = self
            .encryption
            .decrypt(&self.name, self.encrypted_with.as_ref(), stored)?;
        Ok(Box::new(LimitedReader {
            source: Decoder::new(self.name.compression, plain),
            position: 0,
            limit: (self.limit.0)(),
        }))
    }
}

struct LimitedReader<R> {
    source: R,
    position: u64,
    limit: u64,
}

impl<R: Read> Read for LimitedReader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(out)?;
        self.position += count as u64;
        if self.position > self.limit {
            let message = format!(
                "the snapshot decompresses to more than {} bytes. If that size is expected, raise \
                 spec.etcd.quota or --max-snapshot-size",
                self.limit
            );
            return Err(Error::new(ErrorKind::SnapshotTooLarge, "decompress", message).into());
        }
        Ok(count)
    }
}

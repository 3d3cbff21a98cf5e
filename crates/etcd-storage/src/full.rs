//! Full snapshots: the bbolt file that etcd's `Snapshot` call streams, followed by its SHA-256.
//!
//! [`Scanner`] verifies such a stream while it passes: its checksum, and the structure of the database in it.
//! Everything that verifies full snapshots uses it: verification, restore, compaction, copying, and uploads.
//! It also finds the last revision that is *in* the stream. The revision that the server had when the call
//! began is only a lower bound, as etcd begins to write the file later.

mod error;
mod freelist;
mod key_changes;
mod page_run;
mod page_scanner;
mod page_summary;
mod record_scanner;
mod spill_buffer;
mod summary;
mod summary_store;
#[cfg(test)]
mod tests;
mod tree_walk;

use std::{fmt, io, path::Path};

use self::page_scanner::PageScanner;
pub use self::{
    error::{Error, PreviousMeta},
    summary::{ChecksumFault, FullSummary, Warnings},
};
use crate::checksum::{self, BackgroundSha256, Sha256Sum};

/// Damage to a full snapshot that the user accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IntegrityOverrides {
    /// Take the state before the newest transaction when the newest one is damaged.
    pub use_previous_meta: bool,
    /// Accept a snapshot whose SHA-256 is missing or wrong.
    pub skip_hash_check: bool,
}

/// Verifies the bytes of a full snapshot as they pass. It takes 12 MiB of memory, and a few bits for each page. What else the
/// check needs of a large database goes to temporary files, which grow to 1.5 % of its size.
pub struct Scanner {
    /// The newest bytes, which are the checksum if nothing follows.
    tail: [u8; checksum::LEN],
    tail_len: usize,
    /// `None` if the stated checksum is trusted.
    hasher: Option<BackgroundSha256>,
    pages: PageScanner,
    /// Bytes of the database so far, without the tail.
    len: u64,
    overrides: IntegrityOverrides,
}

impl Scanner {
    /// Starts a scan with temporary files in the system's folder for them.
    pub fn new() -> Self {
        Self::with(None, IntegrityOverrides::default())
    }

    /// Starts a scan with temporary files in `temp_dir`.
    pub fn with(temp_dir: Option<&Path>, overrides: IntegrityOverrides) -> Self {
        Self {
            tail: [0; checksum::LEN],
            tail_len: 0,
            hasher: Some(BackgroundSha256::default()),
            pages: PageScanner::new(temp_dir),
            len: 0,
            overrides,
        }
    }

    /// Takes the checksum as it is stated. Only for a [pinned](crate::object::Object::is_pinned) object.
    pub(crate) fn trust_checksum(&mut self) {
        self.hasher = None;
    }

    /// Takes the next uncompressed bytes of the stream. [`Scanner::finish`] reports what is wrong with them.
    pub fn update(&mut self, bytes: &[u8]) {
        let total = self.tail_len + bytes.len();
        let passed = total.saturating_sub(checksum::LEN);
        let from_tail = passed.min(self.tail_len);
        let tail = self.tail;
        self.pass(&tail[..from_tail]);
        self.pass(&bytes[..passed - from_tail]);
        self.tail.copy_within(from_tail..self.tail_len, 0);
        self.tail_len -= from_tail;
        let rest = &bytes[passed - from_tail..];
        self.tail[self.tail_len..self.tail_len + rest.len()].copy_from_slice(rest);
        self.tail_len += rest.len();
    }

    /// Ends a bare database with its checksum, and returns that. It spares the writer of a snapshot a hash of its own.
    pub(crate) fn append_checksum(&mut self) -> Sha256Sum {
        let tail = self.tail;
        self.pass(&tail[..self.tail_len]);
        let sum = self.sum();
        (self.tail, self.tail_len) = (sum.0, checksum::LEN);
        sum
    }

    fn pass(&mut self, bytes: &[u8]) {
        if let Some(hasher) = &mut self.hasher {
            hasher.update(bytes);
        }
        self.pages.update(bytes);
        self.len += bytes.len() as u64;
    }

    /// Whether the stream is no full snapshot, whatever follows: the caller can stop reading.
    pub fn is_rejected(&self) -> bool {
        self.pages.has_trailing_data()
    }

    /// Checks the checksum and the structure, and returns what the snapshot holds.
    pub fn finish(mut self) -> Result<FullSummary, Error> {
        if self.len == 0 {
            return Err(checksum::Error::TooShort {
                len: self.tail_len as u64,
            }
            .into());
        }
        let stated = Sha256Sum(self.tail);
        let found = self.sum();
        let fault = self.checksum_fault(stated, found);
        if fault == Some(ChecksumFault::Missing) {
            let tail = self.tail;
            self.pass(&tail);
        }
        if fault == Some(ChecksumFault::Mismatch) && !self.overrides.skip_hash_check && !self.is_rejected() {
            let len = self.len;
            return Err(checksum::Error::Mismatch { stated, found, len }.into());
        }
        let sha256 = self.sum();
        let contents = self.pages.finish(self.overrides.use_previous_meta)?;
        if fault == Some(ChecksumFault::Missing) && !self.overrides.skip_hash_check {
            return Err(Error::NoChecksum);
        }
        Ok(FullSummary {
            db_size: self.len,
            page_size: contents.page_size,
            revision: contents.last_revision.max(contents.compact_revision).max(1),
            compact_revision: contents.compact_revision,
            keys: contents.keys,
            sha256,
            warnings: Warnings {
                freelist: contents.freelist_fault,
                previous: contents.previous,
                checksum: fault,
            },
        })
    }

    fn sum(&mut self) -> Sha256Sum {
        match &mut self.hasher {
            Some(hasher) => hasher.sum(),
            None => Sha256Sum(self.tail),
        }
    }

    /// What is wrong with the checksum. A stream that ends with a whole page has none.
    fn checksum_fault(&self, stated: Sha256Sum, found: Sha256Sum) -> Option<ChecksumFault> {
        let ends_with_page = self
            .pages
            .page_size()
            .is_some_and(|page_size| (self.len + self.tail_len as u64).is_multiple_of(page_size as u64));
        match (stated == found, ends_with_page) {
            (true, true) if self.hasher.is_none() => Some(ChecksumFault::Missing),
            (true, _) => None,
            (false, true) => Some(ChecksumFault::Missing),
            (false, false) => Some(ChecksumFault::Mismatch),
        }
    }
}

impl Default for Scanner {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Scanner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scanner")
            .field("len", &self.len)
            .finish_non_exhaustive()
    }
}

/// So that a stream can be copied into the scanner.
impl io::Write for Scanner {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

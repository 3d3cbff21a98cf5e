//! An open database file: its valid meta page and its pages.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::Path,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
};

use super::{
    Error,
    format::{BRANCH_PAGE, HEADER, LEAF_PAGE, META, Meta, MetaError, PageHeader, page_sizes},
    page_fault::{OUTSIDE_OF_FILE, OVER_END_OF_FILE},
};

/// Bytes that [`Db::prefetch`] reads at a time.
const PREFETCH: usize = 1 << 20;

/// Pages that are read before the length of their run is known.
const MAX_GUESSED_PAGES: usize = 4;

/// A database that is read in place, page by page; nothing is ever written to it.
#[derive(Debug)]
pub struct Db {
    file: File,
    meta: Meta,
}

impl Db {
    /// Opens a database for reading. Takes no lock: the caller must know that nobody writes. Fails if the
    /// file has no valid meta page or is shorter than its pages.
    pub fn open(path: &Path) -> Result<Self, Error> {
        Self::from_file(File::open(path).map_err(Error::io("open the database"))?)
    }

    /// As [`Db::open`], for a file that is open for reading.
    pub fn from_file(file: File) -> Result<Self, Error> {
        let io = Error::io("read the database's meta pages");
        let len = file.metadata().map_err(&io)?.len();
        let meta = read_meta(&file, len)?;
        // bbolt grows a file ahead of its pages, so it can be longer than they are; it must not be shorter.
        if meta
            .high_water
            .checked_mul(meta.page_size as u64)
            .is_none_or(|need| need > len)
        {
            return Err(Error::Truncated {
                len,
                pages: meta.high_water,
                page_size: meta.page_size,
            });
        }
        Ok(Self { file, meta })
    }

    pub(crate) fn into_file(self) -> File {
        self.file
    }

    /// Size of a page in bytes.
    pub fn page_size(&self) -> usize {
        self.meta.page_size
    }

    /// Number of pages, free ones included.
    pub fn page_count(&self) -> u64 {
        self.meta.high_water
    }

    /// Bytes of all pages, which is what etcd compares with its quota.
    pub(crate) fn size(&self) -> u64 {
        self.meta.high_water * self.meta.page_size as u64
    }

    pub(crate) fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Reads the file from start to end, so that pages which others read in the order of keys are in the page
    /// cache already: disks are slow at anything but sequential reads. Ends when `stop` is set or a read
    /// fails, which the other readers will report. `read` is set to the number of bytes that were read.
    pub(crate) fn prefetch(&self, stop: &AtomicBool, read: &AtomicU64) {
        let mut chunk = vec![0; PREFETCH];
        let mut offset = 0;
        while !stop.load(Ordering::Relaxed) {
            match self.file.read_at(&mut chunk, offset) {
                Ok(count) if count > 0 => {
                    offset += count as u64;
                    read.store(offset, Ordering::Relaxed);
                }
                _ => break,
            }
        }
    }

    /// Reads the page run that begins at `page` and checks that it is a branch or a leaf.
    pub(super) fn read_page(&self, page: u64, into: &mut Vec<u8>) -> Result<PageHeader, Error> {
        let damaged = |what| Error::Page { page, what };
        if !(2..self.meta.high_water).contains(&page) {
            return Err(damaged(OUTSIDE_OF_FILE));
        }
        // Neighbors mostly have the same length, so reading as much as `into` held saves the second call.
        let guess = (into.len() / self.meta.page_size).clamp(1, MAX_GUESSED_PAGES);
        let guess = if page + guess as u64 <= self.meta.high_water {
            guess
        } else {
            1
        };
        let present = guess * self.meta.page_size;
        self.read_at(page, into, present, 0)?;
        let header = PageHeader::read(into).ok_or_else(|| damaged("has no header"))?;
        if header.id != page {
            return Err(damaged("has the number of another page in its header"));
        }
        if !matches!(header.flags, BRANCH_PAGE | LEAF_PAGE) {
            return Err(damaged("is neither a branch page nor a leaf page"));
        }
        if page + u64::from(header.overflow) >= self.meta.high_water {
            return Err(damaged(OVER_END_OF_FILE));
        }
        let len = self.meta.page_size * (header.overflow as usize + 1);
        self.read_at(page, into, len, present.min(len))?;
        Ok(header)
    }

    /// Fills `into` with the first `len` bytes of the page run at `page`, of which it holds the first
    /// `present` already.
    pub(super) fn read_at(
        &self,
        page: u64,
        into: &mut Vec<u8>,
        len: usize,
        present: usize,
    ) -> Result<(), Error> {
        into.resize(len, 0);
        let offset = page * self.meta.page_size as u64 + present as u64;
        self.file
            .read_exact_at(&mut into[present..], offset)
            .map_err(Error::io("read a database page"))
    }
}

/// The valid meta page with the higher transaction id.
fn read_meta(file: &File, len: u64) -> Result<Meta, Error> {
    let at = |offset: u64| {
        let mut page = [0; HEADER + META];
        match file.read_exact_at(&mut page, offset) {
            Ok(()) => Ok(Meta::read(&page)),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(Err(MetaError::Short)),
            Err(error) => Err(Error::io("read the database's meta pages")(error)),
        }
    };
    let first = at(0)?;
    let second = if let Ok(first) = first {
        at(first.page_size as u64)?
    } else {
        // Only a valid first meta page says where the second one is: try every page size.
        let mut offsets = page_sizes().take_while(|size| (*size as u64) < len);
        let probe =
            |offset: usize| at(offset as u64).map(|meta| meta.ok().filter(|meta| meta.page_size == offset));
        offsets
            .find_map(|offset| probe(offset).transpose())
            .transpose()?
            .ok_or(MetaError::Magic)
    };
    match (first, second) {
        (Ok(first), Ok(second)) if second.txid > first.txid && second.page_size == first.page_size => {
            Ok(second)
        }
        (Ok(meta), _) | (Err(_), Ok(meta)) => Ok(meta),
        (Err(first), Err(second)) => Err(Error::NoMeta { first, second }),
    }
}

//! Writes whole databases from sorted records, page after page, to any sink.

use std::{fmt, io::Write};

use super::{
    Error, PageWriter, TreeBuilder,
    format::{BUCKET_ELEMENT, BucketHeader, FREELIST_PAGE, HEADER, META, Meta, PageHeader},
    tree_builder::Root,
};

/// The pages before the trees: two meta pages and an empty freelist.
pub(crate) const HEAD_PAGES: usize = 3;

/// What the meta pages of a finished database say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout(Meta);

impl Layout {
    /// Length of the database in bytes.
    pub fn db_size(&self) -> u64 {
        self.0.high_water * self.0.page_size as u64
    }

    /// The pages before the trees: both meta pages and an empty freelist.
    pub fn head(&self) -> Vec<u8> {
        let mut head = vec![0; HEAD_PAGES * self.0.page_size];
        for txid in 0..2 {
            let at = usize::from(txid == 1) * self.0.page_size;
            Meta { txid, ..self.0 }.write(&mut head[at..at + HEADER + META]);
        }
        let freelist = PageHeader {
            id: 2,
            flags: FREELIST_PAGE,
            count: 0,
            overflow: 0,
        };
        freelist.write(&mut head[2 * self.0.page_size..]);
        head
    }
}

/// Writes the pages that follow a database's head (see [`Layout::head`]) from sorted records, bucket by
/// bucket. It holds a few pages for each level of the tree in memory, however many records there are.
pub struct BulkWriter<W> {
    pages: PageWriter<W>,
    current: Option<UnfinishedBucket>,
    /// Names and values of the finished buckets.
    buckets: Vec<(Vec<u8>, Vec<u8>)>,
}

struct UnfinishedBucket {
    name: Vec<u8>,
    sequence: u64,
    tree: TreeBuilder,
}

impl<W: Write> BulkWriter<W> {
    /// Writes pages of `page_size` bytes, a power of two, to `sink`.
    pub fn new(sink: W, page_size: usize) -> Self {
        Self {
            pages: PageWriter::new(sink, page_size, HEAD_PAGES as u64),
            current: None,
            buckets: Vec::new(),
        }
    }

    /// Begins a bucket and finishes the one before. `fill_percent` is 100 for a bucket that only grows at its
    /// end, and less for one that is written to anywhere.
    pub fn bucket(&mut self, name: &[u8], sequence: u64, fill_percent: usize) -> Result<(), Error> {
        self.finish_bucket()?;
        self.current = Some(UnfinishedBucket {
            name: name.to_vec(),
            sequence,
            tree: TreeBuilder::new(name, self.pages.page_size(), fill_percent),
        });
        Ok(())
    }

    /// Adds a record to the current bucket; its value comes in parts. Fails if the key isn't above the one
    /// before, or the record is too large.
    pub fn put(&mut self, key: &[u8], value: &[&[u8]]) -> Result<(), Error> {
        match &mut self.current {
            Some(bucket) => bucket.tree.push(&mut self.pages, key, value, 0),
            None => Err(Error::Order {
                bucket: String::new(),
                key: key.to_vec(),
            }),
        }
    }

    fn finish_bucket(&mut self) -> Result<(), Error> {
        if let Some(bucket) = self.current.take() {
            let value = bucket_value(bucket.tree, bucket.sequence, &mut self.pages)?;
            self.buckets.push((bucket.name, value));
        }
        Ok(())
    }

    /// Finishes the last bucket, writes the root bucket, and returns the sink. Fails if two buckets have one
    /// name.
    pub fn finish(mut self) -> Result<(W, Layout), Error> {
        self.finish_bucket()?;
        let page_size = self.pages.page_size();
        let root = write_root_bucket(self.buckets, &mut self.pages)?;
        let root = BucketHeader { root, sequence: 0 };
        let meta = Meta {
            page_size,
            root,
            freelist: 2,
            high_water: self.pages.next_page(),
            txid: 1,
        };
        Ok((self.pages.into_sink(), Layout(meta)))
    }
}

impl<W> fmt::Debug for BulkWriter<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BulkWriter")
            .field("buckets", &self.buckets.len())
            .finish_non_exhaustive()
    }
}

/// Finishes a bucket's tree and returns the bucket's value in the root bucket.
pub(crate) fn bucket_value<W: Write>(
    tree: TreeBuilder,
    sequence: u64,
    pages: &mut PageWriter<W>,
) -> Result<Vec<u8>, Error> {
    // bbolt keeps a bucket inline up to a quarter of a page.
    let max_inline = pages.page_size() / 4;
    Ok(match tree.finish(pages, max_inline)? {
        Root::Page(root) => BucketHeader { root, sequence }.bytes().to_vec(),
        Root::Inline(page) => [&BucketHeader { root: 0, sequence }.bytes()[..], &page].concat(),
    })
}

/// Writes the root bucket and returns the number of its root page.
pub(crate) fn write_root_bucket<W: Write>(
    mut buckets: Vec<(Vec<u8>, Vec<u8>)>,
    pages: &mut PageWriter<W>,
) -> Result<u64, Error> {
    buckets.sort_unstable();
    let mut tree = TreeBuilder::new(b"", pages.page_size(), 100);
    for (name, value) in &buckets {
        tree.push(pages, name, &[value], BUCKET_ELEMENT)?;
    }
    match tree.finish(pages, 0)? {
        Root::Page(root) => Ok(root),
        Root::Inline(_) => Err(Error::Page {
            page: 0,
            what: "is the root bucket, which can't be stored inline",
        }),
    }
}

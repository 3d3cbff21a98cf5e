//! Walks the whole tree from its root by the summaries of its pages, and checks what the pages alone don't
//! show: every page is where its parent says, none is used twice, all keys are in order, and the buckets are
//! those of an etcd.

use super::{
    error::Error,
    page_summary::{BucketEntry, BucketRoot, Child, LeafSummary, PageSummary},
    summary_store::SummaryStore,
};
use crate::{
    bolt::{
        KeyOrder, PageSet,
        page_fault::{OUTSIDE_OF_FILE, TOO_DEEP},
    },
    mvcc::RecordKey,
    schema::bucket,
};

/// Levels of a tree. At two children a page so many would hold 2^32 pages, so a deeper one has a cycle.
const MAX_DEPTH: usize = 32;

/// What an intact tree holds.
#[derive(Debug)]
pub(super) struct TreeSummary {
    pub(super) used_pages: PageSet,
    /// Main revision of the last record; 0 for none.
    pub(super) last_revision: i64,
    pub(super) compact_revision: i64,
    /// Live keys at the last revision; `None` during a compaction, which may have left old records behind.
    pub(super) keys: Option<i64>,
}

/// Walks everything below `root`, in a file whose pages end at `high_water`.
pub(super) fn walk(summaries: &SummaryStore, root: u64, high_water: u64) -> Result<TreeSummary, Error> {
    let mut walker = Walker {
        summaries,
        used_pages: PageSet::with_meta_pages(high_water),
        order: KeyOrder::default(),
        last_key: Vec::new(),
        bytes: Vec::new(),
    };
    let mut buckets = walker.buckets(root)?;
    // How records count depends on the compact revision, which is in the meta bucket.
    buckets.sort_by_key(|bucket| bucket.name != bucket::META);
    let (mut last_revision, mut keys) = (0, 0);
    let (mut compact_revision, mut finished_compact) = (0, 0);
    for entry in buckets {
        match entry.name.as_slice() {
            bucket::META => walker.bucket(&entry, root, &mut |leaf| {
                compact_revision = leaf.compact_revision.max(compact_revision);
                finished_compact = leaf.finished_compact.max(finished_compact);
            })?,
            bucket::KEY => {
                walker.bucket(&entry, root, &mut |leaf| {
                    keys += leaf.key_changes.net(compact_revision);
                })?;
                last_revision = RecordKey::parse(&walker.last_key).map_or(0, |key| key.revision.main);
            }
            _ => walker.bucket(&entry, root, &mut |_| {})?,
        }
    }
    Ok(TreeSummary {
        used_pages: walker.used_pages,
        last_revision,
        compact_revision,
        keys: (compact_revision == finished_compact).then_some(keys),
    })
}

fn damaged(page: u64, what: &'static str) -> Error {
    Error::Structure { page, what }
}

struct Walker<'a> {
    summaries: &'a SummaryStore,
    used_pages: PageSet,
    order: KeyOrder,
    /// The last key of the last leaf.
    last_key: Vec<u8>,
    /// Buffer for an encoded summary.
    bytes: Vec<u8>,
}

impl Walker<'_> {
    /// The buckets in the root bucket, which must be those of an etcd.
    fn buckets(&mut self, root: u64) -> Result<Vec<BucketEntry>, Error> {
        let mut buckets = Vec::new();
        self.tree(root, &mut |page, summary| match summary {
            PageSummary::Buckets(found) if !found.has_plain_keys => {
                buckets.extend(found.buckets);
                Ok(())
            }
            // An empty root: there are no buckets.
            PageSummary::Leaf(leaf) if leaf.first.is_empty() => Ok(()),
            _ => Err(damaged(
                page,
                "contains a plain key where only buckets are allowed",
            )),
        })?;
        for name in [bucket::KEY, bucket::META] {
            if buckets.iter().all(|bucket| bucket.name != name) {
                return Err(Error::NoBucket {
                    name: String::from_utf8_lossy(name).into_owned(),
                });
            }
        }
        Ok(buckets)
    }

    /// Walks a bucket and passes its leaves to `visit`. Its last key is left in `last_key`.
    fn bucket(
        &mut self,
        bucket: &BucketEntry,
        root: u64,
        visit: &mut dyn FnMut(&LeafSummary),
    ) -> Result<(), Error> {
        let needs_records = bucket.name == bucket::KEY;
        let mut visit = |page: u64, leaf: &LeafSummary| {
            if needs_records && !leaf.only_records {
                let what =
                    "belongs to the bucket `key`, but contains an entry that isn't an etcd key-value record";
                return Err(damaged(page, what));
            }
            visit(leaf);
            Ok(())
        };
        match &bucket.root {
            BucketRoot::Page(page) => self.tree(*page, &mut |page, summary| match summary {
                PageSummary::Leaf(leaf) => visit(page, &leaf),
                _ => Err(damaged(
                    page,
                    "contains a nested bucket, which etcd never creates",
                )),
            }),
            BucketRoot::Inline(leaf) => {
                self.last_key.clone_from(&leaf.last);
                visit(root, leaf)
            }
        }
    }

    /// Walks a tree in the order of its keys and passes its leaves to `visit`.
    fn tree(
        &mut self,
        root: u64,
        visit: &mut dyn FnMut(u64, PageSummary) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.order = KeyOrder::default();
        self.last_key.clear();
        let mut stack: Vec<(u64, std::vec::IntoIter<Child>)> = Vec::new();
        let mut next = Some(root);
        loop {
            if let Some(page) = next.take() {
                match self.summary(page)? {
                    PageSummary::Branch(_) if stack.len() == MAX_DEPTH => {
                        return Err(damaged(page, TOO_DEEP));
                    }
                    PageSummary::Branch(children) => stack.push((page, children.into_iter())),
                    leaf => {
                        self.check_leaf_order(page, &leaf)?;
                        visit(page, leaf)?;
                    }
                }
            }
            let Some((page, children)) = stack.last_mut() else {
                return Ok(());
            };
            if let Some(Child { page: child, key }) = children.next() {
                let page = *page;
                self.order
                    .check(&key, false)
                    .map_err(|what| damaged(page, what))?;
                next = Some(child);
            } else {
                stack.pop();
            }
        }
    }

    fn check_leaf_order(&mut self, page: u64, leaf: &PageSummary) -> Result<(), Error> {
        let (first, last) = match leaf {
            PageSummary::Leaf(leaf) => (&leaf.first, &leaf.last),
            PageSummary::Buckets(buckets) => (&buckets.first, &buckets.last),
            PageSummary::Branch(_) | PageSummary::Damaged(_) => return Ok(()),
        };
        if !first.is_empty() {
            self.order
                .check_range(first, last)
                .map_err(|what| damaged(page, what))?;
            self.last_key.clone_from(last);
        }
        Ok(())
    }

    /// The summary of a page, which with its overflow pages counts as used from now on.
    fn summary(&mut self, page: u64) -> Result<PageSummary, Error> {
        if page >= self.used_pages.limit() {
            return Err(damaged(page, OUTSIDE_OF_FILE));
        }
        let exists = self
            .summaries
            .get(page, &mut self.bytes)
            .map_err(Error::TemporaryFile)?;
        let summary = PageSummary::decode(&self.bytes).filter(|_| exists);
        let (summary, overflow) =
            summary.ok_or_else(|| damaged(page, "is neither a branch page nor a leaf page"))?;
        if let PageSummary::Damaged(fault) = summary {
            return Err(damaged(page, self.summaries.fault_text(fault)));
        }
        for page in page..=page + u64::from(overflow) {
            self.used_pages.insert(page).map_err(|what| damaged(page, what))?;
        }
        Ok(summary)
    }
}

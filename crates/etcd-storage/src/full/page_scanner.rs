//! Takes a database apart while its bytes pass once, page after page, and walks its tree when all of them
//! have passed.
//!
//! The meta pages come first and say where the tree begins, but a page may pass before its parent. Free pages
//! hold old content, and what looks like the middle of a page run may be a current page that overwrote a part
//! of an old run. So everything that looks like the first page of a run is read as one, and a summary of it
//! is kept. The walk from the root then finds those that are in use.

use std::{collections::VecDeque, mem, path::Path};

use super::{
    error::{Error, PreviousMeta},
    freelist::FreelistReader,
    page_run::PageRunReader,
    page_summary::PageSummary,
    summary_store::SummaryStore,
    tree_walk::{TreeSummary, walk},
};
use crate::bolt::{
    MetaError,
    format::{HEADER, META, Meta, NO_FREELIST, PageHeader, page_sizes},
    page_fault::{ELEMENT_OVER_END, FREELIST_OUTSIDE_OF_FILE},
};

/// Page runs that are read at the same time, and bytes of memory that their elements may take. An old page of
/// a long run can lie among the pages of others. Beyond these limits the oldest run is given up.
const MAX_RUNS: usize = 256;
const MAX_RUN_BYTES: usize = 16 << 20;

/// Largest page size that is tried when the first meta page is damaged: that of the machine with the largest
/// pages.
const MAX_PROBED_PAGE_SIZE: usize = 64 << 10;

/// bbolt grows a file ahead of its pages by 16 MiB, or by what a failed transaction needed. More than this
/// many bytes behind the last page are not a database.
const MAX_TRAILING_BYTES: u64 = 256 << 20;

/// What an intact database holds.
#[derive(Debug)]
pub(super) struct Contents {
    pub(super) page_size: usize,
    /// Main revision of the last record; 0 for none.
    pub(super) last_revision: i64,
    pub(super) compact_revision: i64,
    /// Live keys at the last revision; `None` during a compaction.
    pub(super) keys: Option<i64>,
    pub(super) freelist_fault: Option<&'static str>,
    pub(super) previous: Option<PreviousMeta>,
}

#[derive(Debug)]
pub(super) struct PageScanner {
    /// The first bytes of the next page, or of the database as long as the page size isn't known.
    block: Vec<u8>,
    page_size: Option<Result<usize, MetaError>>,
    metas: [Result<Meta, MetaError>; 2],
    summaries: SummaryStore,
    /// Number of pages that have passed.
    count: u64,
    /// Page runs that have begun and aren't complete, the oldest first.
    runs: VecDeque<PageRunReader>,
    freelists: Vec<FreelistReader>,
    /// Buffer for an encoded summary.
    encoded: Vec<u8>,
}

impl PageScanner {
    pub(super) fn new(temp_dir: Option<&Path>) -> Self {
        Self {
            block: Vec::new(),
            page_size: None,
            metas: [Err(MetaError::Short); 2],
            summaries: SummaryStore::new(temp_dir),
            count: 0,
            runs: VecDeque::new(),
            freelists: Vec::new(),
            encoded: Vec::new(),
        }
    }

    pub(super) fn update(&mut self, mut bytes: &[u8]) {
        let page_size = match self.page_size {
            Some(Ok(page_size)) => page_size,
            Some(Err(_)) => return,
            None => {
                self.block.extend_from_slice(bytes);
                return self.find_page_size(false);
            }
        };
        while !bytes.is_empty() {
            if self.block.is_empty() && bytes.len() >= page_size {
                let (block, rest) = bytes.split_at(page_size);
                self.page(block);
                bytes = rest;
                continue;
            }
            let (more, rest) = bytes.split_at(bytes.len().min(page_size - self.block.len()));
            self.block.extend_from_slice(more);
            bytes = rest;
            if self.block.len() == page_size {
                let mut block = mem::take(&mut self.block);
                self.page(&block);
                block.clear();
                self.block = block;
            }
        }
    }

    /// Finds the page size in the meta pages, as soon as enough bytes are there, and takes the pages so far.
    fn find_page_size(&mut self, is_end: bool) {
        if self.block.len() < HEADER + META && !is_end {
            return;
        }
        let first = Meta::read(&self.block);
        let found = match first {
            Ok(first) => Ok(first.page_size),
            Err(_) if self.block.len() < MAX_PROBED_PAGE_SIZE + HEADER + META && !is_end => return,
            // The second meta page is where its own page size says.
            Err(fault) => page_sizes()
                .take_while(|size| *size <= MAX_PROBED_PAGE_SIZE)
                .find(|size| {
                    let second = self.block.get(*size..).map(Meta::read);
                    matches!(second, Some(Ok(second)) if second.page_size == *size)
                })
                .ok_or(fault),
        };
        self.page_size = Some(found);
        let block = mem::take(&mut self.block);
        self.update(&block);
    }

    /// The page size in bytes, once it is known.
    pub(super) fn page_size(&self) -> Option<usize> {
        self.page_size.and_then(Result::ok)
    }

    /// Whether more bytes follow the last page than bbolt ever allocates.
    pub(super) fn has_trailing_data(&self) -> bool {
        let trailing = self.count.saturating_sub(self.high_water());
        self.count >= 2 && trailing.saturating_mul(self.page_size().unwrap_or(0) as u64) > MAX_TRAILING_BYTES
    }

    fn high_water(&self) -> u64 {
        let pages = self.metas.iter().flatten().map(|meta| meta.high_water);
        pages.max().unwrap_or(0)
    }

    fn page(&mut self, block: &[u8]) {
        let page = self.count;
        self.count += 1;
        if let Ok(index) = usize::try_from(page)
            && let Some(meta) = self.metas.get_mut(index)
        {
            *meta = Meta::read(block);
            self.summaries.add_page();
            return;
        }
        let high_water = self.high_water();
        if page >= high_water {
            return;
        }
        self.summaries.add_page();
        self.read_freelist(page, block, high_water);
        for _ in 0..self.runs.len() {
            let Some(run) = self.runs.pop_front() else { break };
            self.read_run(run, block);
        }
        let head = PageHeader::read(block).filter(|header| header.id == page);
        let page_size = block.len();
        if let Some(run) = head.and_then(|header| PageRunReader::new(header, page_size, high_water)) {
            self.read_run(run, block);
            self.give_up_oldest();
        }
    }

    /// Passes the next page to a run, and keeps the summary when the run is done.
    fn read_run(&mut self, mut run: PageRunReader, block: &[u8]) {
        run.update(block);
        if run.is_done() {
            let summary = run.finish();
            self.keep(run.header(), summary);
        } else {
            self.runs.push_back(run);
        }
    }

    fn give_up_oldest(&mut self) {
        let bytes =
            |runs: &VecDeque<PageRunReader>| runs.iter().map(PageRunReader::elements_len).sum::<usize>();
        while self.runs.len() > MAX_RUNS || (self.runs.len() > 1 && bytes(&self.runs) > MAX_RUN_BYTES) {
            let Some(run) = self.runs.pop_front() else { return };
            self.keep(run.header(), Err("overlaps too many other pages to be checked"));
        }
    }

    fn keep(&mut self, header: PageHeader, summary: Result<PageSummary, &'static str>) {
        let summary = summary.unwrap_or_else(|fault| PageSummary::Damaged(self.summaries.fault_code(fault)));
        self.encoded.clear();
        summary.encode(header.overflow, &mut self.encoded);
        if !self.summaries.put(header.id, &self.encoded) {
            let fault = self.summaries.fault_code("contains too much data to be checked");
            self.encoded.clear();
            PageSummary::Damaged(fault).encode(header.overflow, &mut self.encoded);
            self.summaries.put(header.id, &self.encoded);
        }
    }

    fn read_freelist(&mut self, page: u64, block: &[u8], high_water: u64) {
        if self.metas.iter().flatten().any(|meta| meta.freelist == page) {
            self.freelists.push(FreelistReader::new(page, block, high_water));
        }
        for list in self.freelists.iter_mut().filter(|list| list.contains(page)) {
            list.update(block);
        }
    }

    /// Checks the tree when all bytes have passed. With `use_previous` the state of the older meta page is
    /// returned if the newest is damaged.
    pub(super) fn finish(mut self, use_previous: bool) -> Result<Contents, Error> {
        if self.page_size.is_none() {
            self.find_page_size(true);
        }
        let page_size = self.page_size.unwrap_or(Err(MetaError::Short))?;
        let len = self.count * page_size as u64 + self.block.len() as u64;
        if self.has_trailing_data() {
            return Err(Error::TrailingData {
                len,
                pages: self.high_water(),
                page_size,
            });
        }
        if !self.block.is_empty() || self.count < 2 {
            return Err(Error::Truncated { len, page_size });
        }
        for run in mem::take(&mut self.runs) {
            self.keep(run.header(), Err(ELEMENT_OVER_END));
        }
        self.newest_intact(page_size, use_previous)
    }

    /// Walks the tree of the newest meta page, and if that is damaged, the tree of the older one.
    fn newest_intact(&self, page_size: usize, use_previous: bool) -> Result<Contents, Error> {
        let (newest, older) = self.metas_by_age(page_size);
        let found = match newest.meta {
            Ok(meta) => self.walk(meta, page_size),
            Err(_) if older.meta.is_ok() => Err(Error::Structure {
                page: newest.page,
                what: "isn't a valid meta page",
            }),
            Err(fault) => Err(fault.into()),
        };
        let error = match found {
            Ok(tree) => return Ok(self.contents(page_size, &tree, newest.meta.ok(), None)),
            Err(error @ (Error::TemporaryFile(_) | Error::NoBucket { .. })) => return Err(error),
            Err(error) => error,
        };
        let is_other_tree = |meta: &Meta| newest.meta.ok().is_none_or(|newest| newest.root != meta.root);
        let older = older.meta.ok().filter(is_other_tree);
        let Some((meta, tree)) = older.and_then(|meta| Some((meta, self.walk(meta, page_size).ok()?))) else {
            return Err(error);
        };
        let previous = PreviousMeta {
            lost_meta: newest.page,
            txid: meta.txid,
            revision: tree.last_revision.max(tree.compact_revision).max(1),
        };
        if use_previous {
            return Ok(self.contents(page_size, &tree, Some(meta), Some(previous)));
        }
        Err(Error::NewestMetaDamaged {
            source: Box::new(error),
            previous,
        })
    }

    /// The newest meta page and the other one. A damaged one counts as the newest, as it may be.
    fn metas_by_age(&self, page_size: usize) -> (MetaPage, MetaPage) {
        let metas = self.metas.map(|meta| {
            meta.and_then(|meta| {
                if meta.page_size == page_size {
                    Ok(meta)
                } else {
                    Err(MetaError::PageSize)
                }
            })
        });
        let [first, second] = [0, 1].map(|page: u8| MetaPage {
            page: page.into(),
            meta: metas[usize::from(page)],
        });
        match metas {
            [Ok(one), Ok(other)] if other.txid > one.txid => (second, first),
            [Ok(_), Err(_)] => (second, first),
            _ => (first, second),
        }
    }

    fn walk(&self, meta: Meta, page_size: usize) -> Result<TreeSummary, Error> {
        if self.count < meta.high_water {
            return Err(Error::Truncated {
                len: self.count * page_size as u64,
                page_size,
            });
        }
        walk(&self.summaries, meta.root.root, meta.high_water)
    }

    fn contents(
        &self,
        page_size: usize,
        tree: &TreeSummary,
        meta: Option<Meta>,
        previous: Option<PreviousMeta>,
    ) -> Contents {
        let freelist = meta.map(|meta| meta.freelist).filter(|page| *page != NO_FREELIST);
        let freelist_fault =
            freelist.and_then(
                |page| match self.freelists.iter().find(|list| list.page() == page) {
                    Some(list) => list.fault(&tree.used_pages),
                    None => Some(FREELIST_OUTSIDE_OF_FILE),
                },
            );
        Contents {
            page_size,
            last_revision: tree.last_revision,
            compact_revision: tree.compact_revision,
            keys: tree.keys,
            freelist_fault,
            previous,
        }
    }
}

/// A meta page with its number.
#[derive(Clone, Copy)]
struct MetaPage {
    page: u64,
    meta: Result<Meta, MetaError>,
}

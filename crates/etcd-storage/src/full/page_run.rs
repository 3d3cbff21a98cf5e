//! Reads a page run while it passes and checks all of it: every offset is within the run, keys are strictly
//! ascending, and records can be parsed. What a walk over the tree needs is kept as a [`PageSummary`].

use super::{
    page_summary::{BucketEntry, BucketRoot, Child, LeafSummary, PageSummary},
    record_scanner::RecordScanner,
};
use crate::{
    bolt::{
        format::{
            BRANCH_PAGE, BUCKET, BucketHeader, ELEMENT, HEADER, LEAF_PAGE, LeafElement, MAX_KEY, PageHeader,
            u32_at, u64_at,
        },
        page_fault::{
            BRANCH_WITHOUT_CHILDREN, ELEMENT_OVER_END, KEY_AMONG_ELEMENTS, KEYS_OUT_OF_ORDER,
            OVER_END_OF_FILE,
        },
    },
    delta::MAX_EVENT_SIZE,
    mvcc::RecordKey,
    schema::key,
};

/// Longest page run in bytes: bbolt may put two large records into one.
const MAX_RUN_LEN: u64 = 2 * MAX_EVENT_SIZE as u64 + (1 << 20);

/// Longest value that is held in memory, in bytes. Inline buckets take a quarter of a page at most.
const MAX_HELD_VALUE: usize = 64 << 10;

/// A text that completes "page N …".
type Fault = &'static str;

#[derive(Debug)]
pub(super) struct PageRunReader {
    header: PageHeader,
    /// Length of the run in bytes.
    len: u64,
    /// Offset of the next byte.
    offset: u64,
    /// The bytes of all elements, which precede the keys and values.
    elements: Vec<u8>,
    /// Index of the current element.
    index: u16,
    element: Element,
    key: Vec<u8>,
    previous_key: Vec<u8>,
    /// The value of the current element, if it is needed later.
    value: Option<Vec<u8>>,
    record: RecordScanner,
    summary: Result<PageSummary, Fault>,
    done: bool,
}

/// An element of a leaf or a branch.
#[derive(Clone, Copy, Debug, Default)]
struct Element {
    is_bucket: bool,
    /// Page of the child; only in a branch.
    child: u64,
    /// Offset of the key in the run.
    key_offset: u64,
    key_len: usize,
    /// Bytes of the value that are still to come.
    value_left: u64,
}

impl PageRunReader {
    /// Begins a run with its header, whose bytes must be passed to [`PageRunReader::update`], too. `None` if
    /// it isn't a page of a tree.
    pub(super) fn new(header: PageHeader, page_size: usize, high_water: u64) -> Option<Self> {
        let summary = match header.flags {
            BRANCH_PAGE => PageSummary::Branch(Vec::new()),
            LEAF_PAGE => PageSummary::Leaf(LeafSummary::default()),
            _ => return None,
        };
        let len = page_size as u64 * (u64::from(header.overflow) + 1);
        let elements_end = HEADER as u64 + ELEMENT as u64 * u64::from(header.count);
        let summary = if header.id + u64::from(header.overflow) >= high_water {
            Err(OVER_END_OF_FILE)
        } else if len > MAX_RUN_LEN {
            Err("is larger than any page that etcd writes")
        } else if elements_end > len {
            Err(ELEMENT_OVER_END)
        } else if header.flags == BRANCH_PAGE && header.count == 0 {
            Err(BRANCH_WITHOUT_CHILDREN)
        } else {
            Ok(summary)
        };
        Some(Self {
            header,
            len,
            offset: 0,
            elements: Vec::new(),
            index: 0,
            element: Element::default(),
            key: Vec::new(),
            previous_key: Vec::new(),
            value: None,
            record: RecordScanner::default(),
            done: summary.is_err() || header.count == 0,
            summary,
        })
    }

    /// Summarizes the page of an inline bucket.
    fn read_inline(page: &[u8]) -> Result<LeafSummary, Fault> {
        let header = PageHeader::read(page).ok_or("contains an inline bucket without a page")?;
        if header.flags != LEAF_PAGE {
            return Err("contains an inline bucket whose page isn't a leaf");
        }
        let header = PageHeader {
            id: 0,
            overflow: 0,
            ..header
        };
        let mut run = Self::new(header, page.len(), 1).ok_or(ELEMENT_OVER_END)?;
        run.update(page);
        match run.finish()? {
            PageSummary::Leaf(leaf) if run.done => Ok(leaf),
            PageSummary::Buckets(_) => Err("contains a nested bucket, which etcd never creates"),
            _ => Err(ELEMENT_OVER_END),
        }
    }

    /// Bytes of memory that the run's elements take.
    pub(super) fn elements_len(&self) -> usize {
        ELEMENT * usize::from(self.header.count)
    }

    pub(super) fn header(&self) -> PageHeader {
        self.header
    }

    pub(super) fn is_done(&self) -> bool {
        self.done
    }

    /// What was found, when the run is done.
    pub(super) fn finish(&mut self) -> Result<PageSummary, Fault> {
        std::mem::replace(&mut self.summary, Err(ELEMENT_OVER_END))
    }

    /// Takes the next bytes of the run.
    pub(super) fn update(&mut self, mut bytes: &[u8]) {
        while !self.done && !bytes.is_empty() {
            match self.take(bytes) {
                Ok(taken) => {
                    self.offset += taken as u64;
                    bytes = &bytes[taken..];
                }
                Err(fault) => {
                    self.summary = Err(fault);
                    self.done = true;
                }
            }
        }
    }

    /// Takes some of the bytes and returns how many.
    fn take(&mut self, bytes: &[u8]) -> Result<usize, Fault> {
        let elements_len = self.elements_len();
        if self.offset < HEADER as u64 {
            return Ok(up_to(HEADER as u64 - self.offset, bytes));
        }
        if self.elements.len() < elements_len {
            let taken = up_to((elements_len - self.elements.len()) as u64, bytes);
            self.elements.extend_from_slice(&bytes[..taken]);
            if self.elements.len() == elements_len {
                self.begin_element(self.offset + taken as u64)?;
            }
            return Ok(taken);
        }
        if self.offset < self.element.key_offset {
            return Ok(up_to(self.element.key_offset - self.offset, bytes));
        }
        if self.key.len() < self.element.key_len {
            let taken = up_to((self.element.key_len - self.key.len()) as u64, bytes);
            self.key.extend_from_slice(&bytes[..taken]);
            if self.key.len() == self.element.key_len {
                self.end_key()?;
                self.end_value_at(self.offset + taken as u64)?;
            }
            return Ok(taken);
        }
        let taken = up_to(self.element.value_left, bytes);
        match &mut self.value {
            Some(value) => value.extend_from_slice(&bytes[..taken]),
            None => self.record.update(&bytes[..taken]),
        }
        self.element.value_left -= taken as u64;
        self.end_value_at(self.offset + taken as u64)?;
        Ok(taken)
    }

    /// Begins the current element. Everything before `offset` has passed.
    fn begin_element(&mut self, offset: u64) -> Result<(), Fault> {
        let element = self.read_element()?;
        if element.key_offset + element.key_len as u64 + element.value_left > self.len {
            return Err(ELEMENT_OVER_END);
        }
        if element.key_offset < (HEADER + self.elements.len()) as u64 {
            return Err(KEY_AMONG_ELEMENTS);
        }
        // bbolt writes keys and values in the order of the elements.
        if element.key_offset < offset {
            return Err("contains elements that overlap");
        }
        if element.key_len == 0 || element.key_len > MAX_KEY {
            return Err("contains a key of an invalid length");
        }
        self.element = element;
        std::mem::swap(&mut self.previous_key, &mut self.key);
        self.key.clear();
        Ok(())
    }

    fn read_element(&self) -> Result<Element, Fault> {
        let start = ELEMENT * usize::from(self.index);
        let bytes = &self.elements[start..start + ELEMENT];
        let offset = HEADER + start;
        if self.header.flags == LEAF_PAGE {
            let element = LeafElement::read(bytes, offset).ok_or(ELEMENT_OVER_END)?;
            return Ok(Element {
                is_bucket: element.is_bucket(),
                child: 0,
                key_offset: element.key as u64,
                key_len: element.key_len,
                value_left: element.value_len as u64,
            });
        }
        let number = |at| u32_at(bytes, at).ok_or(ELEMENT_OVER_END);
        Ok(Element {
            is_bucket: false,
            child: u64_at(bytes, 8).ok_or(ELEMENT_OVER_END)?,
            key_offset: offset as u64 + u64::from(number(0)?),
            key_len: usize::try_from(number(4)?).map_err(|_| ELEMENT_OVER_END)?,
            value_left: 0,
        })
    }

    fn end_key(&mut self) -> Result<(), Fault> {
        if self.index > 0 && self.key <= self.previous_key {
            return Err(KEYS_OUT_OF_ORDER);
        }
        let is_value_needed = self.element.is_bucket
            || matches!(
                self.key.as_slice(),
                key::FINISHED_COMPACT | key::SCHEDULED_COMPACT
            );
        self.value = is_value_needed.then(Vec::new);
        self.record = RecordScanner::default();
        match &mut self.summary {
            Ok(PageSummary::Branch(children)) => children.push(Child {
                page: self.element.child,
                key: self.key.clone(),
            }),
            Ok(PageSummary::Leaf(leaf)) if self.index == 0 => leaf.first.clone_from(&self.key),
            _ => {}
        }
        if is_value_needed && self.element.value_left > MAX_HELD_VALUE as u64 {
            return Err("contains a bucket entry or a revision number that is too long");
        }
        Ok(())
    }

    /// Ends the element if all of its value has passed, and begins the next one.
    fn end_value_at(&mut self, offset: u64) -> Result<(), Fault> {
        if self.element.value_left > 0 {
            return Ok(());
        }
        match self.value.take() {
            Some(value) if self.element.is_bucket => self.add_bucket(&value)?,
            Some(value) => self.add_compaction(&value),
            None => self.add_record(),
        }
        self.index += 1;
        if self.index < self.header.count {
            return self.begin_element(offset);
        }
        match &mut self.summary {
            Ok(PageSummary::Leaf(leaf)) => leaf.last.clone_from(&self.key),
            Ok(PageSummary::Buckets(buckets)) => buckets.last.clone_from(&self.key),
            _ => {}
        }
        self.done = true;
        Ok(())
    }

    fn add_record(&mut self) {
        let key = RecordKey::parse(&self.key).filter(|_| self.record.is_complete());
        match &mut self.summary {
            Ok(PageSummary::Leaf(leaf)) => match key {
                Some(key) => leaf.key_changes.add(key, self.record.create_revision()),
                None => leaf.only_records = false,
            },
            Ok(PageSummary::Buckets(buckets)) => buckets.has_plain_keys = true,
            _ => {}
        }
    }

    /// Adds the revision of a scheduled or finished compaction. etcd starts at no revision below either.
    fn add_compaction(&mut self, value: &[u8]) {
        let revision = RecordKey::parse(value).map_or(0, |key| key.revision.main);
        match &mut self.summary {
            Ok(PageSummary::Leaf(leaf)) => {
                leaf.only_records = false;
                leaf.compact_revision = leaf.compact_revision.max(revision);
                if self.key == key::FINISHED_COMPACT {
                    leaf.finished_compact = revision;
                }
            }
            Ok(PageSummary::Buckets(buckets)) => buckets.has_plain_keys = true,
            _ => {}
        }
    }

    fn add_bucket(&mut self, value: &[u8]) -> Result<(), Fault> {
        let header = BucketHeader::read(value).ok_or("contains a bucket without a header")?;
        let root = if header.root == 0 {
            BucketRoot::Inline(Box::new(Self::read_inline(&value[BUCKET..])?))
        } else {
            BucketRoot::Page(header.root)
        };
        let bucket = BucketEntry {
            name: self.key.clone(),
            root,
        };
        if let Ok(summary) = &mut self.summary {
            summary.add_bucket(bucket, self.index > 0);
        }
        Ok(())
    }
}

fn up_to(count: u64, bytes: &[u8]) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX).min(bytes.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bolt::format::BUCKET_ELEMENT;

    const PAGE_SIZE: usize = 4096;

    /// Passes the beginning of a leaf of so many pages, whose only element claims a key and a value of these lengths.
    /// Returns the fault that this is enough to find.
    fn early_fault(pages: u64, flags: u32, key_len: usize, value_len: usize) -> Option<Fault> {
        let header = PageHeader {
            id: 2,
            flags: LEAF_PAGE,
            count: 1,
            overflow: u32::try_from(pages - 1).unwrap(),
        };
        let mut bytes = vec![0; HEADER];
        header.write(&mut bytes);
        bytes.extend(flags.to_le_bytes());
        for field in [ELEMENT, key_len, value_len] {
            bytes.extend(u32::try_from(field).unwrap().to_le_bytes());
        }
        bytes.push(b'k');
        let mut run = PageRunReader::new(header, PAGE_SIZE, u64::MAX).unwrap();
        run.update(&bytes);
        run.finish().err()
    }

    #[test]
    fn lengths_are_bounded_before_their_bytes_arrive() {
        let most = MAX_RUN_LEN / PAGE_SIZE as u64;
        for (pages, flags, key_len, value_len, is_refused) in [
            (most, 0, 1, 1, false),
            (most + 1, 0, 1, 1, true),
            (most, 0, MAX_KEY, 1, false),
            (most, 0, MAX_KEY + 1, 1, true),
            (most, BUCKET_ELEMENT, 1, MAX_HELD_VALUE, false),
            (most, BUCKET_ELEMENT, 1, MAX_HELD_VALUE + 1, true),
            // A record isn't held in memory.
            (most, 0, 1, MAX_HELD_VALUE + 1, false),
            (1, 0, 1, PAGE_SIZE, true),
        ] {
            let fault = early_fault(pages, flags, key_len, value_len);
            assert_eq!(
                fault.is_some(),
                is_refused,
                "{pages} pages, {key_len} + {value_len} bytes: {fault:?}"
            );
        }
    }
}

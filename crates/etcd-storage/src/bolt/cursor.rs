//! Reads a bucket in the order of its keys, and checks what that order rests on: every offset is within its
//! page, keys are strictly ascending, children are where their parent says, and no page is below itself.

use std::{fmt, mem};

use super::{
    Db, Error, KeyOrder,
    format::{
        BRANCH_PAGE, ELEMENT, HEADER, LEAF_PAGE, LeafElement, PageHeader, branch_element, leaf_element,
    },
    page_fault::{BRANCH_WITHOUT_CHILDREN, ELEMENT_OVER_END, KEY_AMONG_ELEMENTS, TOO_DEEP},
};

/// Levels of a tree. At two children a page so many would hold 2^32 pages, so a deeper one has a cycle.
pub(super) const MAX_DEPTH: usize = 32;

/// One record of a bucket.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    /// Whether the value is a bucket.
    pub is_bucket: bool,
}

/// A position in a bucket.
pub struct Cursor<'a> {
    db: &'a Db,
    start: Start<'a>,
    /// The pages on the path from the root to the current element.
    stack: Vec<Frame>,
    /// Buffers of pages that were left, to be used again.
    spare: Vec<Vec<u8>>,
    order: KeyOrder,
}

enum Start<'a> {
    Page(u64),
    Inline(&'a [u8]),
    Done,
}

/// A page on the path, and the element in it that comes next.
pub(super) struct Frame {
    pub(super) page: Vec<u8>,
    pub(super) header: PageHeader,
    pub(super) next: u16,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(db: &'a Db, root: u64, inline: &'a [u8]) -> Self {
        let start = if root == 0 {
            Start::Inline(inline)
        } else {
            Start::Page(root)
        };
        Self {
            db,
            start,
            stack: Vec::new(),
            spare: Vec::new(),
            order: KeyOrder::default(),
        }
    }

    /// The next record; `None` at the end.
    pub fn next_entry(&mut self) -> Result<Option<Entry<'_>>, Error> {
        self.next_entry_with(&mut |_| Ok(()))
    }

    /// Skips the leaf pages before the one in which `key` would be. The cursor must be new.
    pub(crate) fn skip_to_leaf_of(&mut self, key: &[u8]) -> Result<(), Error> {
        self.enter_root(&mut |_| Ok(()))?;
        while let Some(frame) = self.stack.last_mut()
            && frame.header.flags == BRANCH_PAGE
        {
            let is_before =
                |index: &u16| branch_element(&frame.page, *index).is_some_and(|(first, _)| first <= key);
            let index = (0..frame.header.count).rfind(is_before).unwrap_or(0);
            let (_, child) = branch_element(&frame.page, index).ok_or(Error::Page {
                page: frame.header.id,
                what: ELEMENT_OVER_END,
            })?;
            frame.next = index + 1;
            self.descend(child, &mut |_| Ok(()))?;
        }
        Ok(())
    }

    /// As [`Cursor::next_entry`], but calls `visit` with the header of every page run on the way.
    pub(crate) fn next_entry_with(
        &mut self,
        visit: &mut dyn FnMut(PageHeader) -> Result<(), Error>,
    ) -> Result<Option<Entry<'_>>, Error> {
        self.enter_root(visit)?;
        let Some(element) = self.advance(visit)? else {
            return Ok(None);
        };
        let page = self.stack.last().map_or(&[][..], |frame| &frame.page);
        let key = element.key_in(page).unwrap_or_default();
        let value = element.value_in(page).unwrap_or_default();
        Ok(Some(Entry {
            key,
            value,
            is_bucket: element.is_bucket(),
        }))
    }

    /// Pushes the root page onto the stack, when the cursor is new.
    pub(super) fn enter_root(
        &mut self,
        visit: &mut dyn FnMut(PageHeader) -> Result<(), Error>,
    ) -> Result<(), Error> {
        match mem::replace(&mut self.start, Start::Done) {
            Start::Done => Ok(()),
            Start::Page(root) => self.descend(root, visit),
            Start::Inline(page) => self.enter_inline(page),
        }
    }

    /// Moves to the next leaf element and checks it.
    fn advance(
        &mut self,
        visit: &mut dyn FnMut(PageHeader) -> Result<(), Error>,
    ) -> Result<Option<LeafElement>, Error> {
        while let Some(frame) = self.stack.last_mut() {
            let page = frame.header.id;
            let damaged = |what| Error::Page { page, what };
            if frame.next == frame.header.count {
                self.spare.extend(self.stack.pop().map(|frame| frame.page));
            } else if frame.header.flags == LEAF_PAGE {
                let element = checked_leaf_element(frame)?;
                frame.next += 1;
                let key = element.key_in(&frame.page).unwrap_or_default();
                self.order.check(key, true).map_err(damaged)?;
                return Ok(Some(element));
            } else {
                let (key, child) =
                    branch_element(&frame.page, frame.next).ok_or_else(|| damaged(ELEMENT_OVER_END))?;
                frame.next += 1;
                self.order.check(key, false).map_err(damaged)?;
                self.descend(child, visit)?;
            }
        }
        Ok(None)
    }

    /// Reads a page run and pushes it onto the stack.
    pub(super) fn descend(
        &mut self,
        page: u64,
        visit: &mut dyn FnMut(PageHeader) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if self.stack.len() == MAX_DEPTH {
            return Err(Error::Page { page, what: TOO_DEEP });
        }
        let mut bytes = self.spare.pop().unwrap_or_default();
        let header = self.db.read_page(page, &mut bytes)?;
        visit(header)?;
        if header.flags == BRANCH_PAGE && header.count == 0 {
            return Err(Error::Page {
                page,
                what: BRANCH_WITHOUT_CHILDREN,
            });
        }
        self.stack.push(Frame {
            page: bytes,
            header,
            next: 0,
        });
        Ok(())
    }

    fn enter_inline(&mut self, page: &[u8]) -> Result<(), Error> {
        let damaged = |what| Error::Page { page: 0, what };
        let header = PageHeader::read(page).ok_or_else(|| damaged("of an inline bucket is missing"))?;
        if header.flags != LEAF_PAGE {
            return Err(damaged("of an inline bucket isn't a leaf page"));
        }
        self.stack.push(Frame {
            page: page.to_vec(),
            header,
            next: 0,
        });
        Ok(())
    }

    pub(super) fn pop(&mut self) -> Option<Frame> {
        self.stack.pop()
    }

    pub(super) fn check_order(&mut self, page: u64, key: &[u8]) -> Result<(), Error> {
        let damaged = |what| Error::Page { page, what };
        self.order.check(key, true).map_err(damaged)
    }

    /// The last key; `None` when there is none. The cursor must be new.
    pub(crate) fn last_key(mut self) -> Result<Option<Vec<u8>>, Error> {
        self.enter_root(&mut |_| Ok(()))?;
        for _ in 0..MAX_DEPTH {
            let Some(mut frame) = self.stack.pop() else { break };
            let page = frame.header.id;
            let Some(last) = frame.header.count.checked_sub(1) else {
                break;
            };
            if frame.header.flags == LEAF_PAGE {
                frame.next = last;
                let element = checked_leaf_element(&frame)?;
                return Ok(element.key_in(&frame.page).map(<[u8]>::to_vec));
            }
            let element = branch_element(&frame.page, last);
            let (_, child) = element.ok_or(Error::Page {
                page,
                what: ELEMENT_OVER_END,
            })?;
            self.descend(child, &mut |_| Ok(()))?;
        }
        match self.stack.pop() {
            None => Ok(None),
            Some(frame) => Err(Error::Page {
                page: frame.header.id,
                what: TOO_DEEP,
            }),
        }
    }
}

/// Reads the frame's next leaf element and checks its bounds.
pub(super) fn checked_leaf_element(frame: &Frame) -> Result<LeafElement, Error> {
    let damaged = |what| Error::Page {
        page: frame.header.id,
        what,
    };
    let element = leaf_element(&frame.page, frame.next).ok_or_else(|| damaged(ELEMENT_OVER_END))?;
    if element.value_in(&frame.page).is_none() {
        return Err(damaged(ELEMENT_OVER_END));
    }
    if element.key < HEADER + ELEMENT * usize::from(frame.header.count) {
        return Err(damaged(KEY_AMONG_ELEMENTS));
    }
    Ok(element)
}

impl fmt::Debug for Cursor<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cursor")
            .field("depth", &self.stack.len())
            .finish_non_exhaustive()
    }
}

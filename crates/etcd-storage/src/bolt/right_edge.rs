//! Opens a tree at its end, so that records can be appended without touching the pages before.

use super::{
    Cursor, Error,
    cursor::{Frame, MAX_DEPTH, checked_leaf_element},
    format::{BRANCH_PAGE, LEAF_PAGE, LeafElement, branch_element},
    page_fault::{BRANCH_WITHOUT_CHILDREN, ELEMENT_OVER_END, TOO_DEEP},
};

/// Children of a branch: their first keys and their pages.
pub(crate) type Children = Vec<(Vec<u8>, u64)>;

/// What lies on the path to the end of a tree. The pages left of the path stay as they are.
#[derive(Debug, Default)]
pub(crate) struct RightEdge {
    /// Keys and values of the last leaf.
    pub(crate) leaf: Vec<(Vec<u8>, Vec<u8>)>,
    /// From the leaves up: the children of the last branch of each level, without the one on the path.
    pub(crate) branches: Vec<Children>,
}

impl Cursor<'_> {
    /// Takes the tree apart at the end of the records below `bound`; without a bound, at its end. The cursor
    /// must be new.
    pub(crate) fn right_edge(mut self, bound: Option<&[u8]>) -> Result<RightEdge, Error> {
        self.enter_root(&mut |_| Ok(()))?;
        let below = |key: &[u8]| bound.is_none_or(|bound| key < bound);
        let mut branches = Vec::new();
        while let Some(frame) = self.pop() {
            if frame.header.flags == LEAF_PAGE {
                return self.edge_at_leaf(frame, branches, &below);
            }
            let mut children = children_below(&frame, &below)?;
            let page = frame.header.id;
            let (_, last) = children.pop().ok_or(Error::Page {
                page,
                what: BRANCH_WITHOUT_CHILDREN,
            })?;
            branches.push(children);
            if branches.len() == MAX_DEPTH {
                return Err(Error::Page { page, what: TOO_DEEP });
            }
            self.descend(last, &mut |_| Ok(()))?;
        }
        Ok(RightEdge::default())
    }

    /// Gives every branch on the edge a child beside the one on the path, as bbolt's rebalancing fails on a
    /// branch with a single child: a branch without takes the children of its left neighbor, and a root with
    /// a single child goes.
    fn widen(&mut self, branches: &mut Vec<Children>) -> Result<(), Error> {
        while let Some(level) = branches.iter().position(Vec::is_empty) {
            let Some(above) = level.checked_sub(1) else {
                branches.remove(0);
                continue;
            };
            let Some((_, neighbor)) = branches[above].pop() else {
                continue;
            };
            self.descend(neighbor, &mut |_| Ok(()))?;
            if let Some(frame) = self.pop() {
                if frame.header.flags != BRANCH_PAGE {
                    return Err(Error::Page {
                        page: neighbor,
                        what: "is a leaf page on a level of branch pages",
                    });
                }
                branches[level] = children_below(&frame, &|_| true)?;
            }
        }
        Ok(())
    }

    fn edge_at_leaf(
        &mut self,
        mut frame: Frame,
        mut branches: Vec<Children>,
        below: &dyn Fn(&[u8]) -> bool,
    ) -> Result<RightEdge, Error> {
        let page = frame.header.id;
        let mut leaf = Vec::new();
        let mut all_below = true;
        while frame.next < frame.header.count {
            let element = checked_leaf_element(&frame)?;
            frame.next += 1;
            let key = element.key_in(&frame.page).unwrap_or_default();
            self.check_order(page, key)?;
            all_below &= below(key);
            if all_below {
                leaf.push((key.to_vec(), element));
            }
        }
        self.widen(&mut branches)?;
        // They were found from the root down, but are built on from the leaves up.
        branches.reverse();
        if all_below && frame.header.overflow > 0 {
            // A page run of large records is full: it stays where it is.
            let first = leaf.swap_remove(0).0;
            match branches.first_mut() {
                Some(level) => level.push((first, page)),
                None => branches.push(vec![(first, page)]),
            }
            return Ok(RightEdge {
                leaf: Vec::new(),
                branches,
            });
        }
        let value = |element: LeafElement| element.value_in(&frame.page).unwrap_or_default().to_vec();
        let leaf = leaf
            .into_iter()
            .map(|(key, element)| (key, value(element)))
            .collect();
        Ok(RightEdge { leaf, branches })
    }
}

/// The children of a branch up to the one that holds the last record below a bound.
fn children_below(frame: &Frame, below: &dyn Fn(&[u8]) -> bool) -> Result<Children, Error> {
    let mut children = Vec::new();
    for index in 0..frame.header.count {
        let element = branch_element(&frame.page, index);
        let (key, child) = element.ok_or(Error::Page {
            page: frame.header.id,
            what: ELEMENT_OVER_END,
        })?;
        if index > 0 && !below(key) {
            break;
        }
        children.push((key.to_vec(), child));
    }
    Ok(children)
}

//! What can be wrong with a page, as texts that complete "page N …". The readers of files and of streams say
//! the same.

pub(crate) const BRANCH_WITHOUT_CHILDREN: &str = "is a branch without children";
pub(crate) const ELEMENT_OVER_END: &str = "holds an element that extends past the end of the page";
pub(crate) const KEY_AMONG_ELEMENTS: &str = "holds an element whose key lies among the elements";
pub(crate) const KEYS_OUT_OF_ORDER: &str = "holds keys that are not in order";
pub(crate) const OUTSIDE_OF_FILE: &str = "is outside of the file";
pub(crate) const OVER_END_OF_FILE: &str = "extends past the end of the file";
pub(crate) const TOO_DEEP: &str = "lies too deep: the tree has a cycle";
pub(crate) const USED_TWICE: &str = "is used twice";

pub(crate) const FREELIST_INCOMPLETE: &str = "does not list every free page";
pub(crate) const FREELIST_OUTSIDE_OF_FILE: &str = "is the list of free pages, but outside of the file";
pub(crate) const FREELIST_TOO_SHORT: &str = "lists more pages than it holds";
pub(crate) const NOT_A_FREELIST: &str = "isn't a list of free pages";

//! What can be wrong with a page, as texts that complete "page N …". The readers of files and of streams say
//! the same.

pub(crate) const BRANCH_WITHOUT_CHILDREN: &str = "is a branch page without child pages";
pub(crate) const ELEMENT_OVER_END: &str = "contains an element that extends past the end of the page";
pub(crate) const KEY_AMONG_ELEMENTS: &str = "contains a key that overlaps the page's element headers";
pub(crate) const KEYS_OUT_OF_ORDER: &str = "contains keys that are not in order";
pub(crate) const OUTSIDE_OF_FILE: &str = "is outside of the file";
pub(crate) const OVER_END_OF_FILE: &str = "extends past the end of the file";
pub(crate) const TOO_DEEP: &str = "is nested too deeply: the tree of pages contains a cycle";
pub(crate) const USED_TWICE: &str = "is used twice";

pub(crate) const FREELIST_INCOMPLETE: &str = "does not list every free page";
pub(crate) const FREELIST_OUTSIDE_OF_FILE: &str =
    "should contain the list of free pages, but is outside of the file";
pub(crate) const FREELIST_TOO_SHORT: &str = "is too short for the number of free pages that it declares";
pub(crate) const NOT_A_FREELIST: &str = "should contain the list of free pages, but doesn't";

//! Checks listings that consist of pages. A faulty store must cause an error, neither an incomplete listing
//! nor an endless one. Also says where the next page begins, so that unwanted keys are skipped.

use std::{
    collections::{HashSet, hash_map::DefaultHasher},
    hash::{Hash as _, Hasher as _},
};

use crate::{
    error::{Error, ErrorKind, Result},
    paths::{MAX_LISTED_OBJECTS, Paths},
};

/// Keys that a store may send although they aren't wanted, because it can't skip them.
const MAX_SKIPPED: usize = 100 * MAX_LISTED_OBJECTS;

/// Bytes of all keys. Whoever writes the bucket can make keys several times as long as those of backups.
const MAX_KEY_BYTES: usize = 256 * MAX_LISTED_OBJECTS;

/// Empty pages in a row. Some stores have them where many objects were deleted.
const MAX_EMPTY_PAGES: usize = 1000;

/// Where a page begins.
#[derive(Debug, Default)]
pub(crate) struct Start {
    /// The store's own way to continue. `None` for the first page.
    pub(crate) token: Option<String>,
    /// If the keys up to this one aren't wanted. A store that can begin after a key takes this instead of the token.
    pub(crate) after: Option<String>,
}

/// The pages of one listing.
#[derive(Debug)]
pub(crate) struct Pages<'a> {
    action: &'a str,
    prefix: &'a str,
    keys: Paths,
    /// Whether the entries of a key may continue on the next page.
    has_versions: bool,
    /// Hashes of all previous tokens.
    tokens: HashSet<u64>,
    /// The last key of the previous pages.
    last: Option<String>,
    objects: usize,
    wanted: usize,
    key_bytes: usize,
    empty: usize,
}

impl<'a> Pages<'a> {
    /// A listing of the keys with this prefix.
    pub(crate) fn new(action: &'a str, prefix: &'a str) -> Self {
        Self {
            action,
            prefix,
            keys: Paths::all(),
            has_versions: false,
            tokens: HashSet::new(),
            last: None,
            objects: 0,
            wanted: 0,
            key_bytes: 0,
            empty: 0,
        }
    }

    /// A listing of the versions with this prefix, which has several entries per key.
    pub(crate) fn with_versions(action: &'a str, prefix: &'a str) -> Self {
        Self {
            has_versions: true,
            ..Self::new(action, prefix)
        }
    }

    /// Restricts the listing to these keys.
    pub(crate) fn of(mut self, keys: &Paths) -> Self {
        self.keys = keys.clone();
        self
    }

    pub(crate) fn wants(&self, key: &str) -> bool {
        self.keys.contains(key)
    }

    /// Where the first page begins.
    pub(crate) fn start(&self) -> Start {
        let first = self.keys.first_from(self.prefix);
        Start {
            token: None,
            after: first
                .filter(|first| *first != self.prefix && self.keys.may_skip)
                .map(str::to_owned),
        }
    }

    /// Where the next page begins, given the store's `token` for it. `None` if no wanted key can follow.
    pub(crate) fn advance(&self, token: Option<String>) -> Result<Option<Start>> {
        let last = self.last.as_deref().unwrap_or(self.prefix);
        let next = self.keys.first_from(last);
        let Some((token, next)) = token.zip(next.filter(|next| next.starts_with(self.prefix))) else {
            return Ok(None);
        };
        if self.wanted >= self.keys.limit {
            return Err(Error::too_many(self.action, self.keys.limit));
        }
        Ok(Some(Start {
            token: Some(token),
            // After an empty page, only the token leads on.
            after: (next != last && self.empty == 0 && self.keys.may_skip).then(|| next.to_owned()),
        }))
    }

    fn bad(&self, detail: impl Into<String>) -> Error {
        Error::new(ErrorKind::BadResponse, self.action, detail)
    }

    /// Checks that the keys of a page have the prefix and follow those of the previous pages.
    pub(crate) fn check<'k>(&mut self, keys: impl IntoIterator<Item = &'k str>) -> Result<()> {
        let mut newest: Option<&str> = None;
        let before = self.objects;
        for key in keys {
            if !key.starts_with(self.prefix) {
                let detail = format!(
                    "the listing of the prefix {:?} contains {key:?}, which lacks that prefix",
                    self.prefix
                );
                return Err(self.bad(detail));
            }
            if let Some(last) = &self.last
                && goes_back(last, key)
                && !(self.has_versions && last == key)
            {
                let detail = format!("the listing is out of order: {key:?} comes on a page after {last:?}");
                return Err(self.bad(detail));
            }
            // The versions of a page and its delete markers are two lists.
            if self.keys.needs_order
                && !self.has_versions
                && let Some(previous) = newest.filter(|previous| goes_back(previous, key))
            {
                let detail = format!(
                    "the store lists {key:?} after {previous:?}. If a store doesn't list objects in the \
                     order of their names, backups can't be restored once the listing needs more than one \
                     page: use another kind of bucket"
                );
                return Err(Error::new(ErrorKind::Unsupported, self.action, detail));
            }
            newest = newest.max(Some(key));
            self.objects += 1;
            if self.wants(key) {
                self.wanted += 1;
                self.key_bytes += key.len();
            }
        }
        if self.wanted > self.keys.limit || self.key_bytes > MAX_KEY_BYTES || self.objects > MAX_SKIPPED {
            return Err(Error::too_many(self.action, self.keys.limit));
        }
        self.empty = if self.objects == before { self.empty + 1 } else { 0 };
        if self.empty > MAX_EMPTY_PAGES {
            return Err(self.bad(format!("{MAX_EMPTY_PAGES} pages of the listing are empty")));
        }
        if let Some(newest) = newest {
            self.last = Some(newest.to_owned());
        }
        Ok(())
    }

    /// The token of the next page, or `None` after the last one. For stores that mark the last page in a
    /// field of its own.
    pub(crate) fn next(
        &mut self,
        is_truncated: Option<bool>,
        token: Option<String>,
    ) -> Result<Option<String>> {
        let token = token.filter(|token| !token.is_empty());
        match (is_truncated, token) {
            (Some(false), _) => Ok(None),
            (Some(true), None) => {
                Err(self.bad("the listing is incomplete, and doesn't say where it continues"))
            }
            (None, None) => Err(self.bad("the listing doesn't say whether it is complete")),
            (_, Some(token)) => self.follow(token).map(Some),
        }
    }

    /// The token of the next page, for stores whose last page has none.
    pub(crate) fn next_by_token(&mut self, token: Option<String>) -> Result<Option<String>> {
        let is_truncated = token.as_ref().is_some_and(|token| !token.is_empty());
        self.next(Some(is_truncated), token)
    }

    fn follow(&mut self, token: String) -> Result<String> {
        let mut hasher = DefaultHasher::new();
        token.hash(&mut hasher);
        if self.tokens.insert(hasher.finish()) {
            Ok(token)
        } else {
            Err(self.bad("the listing loops: a page points to a page that was already read"))
        }
    }
}

/// Most stores sort keys by bytes, some by folders.
fn goes_back(last: &str, key: &str) -> bool {
    key <= last && key.split('/').le(last.split('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_must_ascend() {
        let pages = |versions, pages: &[&[&str]]| {
            let mut checked = if versions {
                Pages::with_versions("list", "p/")
            } else {
                Pages::new("list", "p/")
            };
            pages
                .iter()
                .all(|page| checked.check(page.iter().copied()).is_ok())
        };
        for (expected, keys) in [
            (true, &[&["p/a", "p/b"][..], &["p/c"]][..]),
            (true, &[&["p/a"], &[], &["p/b"]]),
            (true, &[&["p/a-1/x"], &["p/a/x"]]),
            (true, &[&["p/a/x"], &["p/a-1/x"]]), // By folders.
            (false, &[&["p/a", "p/b"], &["p/a", "p/b"]]),
            (false, &[&["p/a", "p/b"], &["p/b", "p/c"]]),
            (false, &[&["p/b"], &["p/a"]]),
            (false, &[&["p/b"], &["p/c"], &["p/a"]]),
            (false, &[&["q/a"]]),
        ] {
            assert_eq!(pages(false, keys), expected, "{keys:?}");
        }
        assert!(
            pages(true, &[&["p/a", "p/b"], &["p/b", "p/c"]]),
            "another version"
        );
        assert!(!pages(true, &[&["p/a", "p/b"], &["p/a"]]));
        let empty = [&[][..]; MAX_EMPTY_PAGES + 1];
        assert!(pages(false, &empty[1..]) && !pages(false, &empty));
    }

    /// Each page is in order, and another one always follows.
    #[test]
    fn a_listing_that_never_ends_is_given_up() {
        let mut keys = Paths::all();
        keys.limit = 5000;
        let mut pages = Pages::new("list", "p/").of(&keys);
        let failed = (1..=2 * keys.limit).find_map(|number| {
            let checked = pages.check([format!("p/{number:08}").as_str()]);
            checked.err().map(|error| (number, error.kind()))
        });
        assert_eq!(failed, Some((keys.limit + 1, ErrorKind::BadResponse)));
    }

    #[test]
    fn tokens_must_not_repeat() {
        let next = |truncated, tokens: &[Option<&str>]| {
            let mut pages = Pages::new("list", "");
            let mut last = Ok(None);
            for token in tokens {
                last = pages
                    .next(truncated, token.map(str::to_owned))
                    .map_err(|e| e.kind());
            }
            last
        };
        let token = |token: &str| Ok(Some(token.to_owned()));
        let bad = Err(ErrorKind::BadResponse);
        assert_eq!(next(Some(true), &[Some("a"), Some("b")]), token("b"));
        assert_eq!(next(Some(true), &[Some("a"), Some("a")]), bad);
        assert_eq!(next(Some(true), &[Some("a"), Some("b"), Some("a")]), bad);
        assert_eq!(next(Some(true), &[None]), bad);
        assert_eq!(next(Some(true), &[Some("")]), bad);
        assert_eq!(next(Some(false), &[Some("a"), None]), Ok(None));
        assert_eq!(next(None, &[None]), bad);
        assert_eq!(next(None, &[Some("a")]), token("a"));
    }

    #[test]
    fn long_keys_end_a_listing_sooner() {
        let (mut pages, key) = (Pages::new("list", ""), "k".repeat(1024));
        pages
            .check(std::iter::repeat_n(key.as_str(), MAX_KEY_BYTES / key.len()))
            .unwrap();
        let error = pages.check(["l"]).unwrap_err();
        assert!(error.to_string().contains("names are too long"), "{error}");
    }
}

//! Counts the keys by their verdict. A report names only the first few keys of
//! each group, so its size is bounded. This module does no I/O.

use restore_preview::{Group, Preview};

use super::{
    cautions::{cautions, is_of_kubernetes},
    limits::database_bytes,
    source::Source,
    verdict::{Entry, Mode, Verdict},
};
use crate::{
    key_restore::{Consent, Summary},
    keys::{Printable, Selection},
};

/// How many keys of each group are named.
pub const MAX_NAMES: usize = 20;
const MAX_NAME_LENGTH: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Report {
    result: Preview,
    keys: i64,
    growth: u64,
    has_kubernetes_objects: bool,
}

impl Report {
    pub(super) fn add(&mut self, entry: &Entry, verdict: Verdict) {
        let key = &entry.key;
        let group = match verdict {
            Verdict::Create | Verdict::Created => &mut self.result.created,
            Verdict::Overwrite { .. } | Verdict::Overwritten => &mut self.result.overwritten,
            Verdict::Delete { .. } | Verdict::Deleted => &mut self.result.deleted,
            Verdict::Identical => &mut self.result.identical,
            Verdict::Different => &mut self.result.different,
            Verdict::Leased => &mut self.result.leased,
            Verdict::Changed => &mut self.result.changed,
        };
        let Group { count, names } = group;
        *count += 1;
        if names.len() < MAX_NAMES {
            names.push(name(key));
        }
        self.keys += 1;
        if verdict.expected_revision().is_some() {
            self.growth += database_bytes(key.len() + entry.value().len());
        }
        self.has_kubernetes_objects |= is_of_kubernetes(key, entry.value());
    }

    /// Adds what the writes of an exact restore don't show: how many later keys an earlier attempt has deleted, and the
    /// changed keys that a comparison after the writes has found.
    pub(super) fn complete_exact(&mut self, deleted_before: i64, verified: Self) {
        self.result.deleted.count += deleted_before;
        self.result.changed = verified.result.changed;
    }

    pub(super) fn keys(&self) -> i64 {
        self.keys
    }

    /// The bytes that the keys which are yet to be written add to the database.
    pub(super) fn growth(&self) -> u64 {
        self.growth
    }

    pub(super) fn into_result(
        self,
        consent: Consent,
        selection: &Selection,
        mode: Mode,
        source: &Source,
    ) -> Summary {
        let cautions = cautions(selection, mode, self.has_kubernetes_objects);
        Summary {
            consent,
            keys: self.result,
            warnings: [cautions, source.warnings.clone()].concat(),
        }
    }
}

/// The name of a key, escaped and shortened so that it fits into a report.
pub(super) fn name(key: &[u8]) -> String {
    plain_text::cut(&Printable(key).to_string(), MAX_NAME_LENGTH)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_escaped_and_cut_off() {
        assert_eq!(name(b"/a\x1b[2J\xff"), r"/a\x1b[2J\xff");
        let long = name(&[0; 1000]);
        assert_eq!((long.len(), long.ends_with('…')), (256, true));
    }
}

//! Counts the keys by their verdict. A report names only the first few keys of
//! each group, so its size is bounded. This module does no I/O.

use api::v1alpha1 as status;
use etcd_backup::keys::{Printable, Selection};
use steward_proto::v1::{KeyGroup, KeysPreview, RestoreKeysResult};

use super::{
    cautions::{cautions, is_of_kubernetes},
    limits::database_bytes,
    source::Source,
    verdict::{Entry, Mode, Verdict},
};

const MAX_NAMES: usize = 20;
const MAX_NAME_LENGTH: usize = 256;
/// Each of these needs a decision, so more of them are named.
const MAX_PROBLEMS: usize = 200;

#[derive(Debug, Default)]
pub(super) struct Report {
    result: RestoreKeysResult,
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
        let KeyGroup { count, names } = group.get_or_insert_default();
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
        self.result.deleted.get_or_insert_default().count += deleted_before;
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
        preview: KeysPreview,
        selection: &Selection,
        mode: Mode,
        source: &Source,
    ) -> RestoreKeysResult {
        let cautions = cautions(selection, mode, self.has_kubernetes_objects);
        RestoreKeysResult {
            preview: Some(preview),
            warnings: bounded_warnings(&[cautions, source.warnings.clone()].concat()),
            ..self.result
        }
    }
}

/// As many warnings as fit into the status of a task.
pub(super) fn bounded_warnings(warnings: &[String]) -> Vec<String> {
    let first = warnings.iter().take(status::RestoreKeysResult::MAX_WARNINGS);
    first
        .map(|warning| cut(warning, status::RestoreKeysResult::MAX_WARNING_LENGTH))
        .collect()
}

/// Keeps the first names of each group, so that the result fits into a response. A restore of objects names them all.
pub(crate) fn shorten(result: &mut RestoreKeysResult) {
    let RestoreKeysResult {
        created,
        overwritten,
        repaired,
        identical,
        different,
        problems,
        ..
    } = result;
    let groups = [created, overwritten, repaired, identical, different].map(|group| (group, MAX_NAMES));
    for (group, most) in groups.into_iter().chain([(problems, MAX_PROBLEMS)]) {
        if let Some(group) = group {
            group.names.truncate(most);
        }
    }
}

/// The name of a key, escaped and shortened so that it fits into a report.
pub(super) fn name(key: &[u8]) -> String {
    cut(&Printable(key).to_string(), MAX_NAME_LENGTH)
}

fn cut(text: &str, max_bytes: usize) -> String {
    if text.len() <= max_bytes {
        return text.to_owned();
    }
    format!(
        "{}…",
        &text[..text.floor_char_boundary(max_bytes - '…'.len_utf8())]
    )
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

//! What `keys restore` and `objects restore` print, before and after they write.

use std::{
    collections::BTreeMap,
    io::{self, Write},
};

use etcd_backup::{cli::Report, restore::RestorePoint};
use serde::Serialize;
use steward_proto::v1::{KeyGroup, RestoreKeysResult};

use crate::key_restore::{KeyRestore, Mode, Subject};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct KeysReport {
    #[serde(skip)]
    is_exact: bool,
    /// "key" or "object".
    #[serde(skip)]
    noun: &'static str,
    #[serde(skip)]
    is_undelete: bool,
    /// False for a preview.
    written: bool,
    /// The revision that the keys are taken from. For deleted objects, the last one that was searched.
    source_revision: i64,
    /// The cluster's revision at the preview, which has the values that are overwritten.
    pub(super) cluster_revision: i64,
    created: Group,
    overwritten: Group,
    deleted: Group,
    different: Group,
    leased: Group,
    changed: Group,
    identical: Group,
    /// For objects: how many of each kind are written.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    kinds: BTreeMap<String, i64>,
    /// For objects: those that can't come back as they were, with a sentence in place of each name.
    #[serde(skip_serializing_if = "Group::is_empty")]
    problems: Group,
    warnings: Vec<String>,
    /// See [`Self::undo`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) undo: Option<String>,
}

#[derive(Serialize)]
struct Group {
    count: i64,
    /// The first keys, escaped.
    names: Vec<String>,
}

impl KeysReport {
    pub(super) fn new(result: &RestoreKeysResult, restore: &KeyRestore, written: bool) -> Self {
        let group = |group: &Option<KeyGroup>| {
            let KeyGroup { count, names } = group.clone().unwrap_or_default();
            Group { count, names }
        };
        let preview = result.preview.clone().unwrap_or_default();
        Self {
            is_exact: restore.mode == Mode::Exact,
            noun: match restore.subject {
                Subject::Keys(_) => "key",
                Subject::Objects(_) => "object",
            },
            is_undelete: restore.point == RestorePoint::Latest,
            written,
            source_revision: preview.source_revision,
            cluster_revision: preview.revision,
            created: group(&result.created),
            overwritten: group(&result.overwritten),
            deleted: group(&result.deleted),
            different: group(&result.different),
            leased: group(&result.leased),
            changed: group(&result.changed),
            identical: group(&result.identical),
            kinds: result.kinds.clone().into_iter().collect(),
            problems: group(&result.problems),
            warnings: result.warnings.clone(),
            undo: None,
        }
    }

    fn writes(&self) -> i64 {
        self.created.count + self.overwritten.count
    }

    pub(super) fn changes(&self) -> i64 {
        self.writes() + self.deleted.count
    }

    pub(super) fn loses_values(&self) -> bool {
        self.overwritten.count + self.deleted.count > 0
    }

    pub(super) fn is_inexact(&self) -> bool {
        self.is_exact && self.changed.count > 0
    }

    /// Says which flags bring back the overwritten or deleted values, which are stored in `timeline`.
    pub(super) fn undo(&self, timeline: Option<&str>) -> String {
        let timeline = timeline.map_or_default(|id| format!("--timeline {id} "));
        let revision = self.cluster_revision;
        if self.is_exact {
            format!("to undo this restore, run the command again with {timeline}--exact --at rev:{revision}")
        } else {
            format!(
                "to put the overwritten values back, run the command again with {timeline}--overwrite --at \
                 rev:{revision}"
            )
        }
    }

    /// Where the values come from, such as "revision 5".
    fn origin(&self) -> String {
        if self.is_undelete {
            return "before the deletion".to_owned();
        }
        format!("revision {}", self.source_revision)
    }

    /// Prints the preview and its consequence to standard error.
    pub(super) fn show_for_consent(&self, url: &str) {
        let (mut lines, noun) = (self.preview(), self.noun);
        let loss = match self.deleted.count {
            0 => String::new(),
            count => format!(", and {} will be deleted", terminal::counted(count, noun)),
        };
        lines.push(format!(
            "In the running etcd at {url}, {} will be restored from {}{loss}. This isn't atomic: clients \
             see the changes one after another. Any {noun} that changes from now on is left alone.",
            terminal::counted(self.writes(), noun),
            self.origin()
        ));
        note(&lines.join("\n"));
    }

    fn preview(&self) -> Vec<String> {
        let mut lines = [
            self.created.lines("Missing, to be created"),
            self.overwritten
                .lines("With a different value, to be overwritten"),
            self.deleted.lines("Created later, to be deleted"),
            self.different
                .lines("With a different value, left alone without --overwrite"),
            self.left_alone(),
        ]
        .concat();
        if self.identical.count > 0 {
            lines.push(format!("Already identical: {}", self.identical.count));
        }
        if !self.kinds.is_empty() {
            let counts = self.kinds.iter().map(|(kind, count)| format!("{kind} {count}"));
            lines.push(format!(
                "To be written, by kind: {}",
                counts.collect::<Vec<_>>().join(", ")
            ));
        }
        lines.extend(self.warnings.iter().map(|warning| format!("warning: {warning}")));
        lines
    }

    fn left_alone(&self) -> Vec<String> {
        let leased = self.leased.lines("Attached to a lease, left alone");
        let changed = self.changed.lines("Changed meanwhile, left alone");
        [
            leased,
            changed,
            self.problems.lines("Can't be restored exactly as they were"),
        ]
        .concat()
    }
}

impl Group {
    fn is_empty(&self) -> bool {
        self.count == 0
    }

    fn lines(&self, title: &str) -> Vec<String> {
        let more = self.count.unsigned_abs().saturating_sub(self.names.len() as u64);
        let title = (self.count > 0).then(|| format!("{title}: {}", self.count));
        let names = self.names.iter().map(|name| format!("  {name}"));
        let more = (more > 0).then(|| format!("  and {more} more"));
        title.into_iter().chain(names).chain(more).collect()
    }
}

impl Report for KeysReport {
    fn table(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut lines = if self.written {
            self.left_alone()
        } else {
            self.preview()
        };
        if self.written {
            let deleted = match self.deleted.count {
                0 => String::new(),
                count => format!(", and deleted {count}"),
            };
            lines.push(format!(
                "wrote {} from {}{deleted}",
                terminal::counted(self.writes(), self.noun),
                self.origin()
            ));
        } else if self.changes() == 0 {
            lines.push("There is nothing to write.".to_owned());
        }
        lines.extend(self.undo.clone());
        writeln!(out, "{}", lines.join("\n"))
    }
}

#[expect(clippy::print_stderr, reason = "standard output has only the result")]
pub(super) fn note(text: &str) {
    eprintln!("{}", terminal::escape(text));
}

/// Prints a question, after which the user types the answer on the same line.
#[expect(clippy::print_stderr, reason = "standard output has only the result")]
pub(super) fn prompt(question: &str) {
    eprint!("{question} ");
}

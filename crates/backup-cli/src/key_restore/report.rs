//! What `keys restore` and `objects restore` print, before and after they write.

use std::io::{self, Write};

use etcd_backup::key_restore::Summary;
use kube_objects::undelete::Accident;
use restore_preview::{NOT_AS_THEY_WERE, Preview};
use serde::Serialize;

use crate::output::Report;
pub(super) use terminal::note;

use etcd_backup::key_restore::{KeyRestore, Mode};

/// How many accidents a refusal lists. `objects log --deleted` lists all.
const MAX_CHOICES: usize = 10;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct KeysReport {
    #[serde(skip)]
    is_exact: bool,
    /// Whether the keys come from a file, so that nothing is known about backups of the values that are overwritten.
    #[serde(skip)]
    is_from_file: bool,
    /// False for a preview.
    written: bool,
    /// The cluster's revision at the preview, which has the values that are overwritten.
    pub(super) cluster_revision: i64,
    #[serde(flatten)]
    pub(super) keys: Preview,
    warnings: Vec<String>,
    /// The warnings that the preview has printed already.
    #[serde(skip)]
    known_warnings: Vec<String>,
    /// See [`Self::undo`].
    #[serde(skip_serializing_if = "Option::is_none")]
    undo: Option<String>,
}

impl KeysReport {
    pub(super) fn new(summary: Summary, restore: &KeyRestore) -> Self {
        Self {
            is_exact: restore.mode == Mode::Exact,
            is_from_file: restore.site.store().is_none(),
            written: false,
            cluster_revision: summary.consent.revision,
            keys: summary.keys,
            warnings: summary.warnings,
            known_warnings: Vec::new(),
            undo: None,
        }
    }

    /// The report of the writes that have followed a `preview`.
    pub(super) fn after(self, preview: Self, undo: Option<String>) -> Self {
        Self {
            written: true,
            known_warnings: preview.warnings,
            undo,
            ..self
        }
    }

    /// Why the cluster isn't as the user has asked, and won't be after the writes of a preview.
    pub(super) fn failure(&self) -> Option<&'static str> {
        if !self.written {
            self.keys.refusal()
        } else if !self.keys.problems.is_empty() {
            Some(NOT_AS_THEY_WERE)
        } else if self.is_exact && !self.keys.changed.is_empty() {
            Some(
                "clients have changed keys after the preview, so the keys under the prefix don't match the \
                 restore point exactly: stop the clients, and run the command again",
            )
        } else {
            self.keys.refusal().filter(|_| self.keys.changes_nothing())
        }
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

    /// Prints the preview and its consequence to standard error.
    pub(super) fn show_for_consent(&self, url: &str) {
        let mut lines = self.preview();
        lines.push(self.keys.consequence(&format!("etcd at {url}")));
        if self.is_from_file && self.keys.loses_values() {
            lines.push(
                "The present values aren't saved first, because --db names no store for them.".to_owned(),
            );
        }
        lines.iter().map(String::as_str).for_each(note);
    }

    fn preview(&self) -> Vec<String> {
        let lines = self.keys.lines();
        lines
            .iter()
            .map(ToString::to_string)
            .chain(self.new_warnings())
            .collect()
    }

    fn new_warnings(&self) -> impl Iterator<Item = String> {
        let new = self
            .warnings
            .iter()
            .filter(|warning| !self.known_warnings.contains(warning));
        new.map(|warning| format!("warning: {warning}"))
    }
}

impl Report for KeysReport {
    fn table(&self, out: &mut dyn Write) -> io::Result<()> {
        let keys = &self.keys;
        let mut lines = if self.written {
            keys.left_alone().iter().map(ToString::to_string).collect()
        } else {
            self.preview()
        };
        if self.written {
            lines.extend(self.new_warnings());
            let deleted = match keys.deleted.count {
                0 => String::new(),
                count => format!(", and deleted {count}"),
            };
            let written = plain_text::counted(keys.writes(), keys.noun());
            lines.push(format!("wrote {written} from {}{deleted}", keys.origin()));
        } else if keys.changes_nothing() {
            lines.push(keys.nothing_to_write().to_owned());
        }
        lines.extend(self.undo.clone());
        lines.iter().try_for_each(|line| writeln!(out, "{line}"))
    }
}

/// Lists the accidents that could be meant, and asks for one of them.
pub(super) fn choices(accidents: &[Accident]) -> String {
    for accident in accidents.iter().take(MAX_CHOICES) {
        note(&format!(
            "--at rev:{}  before {:.0}, when the deletion of {} began with {}",
            accident.revision_before,
            accident.time,
            plain_text::counted(accident.objects, "object"),
            accident.first_object,
        ));
    }
    format!(
        "{} deletions could be meant, so nothing was written: name the objects, or add the --at of the one to \
         undo. That also restores the selected objects that were deleted later",
        accidents.len()
    )
}

/// Prints a question, after which the user types the answer on the same line.
#[expect(clippy::print_stderr, reason = "standard output has only the result")]
pub(super) fn prompt(question: &str) {
    eprint!("{question} ");
}

//! The questions about a fleet in its table: what each Etcd would lose, and how far an update has come. Pure.

use std::collections::BTreeMap;

use api::fleet::{BackupState, UpdateState};
use jiff::Timestamp;

use crate::{
    output::{
        age, or_dash,
        page::{Page, Span, Tone},
    },
    report::Report,
};

/// The column by which the table is sorted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum SortBy {
    Loss,
    Update,
}

impl SortBy {
    /// Puts the worst first. Etcds that are alike keep their order.
    pub(super) fn sort(self, reports: &mut [&Report]) {
        match self {
            Self::Loss => reports.sort_by_key(|report| (report.backup_state, lost_since(report))),
            Self::Update => reports.sort_by_key(|report| report.update_state),
        }
    }
}

/// The time of the last backup says nothing about the loss of an Etcd in any other state.
fn lost_since(report: &Report) -> Option<Timestamp> {
    report
        .last_backup_time
        .filter(|_| report.backup_state == BackupState::Trailing)
}

fn backup_tone(state: BackupState) -> Tone {
    match state {
        BackupState::NoStore | BackupState::NoBackup | BackupState::Unknown => Tone::Warning,
        BackupState::Trailing | BackupState::Complete => Tone::Plain,
    }
}

fn update_tone(state: UpdateState) -> Tone {
    match state {
        UpdateState::Failed | UpdateState::Blocked => Tone::Bad,
        UpdateState::Halted | UpdateState::Unknown => Tone::Warning,
        UpdateState::Updating | UpdateState::Pending => Tone::Advice,
        UpdateState::Hibernated | UpdateState::Updated => Tone::Plain,
    }
}

/// The cells of the columns `WOULD LOSE` and `UPDATE`.
pub(super) fn cells(report: &Report, now: Timestamp) -> [Span; 2] {
    let loss = match report.backup_state {
        BackupState::NoStore | BackupState::NoBackup => "everything".to_owned(),
        BackupState::Unknown => "unknown".to_owned(),
        BackupState::Trailing => or_dash(lost_since(report).map(|time| age(time, now))),
        BackupState::Complete => "nothing".to_owned(),
    };
    [
        backup_tone(report.backup_state).of(loss),
        update_tone(report.update_state).of(report.update_state.as_str()),
    ]
}

/// Adds a line for each question, with the number of Etcds in each state.
pub(super) fn add_counts(page: &mut Page, reports: &[&Report]) {
    let backups = reports.iter().map(|report| report.backup_state);
    page.line(&counts("Backups", backups, BackupState::as_str, backup_tone));
    let updates = reports.iter().map(|report| report.update_state);
    page.line(&counts("Update", updates, UpdateState::as_str, update_tone));
}

fn counts<S: Copy + Ord>(
    title: &str,
    states: impl Iterator<Item = S>,
    name: fn(S) -> &'static str,
    tone: fn(S) -> Tone,
) -> Vec<Span> {
    let mut totals: BTreeMap<S, usize> = BTreeMap::new();
    for state in states {
        *totals.entry(state).or_default() += 1;
    }
    let mut line = vec![Tone::Faint.of(format!("{title:9}"))];
    line.extend(
        totals
            .into_iter()
            .map(|(state, total)| tone(state).of(format!("{total} {}   ", name(state)))),
    );
    line
}

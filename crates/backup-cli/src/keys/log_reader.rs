//! Reads a log from a store or a file, and prints what the logs of keys and of objects have in common.

use std::{fmt, sync::Arc};

use etcd_backup::{
    keys::{self, KeySource, LogItem, Note, Query, SnapshotFile, Span},
    restore::{Backups, ChainError, Refusal, Rules},
};
use etcd_storage::{keys::log_of_full, object::RestoreTarget};
use jiff::Timestamp;
use snapstore::{SnapshotName, SnapshotStore};
use user_input::time_flags::{self, RestorePoint};

use super::{
    printer::{Printer, note, unreadable},
    source::{SourceArgs, file_target},
};
use crate::{error::CliError, exit::Exit, output::Format, progress::ProgressBar};

#[derive(Debug, clap::Args)]
pub(crate) struct SpanArgs {
    /// Only changes after this revision, time or snapshot, or within a duration like 1h.
    #[arg(long, value_name = "POINT", value_parser = time_flags::since)]
    since: Option<RestorePoint>,
    /// Only changes up to this revision, time or snapshot.
    #[arg(long, value_name = "POINT", value_parser = time_flags::point)]
    until: Option<RestorePoint>,
    /// Only deletions.
    #[arg(long)]
    pub(crate) deleted: bool,
}

/// Turns the items of a log into lines.
pub(crate) trait LogSink: Send + 'static {
    fn add(&mut self, item: LogItem) -> Result<(), CliError>;

    /// Prints what is left. This is also called after an error, so that what was found isn't lost.
    async fn finish(self, source: &SourceArgs, is_complete: bool) -> Result<Exit, CliError>;
}

pub(crate) async fn read(
    args: &SourceArgs,
    span: &SpanArgs,
    query: Query,
    mut sink: impl LogSink,
) -> Result<Exit, CliError> {
    let (source, points) = (args.open()?, [span.since.as_ref(), span.until.as_ref()]);
    let [since, until] = points.map(|point| match source {
        KeySource::File(_) => file_target(point),
        KeySource::Store(_) => bound(point),
    });
    let span = Span {
        since: since?,
        until: until?,
    };
    if ![RestoreTarget::Latest, span.until].contains(&span.since) && keys::precedes(span.until, span.since) {
        return Err(CliError::Usage("--since is later than --until".to_owned()));
    }
    let (read, sink) = match source {
        KeySource::File(file) => (of_file(&file, span, &query, &mut sink).await, sink),
        KeySource::Store(store) => {
            let rules = rules_of_span(args, &store, points).await?;
            let work = move || {
                (
                    keys::log(&store, rules, span, &query, &mut |item| sink.add(item)),
                    sink,
                )
            };
            tokio::task::spawn_blocking(work).await?
        }
    };
    let finished = sink.finish(args, read.is_ok()).await;
    read.and(finished)
}

/// The name of a snapshot stands for its timeline too.
async fn rules_of_span(
    args: &SourceArgs,
    store: &Arc<SnapshotStore>,
    points: [Option<&RestorePoint>; 2],
) -> Result<Rules, CliError> {
    let mut picked: Option<(Rules, Option<String>)> = None;
    for point in points
        .into_iter()
        .flatten()
        .filter(|point| matches!(point, RestorePoint::Snapshot(_)))
    {
        let rules = args.rules(Some(point));
        let mut backups = Backups::open(store, rules.clone()).await?;
        // Only the plan tells that the store lacks the snapshot. Any damage is for the log to show.
        if let Err(
            missing @ Refusal::NoChain {
                cause: ChainError::NoSuchSnapshot(_),
                ..
            },
        ) = backups.plan().await
        {
            return Err(missing.into());
        }
        let timeline = backups.chosen_timeline().await?;
        if picked.is_some_and(|(_, of_since)| of_since != timeline) {
            return Err(CliError::Usage(
                "the snapshots of --since and --until belong to different timelines: give times instead, or read \
                 each timeline by itself with --timeline"
                    .to_owned(),
            ));
        }
        picked = Some((rules, timeline));
    }
    Ok(picked.map_or_else(|| args.rules(None), |(rules, _)| rules))
}

fn bound(point: Option<&RestorePoint>) -> Result<RestoreTarget, CliError> {
    Ok(match point {
        None | Some(RestorePoint::Latest) => RestoreTarget::Latest,
        Some(RestorePoint::Time(time)) => RestoreTarget::Time(*time),
        Some(RestorePoint::Revision(revision)) => RestoreTarget::Revision(*revision),
        Some(RestorePoint::Snapshot(name)) => {
            let parsed = name.parse::<SnapshotName>();
            RestoreTarget::Revision(
                parsed
                    .map_err(|error| CliError::Usage(format!("{name}: {error}")))?
                    .last_revision,
            )
        }
    })
}

async fn of_file(
    file: &SnapshotFile,
    span: Span,
    query: &Query,
    sink: &mut impl LogSink,
) -> Result<(), CliError> {
    let Some(wanted) = span.clamp(0, i64::MAX) else {
        return Ok(());
    };
    let read = query.read(file.chain()?, move |chain, options, progress| {
        log_of_full(chain, wanted.from..=wanted.to, options, progress)
    });
    let log = read.await?;
    let revision = log.revisions.start() - 1;
    for entry in log {
        sink.add(LogItem::Change(entry.map_err(unreadable)?))?;
    }
    if wanted.from <= revision {
        sink.add(LogItem::Note(Note::Beginning { revision }))?;
    }
    Ok(())
}

/// Standard output for a log.
pub(crate) struct LogPrinter {
    pub(crate) out: Printer,
    pub(crate) format: Format,
    has_changes: bool,
    exit: Exit,
}

impl LogPrinter {
    pub(crate) fn new(bar: Arc<ProgressBar>, format: Format) -> Self {
        Self {
            out: Printer::beside(bar),
            format,
            has_changes: false,
            exit: Exit::Done,
        }
    }

    pub(crate) fn json(&mut self, change: &impl serde::Serialize) -> Result<(), CliError> {
        self.has_changes = true;
        self.out.json(change)
    }

    /// Prints a row of the table. `heading` and `rest` contain the columns after the revision, and must be escaped.
    pub(crate) fn row(
        &mut self,
        heading: fmt::Arguments<'_>,
        (time, revision): (Option<Timestamp>, i64),
        rest: fmt::Arguments<'_>,
        not_before: Option<Timestamp>,
    ) -> Result<(), CliError> {
        if !std::mem::replace(&mut self.has_changes, true) {
            self.out
                .line(format_args!("{:24}  {:>10}  {heading}", "TIME", "REVISION"))?;
        }
        let time = time.map_or_else(|| "-".to_owned(), |time| format!("{time:.3}"));
        let late = not_before.map(|time| format!(" (received late; the change was made after {time:.0})"));
        let late = late.unwrap_or_default();
        self.out
            .line(format_args!("{time:24}  {revision:>10}  {rest}{late}"))
    }

    pub(crate) fn note(&mut self, note: &Note) -> Result<(), CliError> {
        if matches!(note, Note::Unusable(_)) {
            self.exit = Exit::Damaged;
        }
        let text = match self.format {
            Format::Json => serde_json::json!(note).to_string(),
            Format::Table => format!("-- {note}"),
        };
        self.out.line(format_args!("{text}"))
    }

    /// Prints `if_empty` if the log contains no change.
    pub(crate) fn finish(mut self, if_empty: Option<&str>) -> Result<Exit, CliError> {
        self.out.flush()?;
        if let Some(text) = if_empty.filter(|_| !self.has_changes) {
            note(text);
        }
        Ok(self.exit)
    }
}

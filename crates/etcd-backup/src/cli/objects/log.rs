//! `objects log`: the changes of objects, newest first.

use std::collections::BTreeSet;

use jiff::Timestamp;
use kube_storage::{Metadata, Selector, Unreadable};
use serde::Serialize;

use super::{SelectorArgs, selection};
use crate::{
    cli::{
        error::CliError,
        exit::Exit,
        keys::{
            log_reader::{LogPrinter, LogSink, SpanArgs, read},
            source::SourceArgs,
        },
        output::{Format, Output},
    },
    keys::{LogEntry, LogItem},
};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    objects: SelectorArgs,
    #[command(flatten)]
    span: SpanArgs,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    output: Output,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ChangeView<'a> {
    r#type: &'static str,
    revision: i64,
    time: Option<Timestamp>,
    /// Set if the change was received late.
    not_before: Option<Timestamp>,
    kind: String,
    namespace: Option<String>,
    name: String,
    /// The field managers that may have written.
    managers: BTreeSet<&'a str>,
    encrypted: bool,
}

pub(super) async fn run(args: Args) -> Result<Exit, CliError> {
    let selector = args.objects.resolve(&args.source, None).await?;
    let (mut query, bar) = args.source.query(selection(&selector));
    query.options.logs_values = true;
    let lines = Lines {
        log: LogPrinter::new(bar, args.output.format),
        only_deletions: args.span.deleted,
        selector,
    };
    read(&args.source, &args.span, query, lines).await
}

struct Lines {
    log: LogPrinter,
    only_deletions: bool,
    selector: Selector,
}

impl LogSink for Lines {
    fn add(&mut self, item: LogItem) -> Result<(), CliError> {
        match item {
            LogItem::Change(entry) => self.print(&entry),
            LogItem::Snapshot { .. } => self.log.out.flush(),
            LogItem::Note(note) => self.log.note(&note),
        }
    }

    fn finish(self, is_complete: bool) -> Result<Exit, CliError> {
        let if_empty = format!(
            "the backups contain no matching change to these objects{}",
            self.selector.near_names()
        );
        self.log.finish(is_complete.then_some(&if_empty))
    }
}

impl Lines {
    fn print(&mut self, entry: &LogEntry) -> Result<(), CliError> {
        let metadata = Metadata::decode(&entry.value);
        let is_terminating = metadata
            .as_ref()
            .is_ok_and(|metadata| metadata.deleted_at().is_some());
        let id = self.selector.registry().id(&entry.key);
        let Some(id) = id.filter(|_| !self.only_deletions || entry.is_deletion || is_terminating) else {
            return Ok(());
        };
        // A request to delete leaves no field manager, so the newest one would be blamed wrongly.
        let written = metadata.as_ref().ok().filter(|_| !is_terminating);
        let change = ChangeView {
            r#type: match entry {
                LogEntry {
                    is_deletion: true, ..
                } => "delete",
                _ if is_terminating => "terminate",
                LogEntry {
                    is_creation: true, ..
                } => "create",
                _ => "update",
            },
            revision: entry.revision,
            time: entry.time(),
            not_before: entry.not_before(),
            kind: id.kind(),
            namespace: id.namespace,
            name: id.name,
            managers: written.map_or_default(|metadata| metadata.writers(entry.time())),
            encrypted: matches!(metadata, Err(Unreadable::Encrypted { .. })),
        };
        if self.log.format == Format::Json {
            return self.log.json(&change);
        }
        let managers = match Vec::from_iter(change.managers).join(",") {
            _ if change.encrypted => "(encrypted)".to_owned(),
            none if none.is_empty() => "-".to_owned(),
            names => names,
        };
        let namespace = change.namespace.as_deref().unwrap_or("-");
        self.log.row(
            format_args!("{}", columns(["VERB", "KIND", "NAMESPACE", "NAME", "MANAGER"])),
            (change.time, change.revision),
            format_args!(
                "{}",
                columns([change.r#type, &change.kind, namespace, &change.name, &managers])
            ),
            change.not_before,
        )
    }
}

/// The widths are fixed, because lines are printed before later ones are read.
fn columns([verb, kind, namespace, name, managers]: [&str; 5]) -> String {
    terminal::escape_line(&format!(
        "{verb:9}  {kind:21}  {namespace:15}  {name:28}  {managers}"
    ))
}

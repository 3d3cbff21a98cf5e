//! `keys get`: the value of one key at a point.

use std::io::{self, IsTerminal as _};

use etcd_backup::keys::{Printable, Selection, parse_key};
use serde::Serialize;
use user_input::time_flags::{self, RestorePoint};

use super::{
    printer::{KeyView, Printer, VersionView, note, unreadable},
    source::SourceArgs,
};
use crate::{
    error::CliError,
    exit::Exit,
    output::{Format, Output},
};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The key. Write \xNN for any byte, and \\ for a backslash.
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    key: String,
    /// A revision, a time, or the name of a snapshot. By default the newest state.
    #[arg(long, value_name = "POINT", value_parser = time_flags::point)]
    at: Option<RestorePoint>,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    output: Output,
}

#[derive(Serialize)]
struct Found {
    /// Of the point.
    revision: i64,
    #[serde(flatten)]
    key: KeyView,
    #[serde(flatten)]
    version: VersionView,
}

pub(super) async fn run(args: Args) -> Result<Exit, CliError> {
    let key = parse_key(&args.key);
    let (mut keys, caveats) = args
        .source
        .state(Selection::Key(key.clone()), args.at.as_ref())
        .await?;
    for caveat in caveats {
        note(&caveat);
    }
    let revision = keys.revision();
    let Some((_, version)) = keys.next().transpose().map_err(unreadable)? else {
        let key = Printable(&key).to_string();
        return Err(CliError::NoSuchKey { key, revision });
    };
    let mut out = Printer::default();
    match args.output.format {
        Format::Json => out.json(&Found {
            revision,
            key: KeyView::new(&key),
            version: VersionView::new(&version),
        })?,
        Format::Table if io::stdout().is_terminal() => {
            let text = plain_text::escape(&String::from_utf8_lossy(&version.value));
            out.bytes(format!("{text}\n").as_bytes())?;
        }
        Format::Table => out.bytes(&version.value)?,
    }
    out.flush().map(|()| Exit::Done)
}

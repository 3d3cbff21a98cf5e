//! `keys diff`: the keys that differ between two points.

use etcd_storage::keys::{Difference, Differences};
use serde::Serialize;
use user_input::time_flags::{self, Point};

use super::{
    printer::{KeyView, Printer, VersionView, note, unreadable, value_size},
    source::{SnapshotFile, Source, SourceArgs, caveats},
};
use crate::{
    cli::{error::CliError, exit::Exit, output::Format},
    keys::{self, Printable, Selection, Version, parse_key},
    restore::Backups,
};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// What the keys begin with. Write \xNN for any byte, and \\ for a backslash. By default all keys.
    #[arg(id = "PREFIX", default_value = "", hide_default_value = true)]
    prefix: String,
    /// A revision, a time, or the name of a snapshot.
    #[arg(long, value_name = "POINT", value_parser = time_flags::point)]
    from: Point,
    /// The other point. By default the newest state.
    #[arg(long, value_name = "POINT", value_parser = time_flags::point)]
    to: Option<Point>,
    #[command(flatten)]
    source: SourceArgs,
}

#[derive(Serialize)]
struct DifferenceView {
    r#type: &'static str,
    #[serde(flatten)]
    key: KeyView,
    from: Option<VersionView>,
    to: Option<VersionView>,
}

const KINDS: [&str; 3] = ["added", "deleted", "changed"];

pub(super) async fn run(args: Args) -> Result<Exit, CliError> {
    let (differences, caveats) = read(&args).await?;
    let (mut out, [earlier, later], mut counts) = (Printer::default(), differences.revisions, [0_u64; 3]);
    for difference in differences {
        let Difference { key, from, to } = difference.map_err(unreadable)?;
        let kind = match (&from, &to) {
            (None, _) => 0,
            (_, None) => 1,
            _ => 2,
        };
        if args.source.output.format == Format::Json {
            out.json(&DifferenceView {
                r#type: KINDS[kind],
                key: KeyView::new(&key),
                from: from.as_ref().map(VersionView::new),
                to: to.as_ref().map(VersionView::new),
            })?;
        } else {
            if counts == [0; 3] {
                out.line(format_args!("{:7}  {:>11}  {:>11}  KEY", "CHANGE", "FROM", "TO"))?;
            }
            let [from, to] = [from, to].map(|version| size(version.as_ref()));
            out.line(format_args!(
                "{:7}  {from:>11}  {to:>11}  {}",
                KINDS[kind],
                Printable(&key)
            ))?;
        }
        counts[kind] += 1;
    }
    out.flush()?;
    let [added, deleted, changed] = counts;
    note(&format!(
        "from revision {earlier} to {later}: {added} added, {deleted} deleted, {changed} changed"
    ));
    for caveat in caveats {
        note(&caveat);
    }
    Ok(Exit::Done)
}

fn size(version: Option<&Version>) -> String {
    version.map_or_else(
        || "-".to_owned(),
        |version| value_size(version.value.len() as u64),
    )
}

async fn read(args: &Args) -> Result<(Differences, Vec<String>), CliError> {
    let (query, _bar) = args.source.query(Selection::Prefix(parse_key(&args.prefix)));
    let (from, to) = (Some(&args.from), args.to.as_ref());
    match args.source.open()? {
        Source::File(file) => {
            let (from, to) = (SnapshotFile::target(from)?, SnapshotFile::target(to)?);
            if keys::precedes(from, to) {
                return Ok((query.differences(file.chain()?, [from, to]).await?, Vec::new()));
            }
            let earlier = query.state(file.chain()?, from).await?;
            let later = query.state(file.chain()?, to).await?;
            Ok((Differences::between(earlier, later), Vec::new()))
        }
        Source::Store(store) => {
            let mut earlier = Backups::open(&store, args.source.rules(from)).await?;
            let mut later = Backups::open(&store, args.source.rules(to)).await?;
            let (plans, differences) = keys::between(&mut earlier, &mut later, &query).await?;
            let mut all = caveats(&earlier, from, &plans[0], differences.revisions[0]);
            let mut more = caveats(&later, to, &plans[1], differences.revisions[1]);
            more.retain(|caveat| !all.contains(caveat));
            all.append(&mut more);
            Ok((differences, all))
        }
    }
}

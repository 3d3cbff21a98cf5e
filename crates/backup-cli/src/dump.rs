//! `dump`: prints the records of a database, one per line.

use std::{
    io::{self, BufWriter, Write},
    path::PathBuf,
};

use etcd_backup::snapshot::file;
use etcd_storage::{bolt::Db, dump, mvcc::KeyValue};

use super::{
    error::{CliError, open_database},
    exit::Exit,
    output::Format,
};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    database: DatabaseArgs,
    /// Print one JSON object per line, or a table.
    #[arg(short = 'o', long = "output", value_enum, default_value_t = Format::Json)]
    format: Format,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct DatabaseArgs {
    /// The data directory of a stopped etcd.
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// A database file, or an uncompressed full snapshot.
    #[arg(long, value_name = "FILE")]
    db: Option<PathBuf>,
}

impl DatabaseArgs {
    fn path(self) -> PathBuf {
        let in_dir = self.data_dir.map(|dir| dir.join("member/snap/db"));
        in_dir.or(self.db).unwrap_or_default()
    }
}

pub(super) fn run(args: Args) -> Result<Exit, CliError> {
    let path = args.database.path();
    file::require_unpacked(&path)?;
    let db = match Db::from_file(open_database(&path)?) {
        Ok(db) => db,
        Err(error) => {
            let source = error.into();
            return Err(CliError::Database { path, source });
        }
    };
    let out = BufWriter::with_capacity(1 << 16, io::stdout().lock());
    let dumped = match args.format {
        Format::Json => dump::dump(&db, out),
        Format::Table => print_columns(&db, out),
    };
    dumped.map_err(|source| CliError::Database { path, source })?;
    Ok(Exit::Done)
}

/// Prints columns of fixed width: the records may not fit into memory, which a table that adapts to them
/// would need.
fn print_columns(db: &Db, mut out: impl Write) -> Result<(), dump::Error> {
    writeln!(
        out,
        "{:>12} {:>6} {:>12} {:>8} {:>16} {:>9}  KEY",
        "REVISION", "SUB", "CREATED", "VERSION", "LEASE", "BYTES"
    )?;
    dump::for_each_record(db, |at, value| {
        let no_record = || dump::Error::NoRecord(at.bytes().as_ref().to_vec());
        let record = KeyValue::parse(value).ok_or_else(no_record)?;
        let (main, sub, key) = (at.revision.main, at.revision.sub, record.key.escape_ascii());
        if at.tombstone {
            writeln!(out, "{main:>12} {sub:>6} {:>49}  {key}", "deleted")?;
            return Ok(());
        }
        let KeyValue {
            create_revision,
            version,
            lease,
            value,
            ..
        } = record;
        let bytes = value.len();
        writeln!(
            out,
            "{main:>12} {sub:>6} {create_revision:>12} {version:>8} {lease:>16x} {bytes:>9}  {key}"
        )?;
        Ok(())
    })?;
    Ok(out.flush()?)
}

//! `snapshot --once`: stores a full snapshot of a running etcd.

pub(super) mod continuous;
mod place;
mod scratch;

use std::{
    env,
    io::{self, Write},
    path::PathBuf,
};

use etcd_backup::full::StoreAhead;
use etcd_storage::compression::Compression;
use indicatif::HumanBytes;
use jiff::Timestamp;
use serde::Serialize;
use snapstore::{Body, Listing, SnapshotKind, SnapshotName, manifest::SnapshotMetadata, name::next_time};

use self::place::Place;
use super::{
    error::CliError,
    etcd::EtcdArgs,
    exit::Exit,
    output::{Report, SnapshotView},
    progress::ProgressBar,
    store::CommonArgs,
};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub common: CommonArgs,
    /// Take one full snapshot and exit.
    #[arg(long)]
    pub once: bool,
    #[command(flatten)]
    pub etcd: EtcdArgs,
    /// Folder that holds the compressed snapshot until it is uploaded.
    #[arg(long, value_name = "FOLDER", default_value_os_t = env::temp_dir())]
    pub temp_dir: PathBuf,
    /// Compression of the snapshots: none, gzip, zlib, lzw or zstd. etcd-backup-restore can read all but zstd.
    #[arg(long, value_name = "NAME", default_value_t)]
    pub compression: Compression,
    /// Mark the snapshot as the last one of its cluster.
    #[arg(long, requires = "once")]
    r#final: bool,
}

/// The time in the name of a new full snapshot. With that of another one at its revision it couldn't be stored, and with an
/// earlier one a restore wouldn't choose it.
pub(super) fn next_full_time(listing: &Listing, revision: i64) -> Timestamp {
    let names = listing.snapshots.iter().map(|stored| &stored.name);
    let rivals = names.filter(|name| name.kind == SnapshotKind::Full && name.last_revision == revision);
    rivals
        .map(|name| name.created_on)
        .max()
        .map_or_else(Timestamp::now, next_time)
}

pub(super) async fn run(args: Args) -> Result<Exit, CliError> {
    let store = args.common.store.open()?;
    let listing = store.list_newest().await?;
    let place = Box::pin(Place::find(&store, &listing, &args.etcd)).await?;
    let bar = ProgressBar::spinner("reading the snapshot");
    let spooled = args.etcd.fetch(args.compression, &args.temp_dir).await?;
    let revision = spooled.summary.revision;
    let time = next_full_time(&listing, revision);
    if place.stored_revision > revision {
        return Err(CliError::StoreAhead(StoreAhead {
            stored: place.stored_revision,
            cluster: revision,
        }));
    }
    bar.set_message("storing the snapshot".to_owned());
    let name = SnapshotName::full(revision, time, args.compression).with_final(args.r#final);
    let body = Body::from_file(spooled.file.path()).await;
    if let Some(record) = place.record.as_ref().filter(|_| place.is_new) {
        store.put_record(record).await?;
    }
    let record = place.record;
    let metadata = SnapshotMetadata {
        cluster_id: record.as_ref().map(|record| record.id.clone()),
        lineage: record.as_ref().map_or_default(|record| record.lineage.clone()),
        owner_since: record.as_ref().map(|record| record.since),
        record: record.filter(|record| record.states_place).map(Box::new),
        keys: spooled.summary.keys,
        scheduled: Some(false),
        database_sha256: Some(spooled.summary.sha256.to_string()),
        ..SnapshotMetadata::default()
    };
    let body = body
        .map_err(CliError::io("read the temporary snapshot file"))?
        .with_metadata(move || metadata);
    let stored = store.put(&name, body).await?;
    // The newest state is now this snapshot, whatever a copy into the store has left out.
    store.end_copies(&listing.unfinished_copies).await?;
    drop(bar);
    args.common.output.print(&SnapshotReport {
        snapshot: SnapshotView::new(&stored),
        db_size: spooled.summary.db_size,
        sha256: spooled.summary.sha256.to_string(),
    })?;
    Ok(Exit::Done)
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SnapshotReport {
    snapshot: SnapshotView,
    /// Bytes of the database, uncompressed.
    db_size: u64,
    /// SHA-256 of the database.
    sha256: String,
}

impl Report for SnapshotReport {
    fn table(&self, out: &mut dyn Write) -> io::Result<()> {
        let SnapshotView { name, size, .. } = &self.snapshot;
        let (size, database) = (HumanBytes(*size), HumanBytes(self.db_size));
        writeln!(out, "Stored {name} ({size}, database {database})")
    }
}

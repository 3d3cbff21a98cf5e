//! `snapshot --once`: stores a full snapshot of a running etcd.

use std::{
    env,
    io::{self, Write},
    path::PathBuf,
    sync::Arc,
};

use etcd_client::Member;
use etcd_storage::compression::Compression;
use indicatif::HumanBytes;
use jiff::Timestamp;
use serde::Serialize;
use snapstore::{
    Body, Listing, SnapshotKind, SnapshotName, SnapshotStore,
    manifest::SnapshotMetadata,
    name::next_time,
    timeline::{Record, Timeline},
};

use super::{
    error::CliError,
    etcd::EtcdArgs,
    exit::Exit,
    output::{Report, SnapshotView},
    progress::ProgressBar,
    store::CommonArgs,
};
use crate::{
    catalog::Catalog,
    etcd::{CALL_TIMEOUT, call},
    full::StoreAhead,
};

#[derive(Debug, clap::Args)]
pub struct Args {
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

/// Fails if the newest backups belong to another etcd's timeline, and no timeline in the store belongs to this etcd.
/// A snapshot taken with `--once` names no timeline, so a restore would mistake it for the other etcd's newest state.
async fn check_owner(store: &SnapshotStore, listing: &Listing, etcd: &EtcdArgs) -> Result<(), CliError> {
    let records = || listing.records.iter().filter_map(|stored| stored.record.as_ref());
    let last = listing
        .snapshots
        .iter()
        .rfind(|stored| stored.manifest.is_some() || stored.name.kind == SnapshotKind::Full);
    let Some(last) = last.filter(|_| records().next().is_some()) else {
        return Ok(());
    };
    // Damage in the store must not prevent a snapshot.
    let timeline = match store.metadata(last).await {
        Err(error) if error.is_retryable() => return Err(error.into()),
        metadata => metadata.ok().flatten().and_then(|metadata| metadata.cluster_id),
    };
    let Some(other) = records().find(|record| Some(&record.id) == timeline.as_ref()) else {
        return Ok(());
    };
    let endpoint = etcd.most_current().await?;
    #[expect(clippy::disallowed_methods, reason = "a member without a quorum gives snapshots too")]
    let list = async {
        call(
            "list the members",
            CALL_TIMEOUT,
            endpoint.connect().await?.member_list(),
        )
        .await
    };
    let listed = match list.await {
        Ok(listed) => listed,
        Err(error) => return Err(endpoint.diagnose(error).await.into()),
    };
    let cluster = listed.header().map(|header| format!("{:x}", header.cluster_id()));
    let peer_urls = || listed.members().iter().flat_map(Member::peer_urls);
    let is_own = |record: &Arc<Record>| {
        cluster
            .as_ref()
            .is_some_and(|id| *id == record.id || Some(id) == record.owner.cluster_id.as_ref())
            || peer_urls().any(|url| record.owner.peer_urls.contains(url))
    };
    if records().any(is_own) {
        return Ok(());
    }
    let owner = Timeline::of_record(Arc::clone(other)).owner();
    let cause =
        format!("the store contains the backups of another etcd ({owner}): choose another --store-prefix");
    Err(CliError::Other(cause.into()))
}

pub(super) async fn run(args: Args) -> Result<Exit, CliError> {
    let store = args.common.store.open()?;
    let listing = store.list_newest().await?;
    check_owner(&store, &listing, &args.etcd).await?;
    let bar = ProgressBar::spinner("reading the snapshot");
    let spooled = args.etcd.fetch(args.compression, &args.temp_dir).await?;
    let revision = spooled.summary.revision;
    let time = next_full_time(&listing, revision);
    // A restore would never choose this snapshot while the store has newer ones of another timeline.
    let newest = Catalog::new(listing).last_revision();
    if newest > revision {
        return Err(CliError::StoreAhead(StoreAhead {
            stored: newest,
            cluster: revision,
        }));
    }
    bar.set_message("storing the snapshot".to_owned());
    let name = SnapshotName::full(revision, time, args.compression).with_final(args.r#final);
    let body = Body::from_file(spooled.file.path()).await;
    let metadata = SnapshotMetadata {
        keys: spooled.summary.keys,
        scheduled: Some(false),
        database_sha256: Some(spooled.summary.sha256.to_string()),
        ..SnapshotMetadata::default()
    };
    let body = body
        .map_err(CliError::io("read the temporary snapshot file"))?
        .with_metadata(move || metadata);
    let stored = store.put(&name, body).await?;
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

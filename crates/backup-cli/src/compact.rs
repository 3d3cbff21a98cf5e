//! `compact`: makes one new full snapshot from the newest chain, without a running etcd.

mod job;
mod metadata;

use std::{
    io::{self, Write},
    path::PathBuf,
    sync::Arc,
};

use etcd_backup::{
    restore::{Backups, Damage, Purpose, UnusableSnapshot},
    verify::{Verdict, verify_snapshot},
};
use etcd_storage::compression::Compression;
use indicatif::HumanBytes;
use process_basics::job_report::{self, JobReport};
use serde::Serialize;
use snapstore::{SnapshotStore, StoredSnapshot};

use self::job::CompactionJob;
use super::{
    error::CliError,
    exit::Exit,
    interrupt::Interrupt,
    output::{Report, SnapshotView, write_job_report},
    store::CommonArgs,
};
use crate::TimelineArgs;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    pub(super) common: CommonArgs,
    #[command(flatten)]
    timeline: TimelineArgs,
    /// Folder for a temporary file, which grows to the size of the database in the old or the new full snapshot.
    #[arg(long, value_name = "FOLDER")]
    temp_dir: PathBuf,
    /// Keep the history after this revision. By default all history is dropped.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..))]
    revision: Option<i64>,
    /// Compression of the new snapshot: none, gzip, zlib, lzw or zstd. By default the same as the newest snapshot.
    #[arg(long, value_name = "NAME")]
    compression: Option<Compression>,
    /// Read the new snapshot back from the store, and delete it if it is damaged.
    #[arg(long)]
    verify: bool,
}

pub(super) async fn run(args: Args) -> Result<Exit, CliError> {
    let store = args.common.store.open()?;
    let listing = store.list_newest().await?;
    let rules = args.timeline.rules(Purpose::Check);
    let mut backups = Backups::of_listing(&store, listing.clone(), rules).await?;
    let interrupt = Interrupt::listen()?;
    tokio::fs::create_dir_all(&args.temp_dir)
        .await
        .map_err(CliError::io(format!("create {}", args.temp_dir.display())))?;
    let compacted = backups.run(|plan, chain| {
        let job = CompactionJob::new(&args, &store, &listing, plan, chain);
        let (store, plan, interrupt) = (&store, plan.clone(), interrupt.clone());
        async move {
            let metadata = metadata::of_compacted(store, &plan).await;
            tokio::task::spawn_blocking(move || job.run(metadata, &interrupt)).await?
        }
    });
    let compacted = interrupt.with_grace(compacted).await;
    let (plan, (made, stored)) = compacted.map_err(|error| error.advised(advice))?;
    if args.verify {
        read_back(&store, &stored).await?;
    }
    let report = CompactReport {
        snapshot: SnapshotView::new(&stored),
        compact_revision: made.compact_revision,
        records_kept: made.records_kept,
        records_dropped: made.records_dropped,
        db_size: made.db_size,
        sha256: made.sha256.to_string(),
        compacted: plan.names(),
        left_out: plan.left_out.clone(),
        warning: made.warnings.text(),
    };
    write_job_report(&report.for_job(plan.stored_size()));
    args.common.output.print(&report)?;
    Ok(Exit::Done)
}

async fn read_back(store: &Arc<SnapshotStore>, stored: &StoredSnapshot) -> Result<(), CliError> {
    let mut verdict = verify_snapshot(store, stored).await;
    if matches!(verdict, Verdict::Damaged { .. }) {
        // If only the download was bad, retention may have verified the snapshot, and deleted what it replaces.
        verdict = verify_snapshot(store, stored).await;
    }
    let reason = match verdict {
        Verdict::Intact { .. } => return Ok(()),
        Verdict::Unknown { reason, .. } => reason,
        Verdict::Damaged { reason } => {
            for object in [&stored.object].into_iter().chain(&stored.manifest) {
                store.delete(object).await?;
            }
            format!("{reason}; the snapshot was deleted")
        }
    };
    let name = stored.name.clone();
    Err(CliError::Unverified { name, reason })
}

fn advice(_: &Damage) -> String {
    "; to repair the backups, take a new full snapshot of the running cluster".to_owned()
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct CompactReport {
    /// The new snapshot.
    snapshot: SnapshotView,
    /// The history up to this revision was dropped.
    compact_revision: i64,
    records_kept: u64,
    records_dropped: u64,
    /// Bytes of the database, uncompressed.
    db_size: u64,
    /// SHA-256 of the database.
    sha256: String,
    /// The snapshots that it was made from.
    compacted: Vec<String>,
    /// Damaged snapshots that others replaced.
    left_out: Vec<UnusableSnapshot>,
    /// What was wrong with the full snapshot, without a loss of data.
    warning: Option<String>,
}

impl CompactReport {
    /// `chain_bytes`: the size of the objects that were compacted.
    fn for_job(&self, chain_bytes: u64) -> JobReport {
        JobReport::Compacted(job_report::Compacted {
            name: self.snapshot.name.clone(),
            revision: self.snapshot.last_revision,
            created: self.snapshot.created,
            db_bytes: self.db_size,
            replaced: self.compacted.len(),
            saved_bytes: chain_bytes.saturating_sub(self.snapshot.size),
        })
    }
}

impl Report for CompactReport {
    fn table(&self, out: &mut dyn Write) -> io::Result<()> {
        let SnapshotView { name, size, .. } = &self.snapshot;
        writeln!(
            out,
            "Stored {name} ({}, database {}), compacted at revision {}",
            HumanBytes(*size),
            HumanBytes(self.db_size),
            self.compact_revision
        )?;
        let from = plain_text::counted(self.compacted.len(), "snapshot");
        let (kept, dropped) = (
            plain_text::counted(self.records_kept, "record"),
            self.records_dropped,
        );
        writeln!(out, "Compacted {from}: kept {kept}, dropped {dropped}")?;
        for snapshot in &self.left_out {
            writeln!(out, "left out: {snapshot}")?;
        }
        if let Some(warning) = &self.warning {
            writeln!(
                out,
                "warning: {}: {warning}",
                self.compacted.first().map_or("", String::as_str)
            )?;
        }
        Ok(())
    }
}

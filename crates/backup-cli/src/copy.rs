//! `copy`: copies backups from one store to another.

mod newest_state;

use std::{
    io::{self, Write},
    mem,
    sync::Arc,
    time::Duration,
};

use indicatif::HumanBytes;
use jiff::SignedDuration;
use process_basics::job_report::{Copied, JobReport};
use serde::Serialize;
use snapstore::{
    ErrorKind, SnapshotStore,
    copy::{self, Comparison, CopyEvent, CopyOptions, CopySummary, OnTimeout, WaitForFinal},
};
use tracing::warn;
use user_input::time_flags;

use self::newest_state::NewestState;
use super::{
    error::CliError,
    exit::Exit,
    output::{Output, Report, write_job_report},
    progress::ProgressBar,
    store::{SourceArgs, StoreArgs},
};

#[derive(Debug, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub struct Args {
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    target: StoreArgs,
    #[command(flatten)]
    pub(super) output: Output,
    /// Copy only the newest N full snapshots, each with its delta snapshots.
    #[arg(long, value_name = "N")]
    max_backups_to_copy: Option<usize>,
    /// Skip full snapshots that are older than this many days.
    #[arg(long, value_name = "DAYS")]
    max_backup_age: Option<u32>,
    /// Wait until the source's backups end with a final snapshot.
    #[arg(long)]
    wait_for_final_snapshot: bool,
    /// How long to wait for the final snapshot, for example 10m. 0 waits forever.
    #[arg(long, value_name = "DURATION", default_value = "0", value_parser = time_flags::duration)]
    wait_for_final_snapshot_timeout: Duration,
    /// What to do if there is no final snapshot after that time.
    #[arg(long, value_enum, default_value_t = OnExpiryArg::Fail)]
    on_expiry: OnExpiryArg,
    /// Keep .final in the names of copied snapshots.
    #[arg(long)]
    keep_final: bool,
    /// Read each uploaded snapshot back to verify it. Snapshots that were already in the target are always read.
    #[arg(long)]
    verify: bool,
    /// Replace objects in the target that differ from the source, provided that the source's are intact.
    #[arg(long)]
    replace: bool,
    /// If the target then has several current timelines: the one whose restore is checked. All are copied.
    #[arg(long, value_name = "ID")]
    timeline: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum OnExpiryArg {
    /// Fail.
    Fail,
    /// Copy the existing snapshots. The wait ends early if a final snapshot was requested and the source then stops
    /// storing snapshots.
    Copy,
}

impl Args {
    fn options(&self) -> CopyOptions {
        let timeout = self.wait_for_final_snapshot_timeout;
        let wait = WaitForFinal {
            timeout: (!timeout.is_zero()).then_some(timeout),
            on_timeout: match self.on_expiry {
                OnExpiryArg::Fail => OnTimeout::Fail,
                OnExpiryArg::Copy => OnTimeout::CopyAnyway,
            },
            ..WaitForFinal::default()
        };
        CopyOptions {
            for_new_etcd: true,
            max_backups: self.max_backups_to_copy,
            max_age: self
                .max_backup_age
                .map(|days| SignedDuration::from_hours(24 * i64::from(days))),
            wait_for_final: self.wait_for_final_snapshot.then_some(wait),
            keep_final: self.keep_final,
            replace: self.replace,
            comparison: if self.verify {
                Comparison::ReadBack
            } else {
                Comparison::default()
            },
            ..CopyOptions::default()
        }
    }
}

pub(super) async fn run(args: Args) -> Result<Exit, CliError> {
    let (source, target) = (args.source.open(&args.target)?, args.target.open_by_flags()?);
    let mut options = args.options();
    let is_limited = options.max_backups.is_some() || options.max_age.is_some();
    let unlimited = CopyOptions {
        max_backups: None,
        max_age: None,
        ..options.clone()
    };
    // Only the earlier chains show that the newest one has lost keys, or that its keys were deleted on purpose.
    let is_source_doubtful = is_limited && NewestState::of_source(&source).await?.may_have_lost_keys;
    if is_source_doubtful {
        warn!("copying all backups in spite of the limits, because the newest may have lost keys");
        options = unlimited.clone();
    }
    let mut summary = Box::pin(copy_with_progress(&source, &target, &options)).await?;
    let mut copied = NewestState::of_target(&target, &summary, args.timeline.clone()).await?;
    if is_limited && !is_source_doubtful && copied.may_have_lost_keys {
        warn!(
            "copying all backups in spite of the limits, because the target lacks the deletions that explain its newest state"
        );
        let more = Box::pin(copy_with_progress(&source, &target, &unlimited)).await?;
        summary = summary.followed_by(more);
        copied = NewestState::of_target(&target, &summary, args.timeline.clone()).await?;
    }
    copied.require_state_of(&source).await?;
    let CopySummary {
        snapshots,
        bytes,
        present,
        replaced,
        has_final,
        ..
    } = summary;
    write_job_report(&JobReport::Copied(Copied {
        copied: snapshots,
        bytes,
        present,
        replaced,
        last_revision: Some(copied.revision),
        has_final,
    }));
    args.output.print(&CopyReport {
        source: source.location().to_owned(),
        target: target.location().to_owned(),
        copied: snapshots,
        bytes,
        present,
    })?;
    Ok(Exit::Done)
}

/// Fails if any selected snapshot wasn't copied.
async fn copy_with_progress(
    source: &SnapshotStore,
    target: &SnapshotStore,
    options: &CopyOptions,
) -> Result<CopySummary, CliError> {
    let bar = ProgressBar::new(0, "copying");
    let observed = bar.clone();
    let observer = Arc::new(move |event: CopyEvent<'_>| match event {
        CopyEvent::Waiting => {
            observed.set_message("waiting for the final snapshot of the source cluster".to_owned());
        }
        CopyEvent::Planned { bytes, .. } => observed.set_total(bytes),
        CopyEvent::Sent(bytes) => observed.add(bytes),
        CopyEvent::Copied(name) => observed.set_message(format!("copied {name}")),
        CopyEvent::Failed(name, _) => observed.set_message(format!("failed to copy {name}")),
    });
    let mut summary = copy::copy(source, target, options, observer).await?;
    drop(bar);
    let mut failed = mem::take(&mut summary.failed);
    failed.extend(summary.unusable.drain(..).map(|name| {
        let action = format!("copy {name}");
        let error = snapstore::Error::new(
            ErrorKind::Corrupt,
            action,
            "it is too short to hold data and a SHA-256 checksum",
        );
        (name, error)
    }));
    if !failed.is_empty() {
        let total = summary.snapshots + summary.present + failed.len();
        return Err(CliError::Copy { failed, total });
    }
    Ok(summary)
}

#[derive(Serialize)]
struct CopyReport {
    source: String,
    target: String,
    /// Number of snapshots.
    copied: usize,
    bytes: u64,
    /// Number of snapshots that the target already had.
    present: usize,
}

impl Report for CopyReport {
    fn table(&self, out: &mut dyn Write) -> io::Result<()> {
        let Self {
            source,
            target,
            copied,
            bytes,
            present,
        } = self;
        let (copied, size) = (plain_text::counted(*copied, "snapshot"), HumanBytes(*bytes));
        writeln!(
            out,
            "Copied {copied} ({size}) from {source} to {target}; {present} already present"
        )
    }
}

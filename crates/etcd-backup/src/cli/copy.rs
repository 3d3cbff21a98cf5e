//! `copy`: copies backups from one store to another.

use std::{
    io::{self, Write},
    sync::Arc,
    time::Duration,
};

use indicatif::HumanBytes;
use jiff::SignedDuration;
use serde::Serialize;
use service::job_report::{Copied, JobReport};
use snapstore::{
    ErrorKind, SnapshotStore,
    copy::{self, Comparison, CopyEvent, CopyOptions, CopySummary, OnTimeout, WaitForFinal},
};
use user_input::time_flags;

use super::{
    error::CliError,
    exit::Exit,
    output::{Output, Report, write_job_report},
    progress::ProgressBar,
    store::{SourceArgs, StoreArgs},
};
use crate::restore::{Backups, Plan, Purpose, Refusal, Rules};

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
    let is_limited = args.max_backups_to_copy.is_some() || args.max_backup_age.is_some();
    let wanted = if is_limited {
        NewestState::of(&source).await?
    } else {
        None
    };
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
    let copied = copy::copy(source.as_ref(), target.as_ref(), &args.options(), observer).await;
    drop(bar);
    let CopySummary {
        snapshots,
        bytes,
        present,
        replaced,
        has_final,
        unusable,
        mut failed,
        ..
    } = copied?;
    failed.extend(unusable.into_iter().map(|name| {
        let action = format!("copy {name}");
        let error = snapstore::Error::new(
            ErrorKind::Corrupt,
            action,
            "it is too short to hold data and a SHA-256 checksum",
        );
        (name, error)
    }));
    if !failed.is_empty() {
        let total = snapshots + present + failed.len();
        return Err(CliError::Copy { failed, total });
    }
    let plan = plan_of_target(&source, &target).await?;
    if let Some(wanted) = wanted {
        wanted.require_in(&plan)?;
    }
    write_job_report(&JobReport::Copied(Copied {
        copied: snapshots,
        bytes,
        present,
        replaced,
        last_revision: Some(plan.revision),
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

/// The state that a copy must include despite `--max-backups-to-copy` and `--max-backup-age`. These limits select by
/// revision and time, so they may pick an abandoned timeline, or the timeline of a restore drill, and nothing in the
/// target would reveal the mistake.
struct NewestState {
    timeline: String,
    revision: i64,
}

impl NewestState {
    /// `None` if the newest manifest names no timeline.
    async fn of(source: &SnapshotStore) -> Result<Option<Self>, CliError> {
        let source = Arc::new(source.accepting_unknown_keys());
        let mut backups = Backups::open(&source, Rules::newest(Purpose::Survey, None)).await?;
        if let Err(Refusal::Undecided(undecided)) = backups.require_timeline() {
            let cause = format!(
                "{}, so copying only some of the backups could leave out the ones that a restore needs: copy \
                 without --max-backups-to-copy and --max-backup-age",
                undecided.doubt
            );
            return Err(CliError::Other(cause.into()));
        }
        let timeline = backups
            .newest_metadata()
            .await?
            .and_then(|newest| newest.cluster_id);
        let revision = backups.last_revision();
        Ok(timeline.map(|timeline| Self { timeline, revision }))
    }

    fn require_in(self, plan: &Plan) -> Result<(), CliError> {
        let Self { timeline, revision } = self;
        if plan.cluster_id().is_none_or(|id| id == timeline) && plan.revision >= revision {
            return Ok(());
        }
        let cause = format!(
            "a restore from the target wouldn't give the newest state, revision {revision} of timeline \
             {timeline}: copy again without --max-backups-to-copy and --max-backup-age"
        );
        Err(CliError::Other(cause.into()))
    }
}

/// Plans a restore from the target. Even if every copied snapshot is intact, one may be missing between them.
async fn plan_of_target(source: &SnapshotStore, target: &SnapshotStore) -> Result<Plan, CliError> {
    // The target may have older backups of another Etcd too.
    let source = Arc::new(source.accepting_unknown_keys());
    let newest = Backups::open(&source, Rules::newest(Purpose::Survey, None))
        .await?
        .newest_metadata()
        .await?;
    let etcd_uid = newest.and_then(|newest| newest.etcd_uid);
    let target = &Arc::new(target.accepting_unknown_keys());
    let mut backups = Backups::open(target, Rules::newest(Purpose::Survey, etcd_uid.as_deref())).await?;
    backups.plan().await.map_err(|refusal| {
        CliError::from(refusal).advised(|_| "; take a full snapshot at the source, and copy again".to_owned())
    })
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
        let (copied, size) = (terminal::counted(*copied, "snapshot"), HumanBytes(*bytes));
        writeln!(
            out,
            "Copied {copied} ({size}) from {source} to {target}; {present} already present"
        )
    }
}

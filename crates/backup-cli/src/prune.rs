//! `prune`: deletes old backups while no steward runs. Otherwise the backup owner does that.

use std::io::{self, Write};

use etcd_backup::verify::{Verdict, verify_snapshot};
use serde::Serialize;
use snapstore::retention::Decision;

use super::{
    error::CliError,
    exit::Exit,
    output::Report,
    retention::{RetentionArgs, Survey},
    store::CommonArgs,
};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    pub(super) common: CommonArgs,
    /// UID of the Etcd whose old backups are deleted. Backups of other Etcds are kept. Omit this flag for the backups
    /// of a standalone steward.
    #[arg(long, value_name = "UID")]
    etcd_uid: Option<String>,
    /// The timeline whose old backups are deleted, as `list` shows it. Needed only if several timelines are current.
    #[arg(long, value_name = "ID")]
    timeline: Option<String>,
    #[command(flatten)]
    retention: RetentionArgs,
}

pub(super) async fn run(args: Args) -> Result<Exit, CliError> {
    let store = args.common.store.open()?;
    let listing = store.list_newest().await?;
    let (timeline, etcd_uid) = (args.timeline.as_deref(), args.etcd_uid.as_deref());
    let survey = Survey::read(&store, listing, &args.retention, timeline, etcd_uid).await?;
    // An Etcd has a policy of its own, which the flags' defaults must not replace by accident.
    if let Some(uid) = survey.etcd_uid().filter(|_| args.etcd_uid.is_none()) {
        return Err(CliError::Usage(format!(
            "the newest backups belong to an Etcd resource, which has its own retention settings: to delete \
             that Etcd's old backups with this command anyway, add --etcd-uid {uid}"
        )));
    }
    let base = survey.base(&store).await?;
    let decisions = survey.plan(base);
    let is_due = decisions.iter().any(Decision::may_be_due);
    let mut report = PruneReport::default();
    if let Some(base) = base.filter(|_| is_due) {
        if let Verdict::Damaged { reason } | Verdict::Unknown { reason, .. } =
            verify_snapshot(&store, base).await
        {
            let name = base.name.clone();
            return Err(CliError::Unverified { name, reason });
        }
        let summary = survey.sweep(&store, base).await?;
        if let Some(failure) = summary.failed.into_iter().next() {
            return Err(failure.error.into());
        }
        (report.fulls, report.deltas) = (summary.fulls, summary.deltas);
    }
    args.common.output.print(&report)?;
    Ok(Exit::Done)
}

/// Numbers of deleted snapshots.
#[derive(Default, Serialize)]
struct PruneReport {
    fulls: u64,
    deltas: u64,
}

impl Report for PruneReport {
    fn table(&self, out: &mut dyn Write) -> io::Result<()> {
        let fulls = plain_text::counted(self.fulls, "full snapshot");
        let deltas = plain_text::counted(self.deltas, "delta snapshot");
        writeln!(out, "Deleted {fulls} and {deltas}")
    }
}

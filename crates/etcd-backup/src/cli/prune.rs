//! `prune`: deletes old backups of an Etcd whose members don't run. Otherwise its backup owner does that.

use std::io::{self, Write};

use serde::Serialize;
use snapstore::retention::Decision;

use super::{
    error::CliError,
    exit::Exit,
    output::Report,
    retention::{RetentionArgs, Survey},
    store::CommonArgs,
};
use crate::verify::{Verdict, verify_snapshot};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    pub(super) common: CommonArgs,
    /// UID of the Etcd whose old backups are deleted. Those of other Etcds stay.
    #[arg(long, value_name = "UID")]
    etcd_uid: String,
    #[command(flatten)]
    retention: RetentionArgs,
}

pub(super) async fn run(args: Args) -> Result<Exit, CliError> {
    let store = args.common.store.open()?;
    let listing = store.list_newest().await?;
    let survey = Survey::read(&store, listing, &args.retention, Some(&args.etcd_uid)).await?;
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
        writeln!(
            out,
            "deleted {} full and {} delta snapshots",
            self.fulls, self.deltas
        )
    }
}

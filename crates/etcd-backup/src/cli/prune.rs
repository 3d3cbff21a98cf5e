//! `prune`: deletes old backups of an Etcd whose members don't run. Otherwise its backup owner does that, and knows more:
//! here, nothing is deleted in case of doubt.

use std::{
    io::{self, Write},
    sync::Arc,
};

use jiff::Timestamp;
use serde::Serialize;
use snapstore::{Listing, SnapshotStore, StoredSnapshot, retention};
use tokio::runtime::Handle;

use super::{error::CliError, exit::Exit, output::Report, retention::RetentionArgs, store::CommonArgs};
use crate::{
    catalog::list_latest_cluster,
    key_counts::{KeyCountReader, KeyCountVerdict},
    verify::{Verdict, verify_snapshot},
};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    pub(super) common: CommonArgs,
    /// Only snapshots whose manifests name the latest cluster of the Etcd with this UID are deleted.
    #[arg(long, value_name = "UID")]
    etcd_uid: String,
    #[command(flatten)]
    retention: RetentionArgs,
}

pub(super) async fn run(args: Args) -> Result<Exit, CliError> {
    let store = args.common.store.open()?;
    let listing = list_latest_cluster(&store, &args.etcd_uid).await?;
    let base = newest_plausible(&store, &listing).await?;
    let (policy, now) = (args.retention.policy(), Timestamp::now());
    let is_base = |full: &StoredSnapshot| base.is_some_and(|base| base.name == full.name);
    let decisions = retention::plan(&listing, &policy, is_base, now);
    let is_due = decisions
        .iter()
        .any(|decision| decision.action == retention::Action::Delete);
    let mut report = PruneReport::default();
    if let Some(base) = base.filter(|_| is_due) {
        if let Verdict::Damaged { reason } | Verdict::Unknown { reason, .. } =
            verify_snapshot(&store, base, &Handle::current()).await?
        {
            let name = base.name.clone();
            return Err(CliError::Unverified { name, reason });
        }
        let summary = retention::collect(store.objects(), &listing, &policy, is_base, now).await;
        if let Some(failure) = summary.failed.into_iter().next() {
            return Err(failure.error.into());
        }
        (report.fulls, report.deltas) = (summary.fulls, summary.deltas);
    }
    args.common.output.print(&report)?;
    Ok(Exit::Done)
}

/// The newest full snapshot that may replace those before it.
async fn newest_plausible<'a>(
    store: &Arc<SnapshotStore>,
    listing: &'a Listing,
) -> Result<Option<&'a StoredSnapshot>, CliError> {
    let compared = KeyCountReader::default().compare(store, listing.clone()).await?;
    let newest = compared
        .iter()
        .rfind(|(_, verdict)| *verdict == KeyCountVerdict::Plausible);
    Ok(newest.and_then(|(full, _)| listing.snapshots.iter().find(|stored| stored.name == full.name)))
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

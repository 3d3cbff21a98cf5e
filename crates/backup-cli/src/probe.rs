//! `probe`: tries what backups need of a store, before a cluster depends on it.

use std::io::{self, Write};

use process_basics::error_chain;
use serde::Serialize;
use snapstore::StoreRole;

use super::{error::CliError, exit::Exit, output::Report, store::CommonArgs};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    pub(super) common: CommonArgs,
    /// Use the credentials of a member's second store, from the environment variables that begin with SECONDARY_.
    #[arg(long)]
    secondary: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ProbeReport {
    store: String,
    /// How many the store has already.
    snapshots: usize,
    /// The cluster that has written the newest snapshot. Absent if no manifest says it.
    #[serde(rename = "clusterID", skip_serializing_if = "Option::is_none")]
    cluster_id: Option<String>,
    /// Why the object that was written is still there. Backups work all the same, as in a bucket that locks its objects.
    #[serde(skip_serializing_if = "Option::is_none")]
    not_deleted: Option<String>,
}

pub(super) async fn run(args: Args) -> Result<Exit, CliError> {
    let role = if args.secondary {
        StoreRole::Secondary
    } else {
        StoreRole::Primary
    };
    let store = args.common.store.open_as(role)?;
    store.check_secrets()?;
    let snapshots = store.list().await?.snapshots;
    let metadata = match snapshots.last() {
        Some(newest) => store.metadata(newest).await.ok().flatten(),
        None => None,
    };
    let not_deleted = store.probe(&format!("{:016x}", rand::random::<u64>())).await?;
    args.common.output.print(&ProbeReport {
        store: store.location().to_owned(),
        snapshots: snapshots.len(),
        cluster_id: metadata.and_then(|metadata| metadata.cluster_id),
        not_deleted: not_deleted.map(|error| error_chain(&error)),
    })?;
    Ok(Exit::Done)
}

impl Report for ProbeReport {
    fn table(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{} can be listed, written and read", self.store)?;
        let snapshots = plain_text::counted(self.snapshots, "snapshot");
        match (self.snapshots, &self.cluster_id) {
            (0, _) => writeln!(out, "The store contains no snapshots")?,
            (_, None) => writeln!(out, "The store contains {snapshots}")?,
            (_, Some(id)) => writeln!(
                out,
                "The store contains {snapshots}; the newest is from cluster {id}"
            )?,
        }
        if let Some(cause) = &self.not_deleted {
            writeln!(out, "The test object couldn't be deleted: {cause}")?;
        }
        Ok(())
    }
}

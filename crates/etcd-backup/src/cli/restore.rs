//! `restore`: makes data directories, or a snapshot file, from backups.

mod fingerprint;
mod flags;
mod product;
mod raise;
mod report;
mod wal_dir;

use std::{fs, path::Path};

use etcd_storage::{assemble::History, object::RestoreTarget, restore::Options};
use jiff::Timestamp;
use tokio::task::spawn_blocking;

pub(super) use self::flags::Args;
use self::{
    flags::RestoredCluster,
    product::{Product, Workspace},
    raise::StoredRevisions,
    report::RestoreReport,
    wal_dir::Log,
};
use super::{
    error::{CliError, open_database},
    exit::Exit,
    interrupt::Interrupt,
    packing,
    progress::ProgressBar,
};
use crate::{
    catalog::Fallback,
    restore::{Backups, Damage, NewDataDir, RemoteChain, common_bump, revision_bump},
};

pub(super) async fn run(args: Args) -> Result<Exit, CliError> {
    // Wrong flags are reported before anything is read.
    args.new_cluster(|| Ok(0))?;
    let wal_dir = args.checked_wal_dir()?;
    let job = Job {
        args: &args,
        workspace: args.product().prepare()?,
        interrupt: Interrupt::listen()?,
    };
    let (report, options) = match &args.db {
        Some(path) => job.restore_file(path).await?,
        None => job.restore_backups().await?,
    };
    let Job {
        workspace, interrupt, ..
    } = job;
    let logs = Log::all_of(args.product(), &options.cluster);
    spawn_blocking(move || workspace.finish(&options, &interrupt)).await??;
    if let Some(wal_dir) = wal_dir {
        spawn_blocking(move || wal_dir.take_logs(&logs)).await??;
    }
    args.output.print(&report)?;
    Ok(Exit::Done)
}

/// Restores the source into the first data directory. Both ways return the options that they have used.
struct Job<'a> {
    args: &'a Args,
    workspace: Workspace,
    interrupt: Interrupt,
}

impl Job<'_> {
    /// Restores a database, or a full snapshot, from a file.
    async fn restore_file(&self, path: &Path) -> Result<(RestoreReport, Options), CliError> {
        let new = self.args.new_cluster(|| fingerprint::of_file(path))?;
        let locked = open_database(path)?;
        let chain = packing::chain_of(path, self.args.store.encryption())?;
        let saved = fs::metadata(path).and_then(|file| file.modified());
        let saved = saved.ok().and_then(|time| Timestamp::try_from(time).ok());
        let bump = if new.is_shared {
            common_bump(&chain, RestoreTarget::Latest, 0, 0)
        } else {
            let saved = saved.unwrap_or_else(Timestamp::now);
            revision_bump(&chain, RestoreTarget::Latest, 0, saved, None)
        };
        let options = self.options(&new, RestoreTarget::Latest, bump);
        let (used, interrupt) = (options.clone(), self.interrupt.clone());
        let work = spawn_blocking(move || {
            let restored = etcd_storage::restore::restore(&chain, &used, &mut |_| interrupt.control_flow());
            drop(locked);
            restored
        });
        let source = vec![path.display().to_string()];
        Ok((RestoreReport::new(self.args, new, source, &work.await??), options))
    }

    async fn restore_backups(&self) -> Result<(RestoreReport, Options), CliError> {
        let store = self.args.store.open()?;
        let opening = Backups::open(&store, self.args.rules());
        let mut backups = self.interrupt.unless_stopped(opening).await??;
        let stored = StoredRevisions::of(&backups);
        let mut used = None;
        let outcome = backups.restore(|plan, chain| {
            let options = self
                .args
                .new_cluster(|| Ok(fingerprint::of_plan(plan)))
                .map(|new| {
                    let bump = stored.bump(&new, plan, &chain.objects);
                    let options = self.options(&new, plan.target, bump);
                    used = Some((new, options.clone()));
                    options
                });
            async move { restore(chain, options?, self.interrupt.clone()).await }
        });
        let outcome = outcome.await.map_err(|error| error.advised(advice))?;
        let (new, options) = used.ok_or(CliError::Interrupted)?;
        let note = stored.note(&new);
        Ok((RestoreReport::of_plan(self.args, new, outcome, note), options))
    }

    fn options(&self, new: &RestoredCluster, target: RestoreTarget, safe_bump: i64) -> Options {
        let args = self.args;
        Options {
            data_dir: self.workspace.data_dir(&new.member),
            cluster: new.cluster.clone(),
            member: new.member.clone(),
            target,
            history: match args.product() {
                // A snapshot file may be given to others, so its free pages must not contain what the restore has
                // left out.
                Product::Snapshot(_) if !args.keep_revision => History::Dropped,
                _ => History::Kept,
            },
            minor: args.etcd_version,
            newest: None,
            bump_revision: (!args.keep_revision).then_some(args.bump_revision.unwrap_or(safe_bump)),
            unknown_lease_ttl: args.unknown_lease_ttl,
            auth: None,
            overrides: args.overrides(),
        }
    }
}

async fn restore(chain: RemoteChain, options: Options, interrupt: Interrupt) -> Result<NewDataDir, CliError> {
    let path = options.data_dir.clone();
    let bar = ProgressBar::new(chain.size, "restoring");
    let work = spawn_blocking(move || {
        let mut on_progress = |progress| {
            bar.update("restoring", progress, &chain.downloaded);
            interrupt.control_flow()
        };
        etcd_storage::restore::restore(&chain.objects, &options, &mut on_progress)
    });
    Ok(NewDataDir {
        path,
        restored: work.await??,
    })
}

/// What to do about damaged backups.
fn advice(damage: &Damage) -> String {
    match damage.fallback {
        None => "; no other snapshots can restore that state".to_owned(),
        Some(Fallback { revision, lost: None }) => {
            format!("; --fallback restores revision {revision} from the other snapshots, and nothing is lost")
        }
        Some(Fallback {
            revision,
            lost: Some(lost),
        }) => format!("; --fallback restores revision {revision}, and {lost} are lost"),
    }
}

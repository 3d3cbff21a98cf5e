//! `restore`: makes data directories, or a snapshot file, from backups.

mod fingerprint;
mod flags;
mod product;
mod raise;
mod report;
mod wal_dir;

use std::path::Path;

use etcd_backup::{
    restore::{Backups, Damage, Fallback, NewDataDir, RemoteChain},
    snapshot::file,
};
use etcd_storage::{assemble::History, object::RestoreTarget, restore::Options};
use tokio::task::spawn_blocking;

pub(super) use self::flags::Args;
use self::{
    flags::RestoredCluster,
    product::Workspace,
    raise::{EarlierClusters, Raise},
    report::RestoreReport,
};
use super::{
    error::{CliError, open_database},
    exit::Exit,
    interrupt::Interrupt,
    progress::ProgressBar,
};

pub(super) async fn run(args: Args) -> Result<Exit, CliError> {
    // Wrong flags are reported before anything is read.
    let new = args.new_cluster(|| Ok(0))?;
    let job = Job {
        args: &args,
        interrupt: Interrupt::listen()?,
        workspace: args
            .product()
            .prepare(args.wal_dir.as_deref(), &new.cluster, &new.member)?,
    };
    let (report, options) = match &args.db {
        Some(path) => job.restore_file(path).await?,
        None => job.interrupt.with_grace(job.restore_backups()).await?,
    };
    let Job {
        workspace, interrupt, ..
    } = job;
    spawn_blocking(move || workspace.finish(&options, &interrupt)).await??;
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
        let chain = file::chain_of(path, self.args.store.encryption())?;
        let raise = Raise::of_file(self.args, &new, &chain.base)?;
        let options = self.options(&new, RestoreTarget::Latest, raise);
        let (used, interrupt) = (options.clone(), self.interrupt.clone());
        let work = spawn_blocking(move || {
            let restored = etcd_storage::restore::restore(&chain, &used, &mut |_| interrupt.control_flow());
            drop(locked);
            restored
        });
        let source = vec![path.display().to_string()];
        let mut report = RestoreReport::new(self.args, new, source, &work.await??);
        if raise.min_revision > 0 {
            report.add_note(raise::NOTE_FOR_FILE);
        }
        Ok((report, options))
    }

    async fn restore_backups(&self) -> Result<(RestoreReport, Options), CliError> {
        let store = self.args.store.open()?;
        let opening = Backups::open(&store, self.args.rules());
        let mut backups = self.interrupt.unless_stopped(opening).await??;
        let earlier = EarlierClusters {
            highest_revision: backups.highest_revision(),
            timelines: backups.timelines(),
        };
        let mut used = None;
        let outcome = backups.restore(|plan, chain| {
            let new = self.args.new_cluster(|| Ok(fingerprint::of_plan(plan)));
            let options = new.and_then(|new| {
                self.workspace.require_room(plan.full.stored.object.size)?;
                let raise = Raise::of_plan(self.args, &new, (plan, &chain.objects), &earlier)?;
                let options = self.options(&new, plan.target, raise);
                used = Some((new, options.clone()));
                Ok(options)
            });
            async move { restore(chain, options?, self.interrupt.clone()).await }
        });
        let outcome = outcome.await.map_err(|error| error.advised(advice))?;
        let (new, options) = used.ok_or(CliError::Interrupted)?;
        Ok((RestoreReport::of_plan(self.args, new, outcome), options))
    }

    fn options(&self, new: &RestoredCluster, target: RestoreTarget, raise: Raise) -> Options {
        let args = self.args;
        Options {
            data_dir: self.workspace.data_dir(&new.member),
            cluster: new.cluster.clone(),
            member: new.member.clone(),
            target,
            history: History::Kept,
            minor: args.etcd_version,
            newest: None,
            bump_revision: raise.bump,
            min_revision: raise.min_revision,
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

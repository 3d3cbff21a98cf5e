//! The flags that all verbs share: where the keys are read, and with which means.

use std::{
    env,
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use etcd_backup::{
    keys::{self, KeySource, Keys, Progress, Query, Selection, SnapshotFile},
    restore::{Backups, Plan, Purpose, Rules},
};
use etcd_storage::{
    keys::Differences,
    object::RestoreTarget,
    scratch::{pod_limit, room_in_pod},
};
use indicatif::HumanBytes;
use parking_lot::Mutex;
use user_input::time_flags::{self, RestorePoint};

use super::printer::note;
use crate::{
    TimelineArgs,
    error::{CliError, open_database},
    progress::ProgressBar,
    store::StoreArgs,
};

/// Without a terminal, progress is a line after each such time.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
pub(crate) struct SourceArgs {
    #[command(flatten)]
    store: StoreArgs,
    /// Read a full snapshot from this file instead of a store. The file may be compressed or encrypted.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["provider", "timeline", "etcd_uid", "running_cluster"])]
    db: Option<PathBuf>,
    /// Accept a file with a wrong SHA-256 or without one, such as the database of a stopped etcd.
    #[arg(long, requires = "db")]
    skip_hash_check: bool,
    #[command(flatten)]
    timeline: TimelineArgs,
    /// ID of the cluster that the Etcd currently runs. Snapshots of this cluster count as the Etcd's own, even if
    /// they were stored under another UID.
    #[arg(long, value_name = "ID")]
    running_cluster: Option<String>,
    /// Folder for the uncompressed full snapshot and the selected keys.
    #[arg(long, value_name = "FOLDER", default_value_os_t = env::temp_dir())]
    temp_dir: PathBuf,
    /// In a pod, the limits at which the kubelet evicts it. `serve` has the same variables.
    #[arg(long, env = "EPHEMERAL_STORAGE_LIMIT", hide = true)]
    ephemeral_storage_limit: Option<u64>,
    #[arg(long, env = "SCRATCH_SIZE_LIMIT", hide = true)]
    scratch_size_limit: Option<u64>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct PointsArgs {
    /// The point to compare from: a revision, a time, or the name of a snapshot.
    #[arg(long, value_name = "POINT", value_parser = time_flags::point)]
    pub(crate) from: RestorePoint,
    /// The point to compare with. By default the newest state.
    #[arg(long, value_name = "POINT", value_parser = time_flags::point)]
    to: Option<RestorePoint>,
}

impl SourceArgs {
    pub(crate) fn open(&self) -> Result<KeySource, CliError> {
        open_source(&self.store, self.db.as_deref())
    }

    /// The rules of a rewind, except that no cluster is to start on the data.
    pub(crate) fn rules(&self, point: Option<&RestorePoint>) -> Rules {
        Rules {
            point: point.cloned().unwrap_or_default(),
            running_cluster: self.running_cluster.clone(),
            ..self.timeline.rules(Purpose::Check)
        }
    }

    /// The progress of the query is shown until it and the bar are dropped.
    pub(crate) fn query(&self, selection: Selection) -> (Query, Arc<ProgressBar>) {
        let bar = Arc::new(ProgressBar::spinner("reading"));
        let mut query = Query::new(selection, self.temp_dir.clone());
        query.options.scratch_limit =
            pod_limit(self.ephemeral_storage_limit, self.scratch_size_limit).map(room_in_pod);
        query.options.overrides.skip_hash_check = self.skip_hash_check;
        let (shown, last_line) = (Arc::clone(&bar), Mutex::new(Instant::now()));
        query.on_progress = Arc::new(move |Progress { done, total }| {
            let text = match total {
                0 => format!("read {}", HumanBytes(done)),
                _ => format!("read {} of {}", HumanBytes(done), HumanBytes(total)),
            };
            let mut last_line = last_line.lock();
            if shown.is_hidden() && last_line.elapsed() >= PROGRESS_INTERVAL {
                *last_line = Instant::now();
                note(&text);
            }
            shown.set_message(text);
            ControlFlow::Continue(())
        });
        (query, bar)
    }

    /// The selected keys at a point, and the caveats about them.
    pub(crate) async fn state(
        &self,
        selection: Selection,
        point: Option<&RestorePoint>,
    ) -> Result<(Keys, Vec<String>), CliError> {
        let (query, _bar) = self.query(selection);
        match self.open()? {
            KeySource::File(file) => Ok((query.state(file.chain()?, file_target(point)?).await?, Vec::new())),
            KeySource::Store(store) => {
                let mut backups = Backups::open(&store, self.rules(point)).await?;
                let (plan, keys) = keys::at(&mut backups, &query).await?;
                let caveats = caveats(&backups, point, &plan, keys.revision());
                Ok((keys, caveats))
            }
        }
    }

    /// How the selected keys differ between two points, and the caveats about both.
    pub(crate) async fn differences(
        &self,
        selection: Selection,
        points: &PointsArgs,
    ) -> Result<(Differences, Vec<String>), CliError> {
        let (query, _bar) = self.query(selection);
        let (from, to) = (Some(&points.from), points.to.as_ref());
        match self.open()? {
            KeySource::File(file) => {
                let (from, to) = (file_target(from)?, file_target(to)?);
                if keys::precedes(from, to) {
                    return Ok((query.differences(file.chain()?, [from, to]).await?, Vec::new()));
                }
                let earlier = query.state(file.chain()?, from).await?;
                let later = query.state(file.chain()?, to).await?;
                Ok((Differences::between(earlier, later), Vec::new()))
            }
            KeySource::Store(store) => {
                let mut earlier = Backups::open(&store, self.rules(from)).await?;
                let mut later = Backups::open(&store, self.rules(to)).await?;
                let (plans, differences) = keys::between(&mut earlier, &mut later, &query).await?;
                let mut all = caveats(&earlier, from, &plans[0], differences.revisions[0]);
                let mut more = caveats(&later, to, &plans[1], differences.revisions[1]);
                more.retain(|caveat| !all.contains(caveat));
                all.append(&mut more);
                Ok((differences, all))
            }
        }
    }
}

/// [`keys::caveats`] for an optional point, which defaults to the newest state.
pub(crate) fn caveats(
    backups: &Backups,
    point: Option<&RestorePoint>,
    plan: &Plan,
    revision: i64,
) -> Vec<String> {
    keys::caveats(backups, &point.cloned().unwrap_or_default(), plan, revision)
}

/// The `file`, or else the store.
pub(crate) fn open_source(store: &StoreArgs, file: Option<&Path>) -> Result<KeySource, CliError> {
    let Some(path) = file else {
        return store.open().map(KeySource::Store);
    };
    Ok(KeySource::File(Arc::new(SnapshotFile {
        lock: open_database(path)?,
        path: path.to_owned(),
        encryption: store.encryption(),
    })))
}

/// A file has no times, and no other snapshots.
pub(crate) fn file_target(point: Option<&RestorePoint>) -> Result<RestoreTarget, CliError> {
    match point {
        None | Some(RestorePoint::Latest) => Ok(RestoreTarget::Latest),
        Some(RestorePoint::Revision(revision)) => Ok(RestoreTarget::Revision(*revision)),
        Some(point) => Err(CliError::Usage(format!(
            "with --db, an earlier state can only be selected by its revision: give a revision instead of \
                 {point}"
        ))),
    }
}

//! Runs the storage engine, which writes the restored data directory beside the old one.

use std::{
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::Arc,
};

use api::v1alpha1::USER_SUFFIX;
use etcd_backup::restore::{
    Backups, NewDataDir, Plan, Refusal, RemoteChain, RestorePoint, RunError as _, revision_bump,
    unique_cluster_token, unreached_raft_index,
};
use etcd_storage::{
    assemble::{self, History, Progress},
    auth::AuthEdit,
    cluster::NewCluster,
    full::IntegrityOverrides,
    object::{Chain, RestoreTarget},
    restore::{Options, Restored},
    validate::StoredDatabase,
};
use file_system::space::ran_out_of_space;
use jiff::Timestamp;
use parking_lot::Mutex;
use process_basics::error_chain;
use tokio::task::{JoinError, JoinHandle};
use tokio_util::sync::CancellationToken;
use tracing::{info_span, warn};

use super::{RestoreError, progress::RestoreProgress, rules::quota};
use crate::{bootstrap::backup_source::BackupSource, member::MemberContext, volume};

/// Locked while the engine writes. A cancelled engine goes on for a moment, and would race with the next restore, which
/// writes to the same folder.
static WRITING: Mutex<()> = Mutex::new(());

/// What to restore.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) chain: RemoteChain,
    /// The last revision of the source.
    pub(super) end: i64,
    /// When the last revision was written. Later writes are lost.
    pub(super) covered_until: Timestamp,
    /// Where in the chain the restore stops.
    pub(super) target: RestoreTarget,
    pub(super) overrides: IntegrityOverrides,
}

impl Source {
    pub(super) fn of_plan(plan: &Plan, chain: RemoteChain) -> Self {
        Self {
            chain,
            end: plan.revision,
            covered_until: plan.covered_until(),
            target: plan.target,
            overrides: IntegrityOverrides::default(),
        }
    }

    /// The database of a data directory.
    pub(super) fn of_database(database: &StoredDatabase) -> Self {
        let downloaded = Arc::default();
        Self {
            chain: RemoteChain {
                objects: database.chain(&downloaded),
                size: database.size,
                downloaded,
            },
            end: database.revision,
            target: RestoreTarget::Latest,
            covered_until: Timestamp::try_from(database.modified).unwrap_or_default(),
            // Only snapshots end with a checksum.
            overrides: IntegrityOverrides {
                skip_hash_check: true,
                ..IntegrityOverrides::default()
            },
        }
    }
}

/// The revision that a restored cluster begins with.
#[derive(Debug, Clone, Copy)]
pub(super) enum FirstRevision {
    /// The cluster continues at the last revision of the restored data.
    Kept,
    /// The cluster begins above every revision that clients can have seen. The value is a revision that the old cluster
    /// is known to have reached, which may be beyond the end of the restored data.
    Raised(Option<i64>),
}

impl FirstRevision {
    /// What the spec asks for when `source` is restored.
    pub(super) fn of(source: &BackupSource, backups: &Backups) -> Self {
        if source.bump_revision {
            // After a restore to an earlier point, the revision has to exceed the highest one in the store: clients have
            // seen those revisions, and later restores choose backups by their revisions.
            Self::Raised((source.point != RestorePoint::Latest).then(|| backups.highest_revision()))
        } else {
            Self::Kept
        }
    }

    /// By how much a restore that begins now raises the revision.
    pub(super) fn bump(self, context: &MemberContext, source: &Source) -> Option<i64> {
        match self {
            Self::Kept => None,
            Self::Raised(seen) => Some(revision_bump(
                &source.chain.objects,
                source.target,
                source.end,
                source.covered_until,
                last_bumped_revision(context).max(seen),
            )),
        }
    }
}

/// Writes the data directory of a new cluster, whose only member is this one, beside the old data directory. If the
/// volume fills up, deletes unprotected copies of old data, and tries again.
pub(super) async fn write_data_dir(
    context: &MemberContext,
    source: Source,
    first_revision: FirstRevision,
) -> Result<NewDataDir, RestoreError> {
    let path = volume::restored_path(&context.data_dir);
    let options = options(context, &source, first_revision, &path)?;
    let progress = Arc::new(RestoreProgress::new(
        context.status.clone(),
        source.end,
        &source.chain,
    ));
    let chain = Arc::new(source.chain.objects);
    let stop = CancellationToken::new();
    let _stop_on_drop = stop.clone().drop_guard();
    loop {
        let reported = Arc::clone(&progress);
        let engine = spawn(Arc::clone(&chain), options.clone(), stop.clone(), move |step| {
            reported.update(step);
            true
        });
        match joined(progress.report_until_done(engine).await) {
            Err(error) if ran_out_of_space(&error) => {
                let error = error_chain(&error);
                if !volume::make_room(&context.data_dir)? {
                    return Err(Refusal::VolumeTooSmall(format!("the restored data ({error})")).into());
                }
                warn!(
                    error,
                    "deleted old data that was moved aside to make room on the volume, trying the restore \
                     again"
                );
            }
            restored => {
                return Ok(NewDataDir {
                    path,
                    restored: restored?,
                });
            }
        }
    }
}

/// Writes to `path` what [`write_data_dir`] would write for a rewind. etcd still serves from the same volume, so a
/// rehearsal reports no progress, deletes no old data, and stops before it uses up the room that etcd's WAL needs.
pub(super) async fn write_rehearsal(
    context: &MemberContext,
    source: Source,
    path: PathBuf,
) -> Result<NewDataDir, RestoreError> {
    let options = options(context, &source, FirstRevision::Raised(None), &path)?;
    let (stop, volume) = (CancellationToken::new(), context.volume.clone());
    let _stop_on_drop = stop.clone().drop_guard();
    let has_room = move |_| volume::spare_bytes(&volume) > 0;
    match joined(spawn(Arc::new(source.chain.objects), options, stop, has_room).await) {
        Err(error)
            if ran_out_of_space(&error)
                || matches!(error.refusal(), Some(Refusal::Engine(assemble::Error::Stopped))) =>
        {
            let reserve = volume::reserved_bytes(&context.volume) >> 20;
            Err(Refusal::VolumeTooSmall(format!("a second database and {reserve} MiB for etcd's log")).into())
        }
        restored => Ok(NewDataDir {
            path,
            restored: restored?,
        }),
    }
}

/// The engine's options for a new cluster. A unique token gives it IDs that no earlier cluster has.
pub(super) fn options(
    context: &MemberContext,
    source: &Source,
    first_revision: FirstRevision,
    path: &Path,
) -> Result<Options, RestoreError> {
    let member = &context.member;
    Ok(Options {
        data_dir: path.to_owned(),
        cluster: NewCluster::new(
            &unique_cluster_token(),
            [(member.name.clone(), member.peer_urls.clone())],
        )?
        .with_log_after(unreached_raft_index()),
        member: member.name.clone(),
        target: source.target,
        // The MVCC history is dropped if it would take the database beyond three quarters of the quota: the cluster
        // needs room for writes.
        history: quota(context).map_or(History::Kept, |quota| History::KeptWithin(quota / 4 * 3)),
        minor: None,
        newest: context.etcd.version().borrow().parse().ok(),
        bump_revision: first_revision.bump(context, source),
        min_revision: 0,
        unknown_lease_ttl: None,
        auth: Some(auth_edit(context)?),
        overrides: source.overrides,
    })
}

/// Leaves out the users of EtcdUsers, whose access may have been revoked since the backup. The etcd-controller creates the
/// current ones when etcd serves. A user as which the stewards log in has to stay for that.
fn auth_edit(context: &MemberContext) -> Result<AuthEdit, RestoreError> {
    let logins = context.connector.next_logins();
    Ok(AuthEdit {
        switch: context.connector.user.wanted_auth()?,
        dropped_suffix: Some(USER_SUFFIX),
        kept: logins.all().map(|login| login.user().to_owned()).collect(),
    })
}

/// Runs the engine until `stop` is cancelled, or `should_continue` returns false.
pub(super) fn spawn(
    chain: Arc<Chain>,
    options: Options,
    stop: CancellationToken,
    should_continue: impl Fn(Progress) -> bool + Send + 'static,
) -> JoinHandle<Result<Restored, RestoreError>> {
    let span = info_span!("assemble", full = chain.base.name, deltas = chain.deltas.len());
    tokio::task::spawn_blocking(move || {
        let _entered = span.entered();
        let _writing = WRITING.lock();
        let mut report = |step| {
            if !stop.is_cancelled() && should_continue(step) {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        let start = Progress {
            objects: chain.deltas.len() + 1,
            ..Progress::default()
        };
        if report(start).is_break() {
            return Err(assemble::Error::Stopped.into());
        }
        // A failed attempt may have left something there.
        volume::remove(&options.data_dir)?;
        Ok(etcd_storage::restore::restore(&chain, &options, &mut report)?)
    })
}

fn joined(ended: Result<Result<Restored, RestoreError>, JoinError>) -> Result<Restored, RestoreError> {
    ended.map_err(|error| RestoreError::Aborted(error.to_string()))?
}

/// The revision that an earlier restore has raised the cluster to.
fn last_bumped_revision(context: &MemberContext) -> Option<i64> {
    context
        .status
        .read(|status| status.last_restoration.as_ref()?.raised_to)
}

#[cfg(test)]
mod tests {
    use std::{
        fs::File,
        io::{self, Read},
        sync::mpsc,
        time::Duration,
    };

    use etcd_storage::{compression::Compression, object::Object};

    use super::*;
    use crate::bootstrap::restore::tests::member;

    const FULL: &str = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../etcd-storage/tests/fixtures/etcd36/store/v2/Full-00000000-00000030-1796004621.gz"
    );

    /// Calls `before` before each read.
    struct Reader<F>(File, F);

    impl<F: FnMut()> Read for Reader<F> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.1();
            self.0.read(buffer)
        }
    }

    fn source(before_read: impl Fn() + Clone + Send + Sync + 'static) -> Source {
        let open = move || {
            let reader = Reader(File::open(FULL)?, before_read.clone());
            Ok(Box::new(reader) as Box<dyn Read + Send>)
        };
        let base = Object {
            name: "full".to_owned(),
            compression: Compression::Gzip,
            start: 0,
            last: 30,
            is_pinned: false,
            open: Box::new(open),
        };
        Source {
            chain: RemoteChain {
                objects: Chain {
                    base,
                    deltas: Vec::new(),
                },
                downloaded: Arc::default(),
                size: 0,
            },
            end: 30,
            target: RestoreTarget::Latest,
            covered_until: Timestamp::now(),
            overrides: IntegrityOverrides::default(),
        }
    }

    /// A restore is cancelled and begun again when the launcher disconnects and reconnects.
    #[tokio::test]
    async fn a_restore_waits_until_an_abandoned_one_has_stopped() {
        let volume = tempfile::tempdir().unwrap();
        let context = member(volume.path());
        let (log, events) = mpsc::channel();
        let (unblock, blocked) = mpsc::channel::<()>();
        let (reads, blocked) = (log.clone(), Arc::new(Mutex::new(blocked)));
        let first = source(move || {
            let _ = reads.send("first waits");
            // Ends when `unblock` is dropped.
            let _ = blocked.lock().recv();
            let _ = reads.send("first reads");
        });
        let abandoned = tokio::spawn({
            let context = context.clone();
            async move { write_data_dir(&context, first, FirstRevision::Kept).await }
        });
        // Restores of other tests may come first.
        let begun = tokio::task::spawn_blocking(move || (events.recv(), events));
        let (event, events) = begun.await.unwrap();
        assert_eq!(event, Ok("first waits"));
        abandoned.abort();
        assert!(abandoned.await.unwrap_err().is_cancelled());
        let second = source(move || {
            let _ = log.send("second reads");
        });
        let second = tokio::spawn(async move { write_data_dir(&context, second, FirstRevision::Kept).await });
        tokio::time::sleep(Duration::from_millis(300)).await;
        drop(unblock);
        let new = second.await.unwrap().unwrap();
        assert!(new.path.join("member/snap/db").exists());
        assert_eq!(events.try_iter().next(), Some("first reads"));
    }
}

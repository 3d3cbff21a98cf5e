//! The driver: read → decide → act → report.

use std::{sync::Arc, time::Duration};

use api::{
    names,
    v1alpha1::{Etcd, EtcdMember, StoreProvider, StoreSpec, UnknownStoreProvider},
};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::Job, coordination::v1::Lease};
use kube::{Resource, runtime::controller::Action};
use operator::{
    Context, RequestError,
    apply::ApplyError,
    cache::Cache,
    children::delete,
    job::{
        Blocked, Command, JobError, JobResult, JobRunner, JobState, QUEUE_POLL_INTERVAL, STARTUP_TIME, Start,
        StewardJob, node_of_leader,
    },
    reconcile::Reconciler,
};
use process_basics::{HasReason, Retry, backoff::until, error_chain};
use reason_codes::Reason;
use steward_client::{
    StewardClient, StewardError,
    backup_owner::{SnapshotProgress, announce_snapshot},
};

use crate::{
    backlog::Backlog,
    config::Config,
    decision::{Decision, DecisionInput, Thresholds, decide, decide_while_waiting},
    dereference,
    full_snapshot::FullSnapshots,
    job::{self, LastRun},
    metrics::CompactionMetrics,
    report, retention,
};

/// How often a running full snapshot is polled. The members' status shows a stored snapshot, but not a failed one.
const FULL_SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_secs(15);
/// How often a Job is polled whose pod isn't ready. The Job object doesn't change when the command ends in such a pod.
const UNREADY_POLL_INTERVAL: Duration = Duration::from_mins(1);
/// When to reconcile again after deleting a Job, in case the watch misses the deletion.
const DELETION_RESYNC: Duration = Duration::from_secs(30);

/// Why a reconcile failed.
#[derive(Debug, thiserror::Error)]
pub enum CompactionError {
    /// The provider of the Etcd's store isn't supported.
    #[error(transparent)]
    Store(#[from] UnknownStoreProvider),
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error(transparent)]
    Job(#[from] JobError),
    /// The condition can't be written.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// The backup owner can't be asked for a full snapshot.
    #[error(transparent)]
    Steward(#[from] StewardError),
    /// The backup owner failed to take a full snapshot.
    #[error("failed to take a full snapshot: {0}")]
    FullSnapshot(String),
}

impl HasReason for CompactionError {
    fn reason(&self) -> Reason {
        match self {
            Self::Store(_) => Reason::UnknownStoreProvider,
            Self::Request(error) => error.reason(),
            Self::Job(error) => error.reason(),
            Self::Apply(_) => Reason::ApiServer,
            Self::Steward(error) => error.reason(),
            Self::FullSnapshot(_) => Reason::ErrorTriggeringFullSnapshot,
        }
    }

    fn retry(&self) -> Retry {
        match self {
            Self::Store(_) => Retry::OnChange,
            _ => Retry::Backoff,
        }
    }
}

/// Reconciles the snapshots of Etcds.
#[derive(Debug)]
pub struct CompactionController {
    pub context: Context,
    pub config: Config,
    pub members: Cache<EtcdMember>,
    /// Without EtcdMembers, only the Leases of the snapshots tell the backlog.
    pub snapshot_leases: Cache<Lease>,
    pub jobs: Cache<Job>,
    pub runner: JobRunner,
    pub stewards: StewardClient,
    pub full_snapshots: FullSnapshots,
    pub metrics: CompactionMetrics,
}

#[async_trait]
impl Reconciler for CompactionController {
    type Error = CompactionError;
    type Object = Etcd;

    fn forget(&self, etcd: &impl Resource) {
        self.metrics.remove(etcd);
        self.full_snapshots.remove(etcd);
    }

    async fn reconcile(&self, etcd: Arc<Etcd>) -> Result<Action, CompactionError> {
        if etcd.is_of_etcd_druid() {
            return Ok(Action::await_change());
        }
        let store = etcd.spec.backup_store()?.map(|(_, store)| store);
        let store = store.filter(|_| etcd.metadata.deletion_timestamp.is_none());
        let retention_at = self.reconcile_retention(&etcd, store).await?;
        let job = dereference::job(&self.jobs, &etcd, names::compaction_job);
        let action = match store {
            None => self.clean_up(&etcd, job.as_ref()).await?,
            Some(_) if etcd.recovery().is_some() || etcd.outdated_steward().is_some() => {
                Action::await_change()
            }
            Some(store) => self.reconcile_compaction(&etcd, store, job.as_ref()).await?,
        };
        Ok(match retention_at {
            Some(time) if action == Action::await_change() => Action::requeue(until(time)),
            _ => action,
        })
    }
}

impl CompactionController {
    async fn reconcile_compaction(
        &self,
        etcd: &Etcd,
        store: &StoreSpec,
        job: Option<&Job>,
    ) -> Result<Action, CompactionError> {
        self.record_store_node(etcd, store).await?;
        let members = dereference::members(&self.members, etcd);
        let backlog = dereference::backlog(&self.snapshot_leases, etcd, &members);
        self.metrics.observe(etcd, job, backlog);

        let last_run = job.and_then(LastRun::of);
        match job {
            Some(job) if job.metadata.deletion_timestamp.is_some() => {
                return Ok(Action::requeue(DELETION_RESYNC));
            }
            Some(job) if last_run.is_none() => return self.follow_job(etcd, &members, job, backlog).await,
            Some(job) => self.runner.stop(job).await?,
            None => {}
        }
        let Some(backlog) = backlog else {
            return Ok(Action::await_change());
        };
        let input = self.input(etcd, backlog, last_run);
        if input.is_covered_by_full_snapshot() {
            self.report_covered(etcd, backlog).await?;
        }
        match decide(&input) {
            Decision::Nothing => Ok(Action::await_change()),
            Decision::WaitUntil(time) => Ok(Action::requeue(until(time))),
            Decision::DeleteJob => self.delete_job(job).await,
            Decision::Compact { attempt } => self.compact(etcd, store, job, attempt, backlog).await,
            Decision::FullSnapshot => self.take_full_snapshot(etcd, &members, job, backlog).await,
        }
    }

    fn input(&self, etcd: &Etcd, backlog: Backlog, last_run: Option<LastRun>) -> DecisionInput {
        DecisionInput {
            backlog,
            thresholds: Thresholds::of(etcd, &self.config, &backlog),
            last_run,
            members_run: etcd.spec.replicas > 0,
            now: Timestamp::now(),
        }
    }

    /// Reports the result of a compaction, or why its pod can't start. A blocked Job that isn't needed any more is
    /// deleted.
    async fn follow_job(
        &self,
        etcd: &Etcd,
        members: &[Arc<EtcdMember>],
        job: &Job,
        backlog: Option<Backlog>,
    ) -> Result<Action, CompactionError> {
        let blocked = match self.runner.observe(job).await? {
            JobState::Starting | JobState::PodFailed(_) => return Ok(Action::requeue(STARTUP_TIME)),
            JobState::Running => return Ok(Action::await_change()),
            JobState::Ended(result) => return self.report_result(etcd, members, job, &result).await,
            JobState::Blocked(blocked) => blocked,
        };
        if let Some(backlog) = backlog {
            match decide_while_waiting(&self.input(etcd, backlog, None), job::last_revision(job)) {
                Decision::FullSnapshot => {
                    return self.take_full_snapshot(etcd, members, Some(job), backlog).await;
                }
                Decision::DeleteJob => return self.delete_job(Some(job)).await,
                _ => {}
            }
        }
        report::job_blocked(&self.context, etcd, &blocked).await?;
        Ok(Action::requeue(UNREADY_POLL_INTERVAL))
    }

    /// Creates, follows and deletes the Job that removes old backups while the Etcd hibernates. Returns when to look
    /// again.
    async fn reconcile_retention(
        &self,
        etcd: &Etcd,
        store: Option<&StoreSpec>,
    ) -> Result<Option<Timestamp>, CompactionError> {
        let (client, due_at) = (&self.context.client, retention::due_at(etcd, &self.config));
        let job = dereference::job(&self.jobs, etcd, names::retention_job);
        let after = |wait: Duration| Timestamp::now().checked_add(wait).ok();
        match (store.zip(due_at), job) {
            (None, job) => {
                self.delete_job(job.as_ref()).await?;
            }
            (Some((_, time)), None) if time > Timestamp::now() => return Ok(Some(time)),
            (Some((store, _)), None) => {
                let build = |job| retention::build(job, etcd, &self.config);
                if let Start::Queued = self.start_job(etcd, store, Command::Prune, build, None).await? {
                    return Ok(after(QUEUE_POLL_INTERVAL));
                }
            }
            (Some(_), Some(job)) if job.metadata.deletion_timestamp.is_some() => {}
            (Some(_), Some(job)) if LastRun::of(&job).is_some() => self.runner.stop(&job).await?,
            (Some(_), Some(job)) => match self.runner.observe(&job).await? {
                JobState::Starting | JobState::PodFailed(_) => return Ok(after(UNREADY_POLL_INTERVAL)),
                JobState::Blocked(blocked) => {
                    report::retention_failed(&self.context, etcd, &blocked.message).await;
                    return Ok(after(UNREADY_POLL_INTERVAL));
                }
                JobState::Ended(result) if dereference::is_unreported(client, &job).await? => {
                    report::record_result(client, &job, &result).await?;
                    if !result.succeeded {
                        report::retention_failed(&self.context, etcd, &result.message).await;
                    }
                }
                JobState::Running | JobState::Ended(_) => {}
            },
        }
        Ok(None)
    }

    /// Deletes the Job of an Etcd that is being deleted, or whose backups were switched off.
    async fn clean_up(&self, etcd: &Etcd, job: Option<&Job>) -> Result<Action, CompactionError> {
        self.metrics.remove(etcd);
        self.full_snapshots.remove(etcd);
        if etcd.metadata.deletion_timestamp.is_none() && report::is_failed(etcd) {
            report::backups_switched_off(&self.context, etcd).await?;
        }
        match job {
            Some(_) => self.delete_job(job).await,
            None => Ok(Action::await_change()),
        }
    }

    async fn report_result(
        &self,
        etcd: &Etcd,
        members: &[Arc<EtcdMember>],
        job: &Job,
        result: &JobResult,
    ) -> Result<Action, CompactionError> {
        let client = &self.context.client;
        if dereference::is_unreported(client, job).await? {
            if result.succeeded {
                announce_snapshot(&self.stewards, etcd, members).await;
            }
            report::job_result(&self.context, etcd, result).await?;
            // After a crash, whatever precedes this record is repeated. The condition is idempotent, so it comes
            // before. The metric and the Event aren't, so they come after.
            report::record_result(client, job, result).await?;
            self.metrics.job_finished(etcd, result);
            report::publish_result(&self.context, etcd, result).await;
        }
        Ok(Action::await_change())
    }

    async fn compact(
        &self,
        etcd: &Etcd,
        store: &StoreSpec,
        last_job: Option<&Job>,
        attempt: u32,
        backlog: Backlog,
    ) -> Result<Action, CompactionError> {
        let build = |job| job::build(job, etcd, attempt, backlog.last_revision);
        match self
            .start_job(etcd, store, Command::Compact, build, last_job)
            .await?
        {
            Start::Queued => Ok(Action::requeue(QUEUE_POLL_INTERVAL)),
            Start::NameTaken => Ok(Action::requeue(DELETION_RESYNC)),
            Start::Created(_) => {
                report::job_created(&self.context, etcd, attempt, backlog).await;
                Ok(Action::await_change())
            }
        }
    }

    /// Starts a full snapshot at the backup owner, or asks how far it is.
    async fn take_full_snapshot(
        &self,
        etcd: &Etcd,
        members: &[Arc<EtcdMember>],
        last_job: Option<&Job>,
        backlog: Backlog,
    ) -> Result<Action, CompactionError> {
        if let Some(wait) = self.full_snapshots.wait(etcd, backlog) {
            return Ok(Action::requeue(wait));
        }
        match self.full_snapshots.advance(etcd, members, backlog).await {
            Ok(SnapshotProgress::Running) => Ok(Action::requeue(FULL_SNAPSHOT_POLL_INTERVAL)),
            Ok(SnapshotProgress::Stored(snapshot)) => {
                self.metrics.full_snapshot_finished(etcd, true);
                report::full_snapshot_taken(&self.context, etcd, &snapshot).await?;
                self.delete_job(last_job).await
            }
            Ok(SnapshotProgress::Failed(error)) => {
                self.metrics.full_snapshot_finished(etcd, false);
                report::full_snapshot_failed(&self.context, etcd, &error).await?;
                Err(CompactionError::FullSnapshot(error))
            }
            Err(error) => {
                report::full_snapshot_failed(&self.context, etcd, &error_chain(&error)).await?;
                Err(error.into())
            }
        }
    }

    /// Reports success when the members show a full snapshot that leaves nothing to compact. That may be the requested
    /// snapshot, before its operation was polled, or a scheduled one that came before a failed compaction was retried.
    async fn report_covered(&self, etcd: &Etcd, backlog: Backlog) -> Result<(), CompactionError> {
        let was_requested = self.full_snapshots.is_running(etcd);
        // The backlog may be below the thresholds only because they were raised, while the requested snapshot is still
        // missing.
        let is_awaited = self.full_snapshots.is_awaited(etcd, backlog.full_revision);
        if is_awaited || (!was_requested && !report::is_failed(etcd)) {
            return Ok(());
        }
        self.full_snapshots.remove(etcd);
        if was_requested {
            self.metrics.full_snapshot_finished(etcd, true);
        }
        let snapshot = format!("at revision {}", backlog.full_revision);
        report::full_snapshot_taken(&self.context, etcd, &snapshot).await?;
        Ok(())
    }

    /// Records the leader's node as the one that has the backups of a Local store. Nothing is recorded once the Etcd is
    /// to hibernate: while its members stop, the leadership passes to nodes that get no backups.
    async fn record_store_node(&self, etcd: &Etcd, store: &StoreSpec) -> Result<(), CompactionError> {
        let client = &self.context.client;
        let is_written = store.provider()? == Some(StoreProvider::Local) && etcd.spec.replicas > 0;
        if is_written && let Some(node) = node_of_leader(client, etcd).await? {
            report::record_store_node(client, etcd, &node).await?;
        }
        Ok(())
    }

    /// Starts the Job that `build` names and completes. A refusal goes into the Etcd's condition.
    async fn start_job(
        &self,
        etcd: &Etcd,
        store: &StoreSpec,
        command: Command,
        build: impl FnOnce(StewardJob) -> Job,
        predecessor: Option<&Job>,
    ) -> Result<Start, CompactionError> {
        let mut job = self.runner.for_etcd(etcd, store, &command).await?;
        job.deadline = Some(self.config.active_deadline.into());
        let started = Box::pin(self.runner.start(build(job), None, predecessor)).await;
        if let Err(error) = &started
            && !matches!(error, JobError::Request(_))
        {
            let blocked = Blocked {
                reason: error.reason(),
                message: error.to_string(),
            };
            report::job_blocked(&self.context, etcd, &blocked).await?;
        }
        Ok(started?)
    }

    async fn delete_job(&self, job: Option<&Job>) -> Result<Action, CompactionError> {
        if let Some(job) = job {
            delete(&self.context.client, job).await?;
        }
        Ok(Action::requeue(DELETION_RESYNC))
    }
}

//! The driver: read → decide → act → report.

use std::{sync::Arc, time::Duration};

use api::{
    Namespaced,
    conditions::compaction as condition,
    labels::component,
    names,
    v1alpha1::{Etcd, EtcdMember, StoreProvider, StoreSpec, UnknownStoreProvider},
};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::Job, coordination::v1::Lease, core::v1::Pod};
use kube::{ResourceExt as _, runtime::controller::Action};
use operator::{
    Context, RequestError,
    apply::ApplyError,
    cache::Cache,
    children::{create, delete},
    job::{
        Blocked, GateError, JobResult, JobSlot, JobSlots, JobStore, STARTUP_TIME, admit, blocked, host_path,
        is_ready, node_of_leader, place_at_local_store, pods_of, stop_sidecars,
    },
    reconcile::Reconciler,
};
use service::{Reason, Retry, backoff::until, error_chain};
use steward_client::{StewardError, backup_owner::SnapshotProgress};

use crate::{
    backlog::Backlog,
    config::Config,
    decision::{Decision, DecisionInput, Thresholds, decide, decide_while_waiting},
    dereference,
    disruptions::Disruptions,
    full_snapshot::FullSnapshots,
    job::{self, JobParameters, JobPhase, LastRun},
    metrics::CompactionMetrics,
    report, retention,
};

/// Members report a full snapshot that is stored, but not one that failed.
const FULL_SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_secs(15);
/// A Job doesn't change when the command ends in a pod that has never been ready.
const UNREADY_POLL_INTERVAL: Duration = Duration::from_mins(1);
/// The deletion of a Job triggers a reconcile. This is for an event that the watch missed.
const DELETION_RESYNC: Duration = Duration::from_secs(30);

/// Why a reconcile failed.
#[derive(Debug, thiserror::Error)]
pub enum CompactionError {
    /// The provider of the Etcd's store isn't supported.
    #[error(transparent)]
    Store(#[from] UnknownStoreProvider),
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The Job must not be created.
    #[error(transparent)]
    Refused(GateError),
    /// The condition can't be written.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// The backup owner can't be asked for a full snapshot.
    #[error(transparent)]
    Steward(#[from] StewardError),
    /// The backup owner failed to take a full snapshot.
    #[error("take a full snapshot: {0}")]
    FullSnapshot(String),
}

impl Reason for CompactionError {
    fn reason(&self) -> &'static str {
        match self {
            Self::Store(_) => "UnknownStoreProvider",
            Self::Request(error) => error.reason(),
            Self::Refused(error) => error.reason(),
            Self::Apply(_) => "ApiServer",
            Self::Steward(error) => error.reason(),
            Self::FullSnapshot(_) => condition::FULL_SNAPSHOT_FAILED,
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
    /// They only exist for members without EtcdMembers.
    pub snapshot_leases: Cache<Lease>,
    pub jobs: Cache<Job>,
    pub slots: JobSlots,
    pub disruptions: Disruptions,
    pub full_snapshots: FullSnapshots,
    pub metrics: CompactionMetrics,
}

#[async_trait]
impl Reconciler for CompactionController {
    type Error = CompactionError;
    type Object = Etcd;

    fn forget(&self, etcd: &Etcd) {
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
            Some(_) if etcd.recovery().is_some() => Action::await_change(),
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

        let mut last_run = None;
        if let Some(job) = job {
            match JobPhase::of(job) {
                JobPhase::Deleting => return Ok(Action::requeue(DELETION_RESYNC)),
                JobPhase::Running if is_ready(job) => return Ok(Action::await_change()),
                JobPhase::Running => return self.wait_for_pod(etcd, &members, job, backlog).await,
                JobPhase::Finished => return self.report_result(etcd, job).await,
                JobPhase::Reported(run) => last_run = Some(run),
            }
        }
        let Some(backlog) = backlog else {
            return Ok(Action::await_change());
        };
        let input = self.input(etcd, backlog, last_run);
        if input.is_included() {
            self.report_included(etcd, backlog).await?;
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
            thresholds: Thresholds::of(etcd, &self.config),
            last_run,
            members_run: etcd.spec.replicas > 0,
            now: Timestamp::now(),
        }
    }

    /// Reports why the pod of a Job can't start, unless the Job isn't needed any more.
    async fn wait_for_pod(
        &self,
        etcd: &Etcd,
        members: &[Arc<EtcdMember>],
        job: &Job,
        backlog: Option<Backlog>,
    ) -> Result<Action, CompactionError> {
        let client = &self.context.client;
        let pod = self.tend_pod(job).await?;
        let Some(blocked) = blocked(client, job, pod.as_ref()).await? else {
            return Ok(Action::requeue(STARTUP_TIME));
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

    /// Keeps the Job that deletes old backups while the Etcd hibernates. Returns when to look again.
    async fn reconcile_retention(
        &self,
        etcd: &Etcd,
        store: Option<&StoreSpec>,
    ) -> Result<Option<Timestamp>, CompactionError> {
        let (client, due_at) = (&self.context.client, retention::due_at(etcd, &self.config));
        let job = dereference::job(&self.jobs, etcd, names::retention_job);
        match (store.zip(due_at), job) {
            (None, job) => {
                self.delete_job(job.as_ref()).await?;
            }
            (Some((_, time)), None) if time > Timestamp::now() => return Ok(Some(time)),
            (Some((spec, _)), None) => {
                let host_path = host_path(client, &etcd.namespace_any(), spec).await?;
                let store = JobStore {
                    spec,
                    host_path: host_path.as_deref(),
                };
                let members = dereference::members(&self.members, etcd);
                let job = retention::build(etcd, &members, store, &self.config)?;
                let job = self.prepare(etcd, job).await?;
                let Some(_slot) = self.slot(etcd, component::RETENTION_JOB).await? else {
                    return Ok(Timestamp::now().checked_add(JobSlots::RETRY_INTERVAL).ok());
                };
                create(client, &job).await?;
            }
            (Some(_), Some(job)) if JobPhase::of(&job) == JobPhase::Running && !is_ready(&job) => {
                self.tend_pod(&job).await?;
                return Ok(Timestamp::now().checked_add(UNREADY_POLL_INTERVAL).ok());
            }
            (Some(_), Some(job)) => {
                if let Some((job, result)) = self.unreported_result(&job).await? {
                    report::record_result(client, &job, &result).await?;
                    if !result.succeeded {
                        report::retention_failed(&self.context, etcd, &result).await;
                    }
                }
            }
        }
        Ok(None)
    }

    async fn unreported_result(&self, cached: &Job) -> Result<Option<(Job, JobResult)>, RequestError> {
        if JobPhase::of(cached) != JobPhase::Finished {
            return Ok(None);
        }
        let live = dereference::unreported_job(&self.context.client, cached).await?;
        Ok(live.and_then(|(job, pod)| {
            let pod = pod.or_else(|| self.disruptions.pod_of(&job));
            let result = JobResult::of(&job, pod.as_ref(), Timestamp::now())?;
            Some((job, result))
        }))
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

    async fn report_result(&self, etcd: &Etcd, cached: &Job) -> Result<Action, CompactionError> {
        let client = &self.context.client;
        if let Some((job, result)) = self.unreported_result(cached).await? {
            report::job_result(&self.context, etcd, &result).await?;
            // What comes before the record may happen twice, what comes after it may not.
            report::record_result(client, &job, &result).await?;
            self.metrics.job_finished(etcd, &result);
            report::publish_result(&self.context, etcd, &result).await;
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
        let client = &self.context.client;
        let host_path = host_path(client, &etcd.namespace_any(), store).await?;
        let job = job::build(&JobParameters {
            etcd,
            members: &dereference::members(&self.members, etcd),
            store: JobStore {
                spec: store,
                host_path: host_path.as_deref(),
            },
            image: &self.config.images.steward,
            active_deadline: self.config.active_deadline.into(),
            attempt,
            last_revision: backlog.last_revision,
        })?;
        let job = self.prepare(etcd, job).await?;
        let Some(_slot) = self.slot(etcd, component::COMPACTION_JOB).await? else {
            return Ok(Action::requeue(JobSlots::RETRY_INTERVAL));
        };
        // Both have the same name.
        self.delete_job(last_job).await?;
        if !create(client, &job).await? {
            return Ok(Action::requeue(DELETION_RESYNC));
        }
        report::job_created(&self.context, etcd, &job, attempt, backlog).await;
        Ok(Action::await_change())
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

    /// The members may report a full snapshot before its operation is polled, or a scheduled one may come before a
    /// compaction that failed is tried again.
    async fn report_included(&self, etcd: &Etcd, backlog: Backlog) -> Result<(), CompactionError> {
        let was_requested = self.full_snapshots.is_running(etcd);
        // The thresholds may have been raised.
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

    /// While the members stop, the leadership moves to nodes that get no backups.
    async fn record_store_node(&self, etcd: &Etcd, store: &StoreSpec) -> Result<(), CompactionError> {
        let client = &self.context.client;
        let is_written = store.provider()? == Some(StoreProvider::Local) && etcd.spec.replicas > 0;
        if is_written && let Some(node) = node_of_leader(client, etcd).await? {
            report::record_store_node(client, etcd, &node).await?;
        }
        Ok(())
    }

    async fn slot(&self, etcd: &Etcd, component: &str) -> Result<Option<JobSlot>, RequestError> {
        let namespace = etcd.namespace_any();
        let slot = self.slots.take(&self.context, &namespace, component).await?;
        if slot.is_none() {
            tracing::info!(component, "a Job waits for others in its namespace");
        }
        Ok(slot)
    }

    /// Fits a new Job to the node of its store, and to the platform. Reports it if the Job must not be created.
    async fn prepare(&self, etcd: &Etcd, mut job: Job) -> Result<Job, CompactionError> {
        let pod = job
            .spec
            .get_or_insert_default()
            .template
            .spec
            .get_or_insert_default();
        place_at_local_store(&self.context.client, etcd, pod).await?;
        match Box::pin(admit(&self.context, job, &self.config.images.steward, None)).await {
            Ok(admitted) => Ok(admitted.job),
            Err(GateError::Request(error)) => Err(error.into()),
            Err(error) => {
                let blocked = Blocked {
                    reason: error.reason(),
                    message: error.to_string(),
                };
                report::job_blocked(&self.context, etcd, &blocked).await?;
                Err(CompactionError::Refused(error))
            }
        }
    }

    /// Returns the Job's pod, after stopping it if only sidecars are left. That ends the Job, which has no retries.
    async fn tend_pod(&self, job: &Job) -> Result<Option<Pod>, RequestError> {
        let pod = pods_of(&self.context.client, job).await?.pop();
        if let Some(pod) = &pod
            && stop_sidecars(&self.context.client, job, pod).await?
        {
            self.disruptions.remember(pod.clone());
        }
        Ok(pod)
    }

    async fn delete_job(&self, job: Option<&Job>) -> Result<Action, CompactionError> {
        if let Some(job) = job {
            delete(&self.context.client, job).await?;
        }
        Ok(Action::requeue(DELETION_RESYNC))
    }
}

//! The reconciler of Etcds: dereference → validate → scale → change version → build → apply → report. Then the next pod or
//! volume is replaced.

use std::{sync::Arc, time::Duration};

use api::{
    labels,
    v1alpha1::{Condition, Etcd},
};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::StatefulSet;
use kube::{Api, ResourceExt as _, runtime::controller::Action};
use operator::{
    Context, RequestError, apply::ApplyError, cache::decoded, finalizers, reconcile::Reconciler,
    request_error,
};
use service::{Reason, Retry, backoff, error_chain};
use steward_client::{StewardCalls, StewardError};
use tracing::{debug, info, warn};

use crate::{
    Config, Images,
    apply::{Changes, ChildError, apply, apply_secret, refuse_takeover},
    build::{build, config::EncodeError, stateful_set::stateful_set},
    cluster::ValidatedCluster,
    etcd_version::MemberVersions,
    observe::{
        caches::Caches,
        dereference::{DereferenceError, Referenced, dereference},
    },
    operation::{clear_operation_annotation, requested_operation},
    pending_update::{self, Due, RequestedUpdate, next_window},
    plan::{snapshot::attempts::SnapshotAttempts, version::raft_snapshots::RaftSnapshotProgress},
    progress::Progress,
    report::{self, ReconcileOutcome},
    rollout::limit::RolloutLimit,
    tls::{
        condition,
        druid_ca::{CertificateError, DruidCa},
        metrics::CertificateMetrics,
        renewal,
        secrets::{client_tls, etcd_tls},
    },
    validate::{ValidateError, validate, validate_renewal, version::target},
};

/// Every Etcd is reconciled this often, because no watch reports changes of Secrets.
const RESYNC_INTERVAL: Duration = Duration::from_mins(30);
/// The same while a Secret has a fault, or a request isn't carried out yet.
const CORRECTION_INTERVAL: Duration = Duration::from_mins(1);

/// How an Etcd is checked with what it refers to.
type Check = fn(&Etcd, &Referenced, &Images) -> Result<ValidatedCluster, ValidateError>;

/// Why a reconcile failed.
#[derive(Debug, thiserror::Error)]
pub enum ReconcileError {
    #[error(transparent)]
    Dereference(#[from] DereferenceError),
    #[error(transparent)]
    Validate(#[from] ValidateError),
    #[error(transparent)]
    Build(#[from] EncodeError),
    #[error(transparent)]
    Certificates(#[from] CertificateError),
    #[error(transparent)]
    Child(#[from] ChildError),
    #[error(transparent)]
    Status(#[from] ApplyError),
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error(transparent)]
    Steward(#[from] StewardError),
    /// The Etcd was deleted after the reconcile began.
    #[error("the Etcd is gone")]
    Gone,
}

impl ReconcileError {
    /// Whether certificates can be renewed all the same. Stewards may refuse calls because theirs have expired.
    fn allows_renewal(&self) -> bool {
        matches!(self, Self::Validate(_) | Self::Certificates(_) | Self::Steward(_))
    }
}

impl Reason for ReconcileError {
    fn reason(&self) -> &'static str {
        match self {
            Self::Dereference(error) => error.reason(),
            Self::Validate(error) => error.reason(),
            Self::Build(_) => "ConfigurationNotMade",
            Self::Certificates(error) => error.reason(),
            Self::Child(error) => error.reason(),
            Self::Status(error) if error.is_rejection() => "Rejected",
            Self::Status(_) => "ApiServer",
            Self::Request(error) => error.reason(),
            Self::Steward(error) => error.reason(),
            Self::Gone => "Gone",
        }
    }

    fn retry(&self) -> Retry {
        let retry = match self {
            Self::Validate(error) => error.retry(),
            Self::Child(error) => error.retry(),
            Self::Gone => return Retry::OnChange,
            _ => Retry::Backoff,
        };
        match retry {
            // The certificates are to be renewed all the same.
            Retry::OnChange => Retry::After(RESYNC_INTERVAL),
            retry => retry,
        }
    }
}

/// The reconciler of Etcds.
#[derive(Debug)]
pub struct EtcdController {
    pub context: Context,
    pub config: Config,
    pub caches: Caches,
    pub druid_ca: DruidCa,
    pub stewards: Arc<dyn StewardCalls>,
    pub(crate) metrics: CertificateMetrics,
    pub(crate) snapshot_attempts: SnapshotAttempts,
    pub(crate) raft_snapshots: RaftSnapshotProgress,
    pub(crate) rollout_limit: RolloutLimit,
}

#[async_trait]
impl Reconciler for EtcdController {
    type Error = ReconcileError;
    type Object = Etcd;

    async fn reconcile(&self, etcd: Arc<Etcd>) -> Result<Action, ReconcileError> {
        if etcd.metadata.deletion_timestamp.is_some() {
            return self.delete(&etcd).await;
        }
        if requested_operation(&etcd).is_some() {
            self.forget_secrets(&etcd);
        }
        self.pass_on_recovery(&etcd).await?;
        let is_suspended = is_suspended(&etcd);
        let (progress, may_be_corrected) = if !is_suspended && self.may_reconcile_spec(&etcd) {
            let (result, tls_ready) = self.reconcile_spec_or_certificates(&etcd).await;
            let may_be_corrected = has_fault(tls_ready.as_ref());
            self.report(&etcd, &result, tls_ready).await?;
            let progress = result.inspect_err(|_| self.pause_rollout(&etcd))?;
            if matches!(progress, Progress::Done | Progress::NotRenewed { .. }) {
                clear_operation_annotation(&self.context.client, &etcd).await?;
            }
            (progress, may_be_corrected)
        } else {
            (Progress::Done, self.reconcile_certificates(&etcd).await?)
        };
        let is_requested = progress != Progress::Done && requested_operation(&etcd).is_some();
        let recheck = (may_be_corrected || is_requested).then_some(CORRECTION_INTERVAL);
        let mut next_steps = vec![progress.continue_after(), recheck];
        if let Ok(Due::At(begin)) = next_window(&etcd, Timestamp::now()) {
            // A new default image of etcd may wait for it.
            next_steps.push(Some(backoff::until(begin)));
        }
        if is_suspended || etcd.recovery().is_some() {
            self.pause_rollout(&etcd);
        } else {
            let replaces_serving = !matches!(progress, Progress::Preparing(_));
            let rollout = self.roll_out(&etcd, replaces_serving).await;
            // A rollout may wait for a member that has lost its volume.
            let replacement = self.replace_lost_volume(&etcd).await;
            next_steps.extend([rollout?, replacement?]);
        }
        let next_step = next_steps
            .into_iter()
            .flatten()
            .fold(RESYNC_INTERVAL, Duration::min);
        Ok(Action::requeue(next_step))
    }
}

impl EtcdController {
    /// Also returns the condition of the certificates.
    async fn reconcile_spec_or_certificates(
        &self,
        etcd: &Etcd,
    ) -> (Result<Progress, ReconcileError>, Option<Condition>) {
        // First, because cert-manager may be about to replace the Secrets.
        let requested = self.request_certificates(etcd).await;
        let (mut cluster, tls_ready) = self.validate(etcd, validate).await;
        let mut issued = Progress::Done;
        if let Err(error) = requested {
            self.caches.recent_secrets.forget(etcd);
            // Only a new spec has to wait for its certificates.
            if is_observed(etcd) && cluster.is_ok() {
                issued = Progress::not_renewed(&error);
            } else {
                cluster = Err(error.into());
            }
        }
        let result = self.reconcile_spec(etcd, cluster).await;
        let result = result.map(|progress| progress.and(issued));
        let allows_renewal = result.as_ref().is_err_and(ReconcileError::allows_renewal);
        if allows_renewal && self.can_renew_certificates(etcd) {
            let (renewed, tls_ready) = self.renew_certificates(etcd).await;
            return (renewed.and(result), tls_ready);
        }
        if result.is_err() {
            self.sync_ca_bundle(etcd).await;
        }
        (result, tls_ready)
    }

    /// Renews certificates while the spec isn't reconciled. Returns whether somebody may be about to correct them.
    async fn reconcile_certificates(&self, etcd: &Etcd) -> Result<bool, ReconcileError> {
        if !self.can_renew_certificates(etcd) {
            self.druid_ca.sync_ca_bundle(etcd).await?;
            return Ok(false);
        }
        let requested = self.request_certificates(etcd).await;
        if let Err(error) = &requested {
            let error = error_chain(error);
            warn!(error, "the existing certificates stay in use");
        }
        let (renewed, tls_ready) = self.renew_certificates(etcd).await;
        let may_be_corrected = requested.is_err() || has_fault(tls_ready.as_ref());
        self.write_status(etcd, &ReconcileOutcome::Skipped, tls_ready)
            .await?;
        renewed.map(|()| may_be_corrected)
    }

    /// Replacing the CA of this installation waits for the stewards of all Etcds, also of those with errors.
    async fn sync_ca_bundle(&self, etcd: &Etcd) {
        if let Err(error) = self.druid_ca.sync_ca_bundle(etcd).await {
            let error = error_chain(&error);
            warn!(error, "failed to renew the certificates of the stewards");
        }
    }

    /// Reads what an Etcd refers to, and checks both. Also returns the condition of its certificates.
    async fn validate(
        &self,
        etcd: &Etcd,
        check: Check,
    ) -> (Result<ValidatedCluster, ReconcileError>, Option<Condition>) {
        let referenced = match self.dereference(etcd).await {
            Ok(referenced) => referenced,
            Err(error) => return (Err(error), condition::reported(etcd)),
        };
        let mut cluster = check(etcd, &referenced, &self.config.images);
        if let Ok(cluster) = &mut cluster {
            cluster.member_objects = self.member_objects(etcd);
        } else {
            // Somebody may be about to correct the Secrets.
            self.caches.recent_secrets.forget(etcd);
        }
        let tls = cluster.as_ref().ok().map(|cluster| &cluster.tls);
        if let Some(tls) = tls {
            self.metrics.set_expiries(etcd, &tls.validities);
        }
        let tls_ready = condition::assess(etcd, &referenced, tls);
        (cluster.map_err(Into::into), tls_ready)
    }

    async fn dereference(&self, etcd: &Etcd) -> Result<Referenced, ReconcileError> {
        let mut referenced = dereference(&self.context.client, &self.caches, etcd).await?;
        self.own_issued_secrets(etcd, &referenced).await?;
        self.renew_managed_tls(etcd, &mut referenced).await?;
        Ok(referenced)
    }

    async fn reconcile_spec(
        &self,
        etcd: &Etcd,
        cluster: Result<ValidatedCluster, ReconcileError>,
    ) -> Result<Progress, ReconcileError> {
        self.ensure_finalizer(etcd).await?;
        let mut cluster = cluster?;
        let scaling = self.scale(etcd, &mut cluster).await?;
        let mut progress = scaling;
        // Without members, TLS is switched when the cluster wakes up.
        if cluster.replicas > 0 {
            progress = progress.and(cluster.tls.peer_progress());
        }
        let request = RequestedUpdate::of(
            etcd,
            is_observed(etcd),
            &cluster.images.etcd,
            self.caches.stateful_set(etcd).as_ref(),
        );
        let version_change = self
            .change_version(etcd, &mut cluster, request.has_etcd_image())
            .await?;
        let may_grow = may_grow(etcd, &cluster, &progress, &version_change);
        progress = progress.and(version_change);
        if may_grow {
            progress = progress.and(self.grow_volumes(etcd, &mut cluster).await?);
        } else {
            self.keep_volumes(etcd, &mut cluster);
        }
        if cluster.replicas > 0 {
            progress = progress.and(cluster.tls.rotation_progress());
        }
        let mut objects = build(&cluster)?;
        self.apply_certificates(etcd, &cluster).await?;
        request.record(&mut objects.stateful_set, &cluster.images.etcd);
        self.mark_pending_update(etcd, &mut objects.stateful_set, &request)
            .await?;
        let changes = apply(&self.context, &self.caches, etcd, &objects).await?;
        self.report_changes(etcd, &changes).await;
        Ok(progress)
    }

    /// Marks a template that only Druid has changed. The cache may lack what the last change of the spec has
    /// brought, so the StatefulSet is read if it seems to differ.
    async fn mark_pending_update(
        &self,
        etcd: &Etcd,
        wanted: &mut StatefulSet,
        request: &RequestedUpdate,
    ) -> Result<(), ReconcileError> {
        let mut existing = self.caches.stateful_set(etcd);
        let is_applied = existing
            .as_ref()
            .is_some_and(|set| pending_update::is_applied(wanted, set));
        if !is_applied && pending_update::is_pending(wanted, existing.as_ref(), request) {
            let namespace = etcd.namespace().unwrap_or_default();
            let api = Api::<StatefulSet>::namespaced(self.context.client.clone(), &namespace);
            let live = api.get_opt(&wanted.name_any()).await;
            existing = live.map_err(request_error("read the StatefulSet"))?;
        }
        pending_update::mark(wanted, existing.as_ref(), request);
        Ok(())
    }

    /// Whether the members use certificates from the Secrets that the spec names. Those that only a newer spec names
    /// must not be used yet.
    fn can_renew_certificates(&self, etcd: &Etcd) -> bool {
        let applied = self.caches.applied_config(etcd);
        is_observed(etcd) || applied.is_some_and(|applied| renewal::is_possible(etcd, &applied))
    }

    /// Renews certificates although the spec isn't reconciled: they expire all the same. Also returns their condition.
    async fn renew_certificates(&self, etcd: &Etcd) -> (Result<(), ReconcileError>, Option<Condition>) {
        let etcd = renewal::only_tls_settings(etcd);
        let (cluster, tls_ready) = self.validate(&etcd, validate_renewal).await;
        let renewed = match cluster {
            Ok(cluster) => self.apply_certificates(&etcd, &cluster).await,
            Err(error) => Err(error),
        };
        if renewed.is_err() {
            self.sync_ca_bundle(&etcd).await;
        }
        (renewed, tls_ready)
    }

    /// Without auto-reconcile, the spec is only reconciled when an annotation requests it. During a recovery, objects are
    /// repaired, and a new spec waits.
    fn may_reconcile_spec(&self, etcd: &Etcd) -> bool {
        let is_new = observed_generation(etcd).is_none();
        let is_wanted = self.config.auto_reconcile || is_new || requested_operation(etcd).is_some();
        is_wanted && (etcd.recovery().is_none() || is_observed(etcd))
    }

    /// Has all Secrets of the Etcd read again.
    pub(crate) fn forget_secrets(&self, etcd: &Etcd) {
        self.caches.recent_secrets.forget(etcd);
        self.druid_ca
            .forget(&etcd.namespace().unwrap_or_default(), &etcd.name_any());
    }

    /// The finalizer keeps the Etcd until its children are deleted.
    async fn ensure_finalizer(&self, etcd: &Etcd) -> Result<(), ReconcileError> {
        let etcd = finalizers::add(&self.context.client, etcd, labels::finalizer::DRUID)
            .await
            .map_err(request_error("add the finalizer"))?;
        etcd.map(|_| ()).ok_or(ReconcileError::Gone)
    }

    /// Applies the Secrets with certificates. They come before the pods that mount them: a Secret that is
    /// missing when a pod starts appears in it only a minute later.
    async fn apply_certificates(
        &self,
        etcd: &Etcd,
        cluster: &ValidatedCluster,
    ) -> Result<(), ReconcileError> {
        refuse_takeover(&self.context, &self.caches, &stateful_set(cluster)).await?;
        let tls = &cluster.tls;
        for (secret, applied) in [
            (etcd_tls(cluster), &tls.applied),
            (client_tls(cluster), &tls.applied_client_secret),
        ] {
            if let Some(secret) = secret {
                apply_secret(&self.context, &secret, applied.as_ref()).await?;
            }
        }
        if tls.keeps_steward_secret {
            return Ok(self.druid_ca.sync_ca_bundle(etcd).await?);
        }
        let is_new = observed_generation(etcd).is_none();
        Ok(self.druid_ca.apply_for_cluster(cluster, is_new).await?)
    }

    /// Publishes an Event if objects were missing although the spec had been reconciled before.
    async fn report_changes(&self, etcd: &Etcd, changes: &Changes) {
        if !changes.is_empty() {
            info!(created = ?changes.created, updated = ?changes.updated, "applied");
        }
        if is_observed(etcd) && !changes.created.is_empty() {
            let note = format!("created missing objects: {}", changes.created.join(", "));
            let events = &self.context.events;
            events.normal(etcd, "Reconcile", "Repaired", note).await;
        }
    }

    /// Writes the status, and publishes an Event for an error that the status doesn't have yet.
    async fn report(
        &self,
        etcd: &Etcd,
        result: &Result<Progress, ReconcileError>,
        tls_ready: Option<Condition>,
    ) -> Result<(), ReconcileError> {
        let outcome = match result {
            Ok(Progress::Done) => report::outcome_of_members(&decoded(self.caches.members_of(etcd))),
            Ok(progress) => ReconcileOutcome::Unfinished(progress.clone()),
            Err(error) => ReconcileOutcome::Failed {
                code: error.reason(),
                description: error_chain(error),
            },
        };
        if let Some((code, description)) = outcome.error() {
            let status = etcd.status.as_ref();
            let mut reported = status.iter().flat_map(|status| &status.last_errors);
            if reported.all(|error| error.description != description) {
                let events = &self.context.events;
                events.warning(etcd, "Reconcile", code, description).await;
            }
        }
        self.write_status(etcd, &outcome, tls_ready).await
    }

    pub(crate) async fn write_status(
        &self,
        etcd: &Etcd,
        outcome: &ReconcileOutcome,
        tls_ready: Option<Condition>,
    ) -> Result<(), ReconcileError> {
        let members = self.member_objects(etcd).include_etcd_members().then(|| {
            let members = self.caches.etcd_members_of(etcd);
            members.iter().map(|member| member.name_any()).collect()
        });
        let image = etcd.spec.etcd.image.as_ref().unwrap_or(&self.config.images.etcd);
        let versions = MemberVersions::of(&self.caches.formed_members(etcd));
        let target = versions.and_then(|running| target(&running, image));
        let status = report::status(etcd, members, outcome, target, tls_ready);
        let applier = &self.context.applier;
        applier.apply_status(etcd, &status, report::STATUS_FIELDS).await?;
        Ok(())
    }
}

/// Whether the spec must not be reconciled, and no pod be replaced.
fn is_suspended(etcd: &Etcd) -> bool {
    let annotation = labels::annotation::SUSPEND_SPEC_RECONCILE;
    let is_suspended = etcd.annotations().contains_key(annotation);
    if is_suspended {
        debug!("suspended by annotation");
    }
    is_suspended
}

/// Whether volumes can grow now. Other changes may wait for members that are down because their volumes are full.
fn may_grow(etcd: &Etcd, cluster: &ValidatedCluster, progress: &Progress, version_change: &Progress) -> bool {
    // The StatefulSet is created again for it, and must not forget with how many members the cluster forms.
    let keeps_founders = !cluster.has_formed && u32::try_from(etcd.spec.replicas) != Ok(cluster.replicas);
    let is_possible = matches!(
        progress,
        Progress::Done | Progress::WaitingForMembers(_) | Progress::Blocked { .. }
    );
    !keeps_founders && is_possible && matches!(version_change, Progress::Done | Progress::Blocked { .. })
}

/// Whether the condition of the certificates names a fault that somebody may correct.
fn has_fault(tls_ready: Option<&Condition>) -> bool {
    tls_ready.is_some_and(|ready| !ready.is_true())
}

fn observed_generation(etcd: &Etcd) -> Option<i64> {
    etcd.status.as_ref()?.observed_generation
}

/// Whether the current spec has been reconciled before.
pub(crate) fn is_observed(etcd: &Etcd) -> bool {
    let observed = observed_generation(etcd);
    observed.is_some() && observed == etcd.metadata.generation
}

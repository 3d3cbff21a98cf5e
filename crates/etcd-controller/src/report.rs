//! The last step of a reconcile: reports its outcome in the status of the Etcd, and in Events.

pub(crate) mod requeue;
pub(crate) mod status;
mod warnings;

use std::{sync::Arc, time::Duration};

use api::{
    conditions::{ALL_MEMBERS_UPDATED, READY},
    crd::foreign::scale_selector,
    etcd_version::MemberVersions,
    labels::annotation::OPERATION_RECONCILE,
    names::UPDATE_HALT,
    quantity,
    v1alpha1::{Condition, ConditionStatus, Etcd, EtcdMember, OtherPoliciesState},
};
use jiff::Timestamp;
use k8s_openapi::{api::apps::v1::StatefulSet, apimachinery::pkg::apis::meta::v1::Time};
use kube::{ResourceExt as _, runtime::controller::Action};
use operator::{Context, apply::Applier, cache::decoded};
use process_basics::{HasReason as _, error_chain};
use reason_codes::Reason;
use serde_json::json;
use tracing::info;

use self::{
    requeue::{no_later_than, requeue_after},
    status::ReconcileOutcome,
};
use crate::{
    apply::Changes,
    certificates::Certificates,
    config::Images,
    execute::Executed,
    model::{
        error::ReconcileError,
        isolation::{self, Isolation, closes, ports_to_close},
        operation::{clear, is_observed, observed_generation, requested_operation},
        outdated_steward::OutdatedSteward,
        progress::{Progress, RETRY_AFTER},
    },
    objects::{
        context::StepContext,
        diagnose::{Diagnosis, Fault, diagnose},
    },
    observe::{Observed, ReconcileMode},
    rollout::{may_roll_out, setup::all_pods_have_template, stage},
    takeover::pinned_image,
    target::{images::default_images, pod_defaults::recorded_defaults},
    tls::{CertificateMetrics, condition, renewal::reread_after},
    validate::{policy, version::target},
};

/// The Scale's selector has a field manager of its own, because it is also written while the rest of the status is
/// etcd-druid's.
const SCALE_FIELD_MANAGER: &str = "etcd-controller-scale";
const AWAITS_CONDITIONS: &str = "the spec is applied, and the conditions haven't been updated yet";

/// The part of the status that describes the certificates.
pub(crate) struct TlsStatus {
    /// The condition `TLSReady`.
    ready: Option<Condition>,
    first_expiry: Option<Time>,
}

/// Writes the status, publishes Events for what is new, and returns when to reconcile again.
pub(crate) async fn report(
    ctx: StepContext<'_>,
    metrics: &CertificateMetrics,
    seen: &Observed<'_>,
    certificates: &Certificates,
    done: Executed,
) -> Result<Action, ReconcileError> {
    if let ReconcileMode::Watch(pause) = seen.mode {
        // The status is etcd-druid's, like the objects. `execute` has written the condition `TakenOver`.
        write_scale_selector(ctx, seen.etcd).await?;
        return Ok(Action::requeue(pause));
    }
    let (etcd, is_due) = (seen.etcd, !matches!(seen.mode, ReconcileMode::Deferred));
    let (mut tls_status, mut has_tls_fault, mut reread) = (None, false, None);
    if let Some(referenced) = &certificates.referenced {
        let tls_ready = condition::assess(etcd, referenced, done.tls.as_ref());
        has_tls_fault = certificates.awaits_issuer || tls_ready.iter().any(|ready| !ready.is_true());
        let mut expiries = vec![condition::first_expiry(etcd, referenced)];
        if let Some(tls) = &done.tls {
            metrics.set_expiries(etcd, &tls.validities);
            expiries.extend(tls.validities.iter().map(|(_, validity)| validity.end));
        }
        let first = expiries.iter().min().filter(|_| tls_ready.is_some());
        let first = first.and_then(|second| Timestamp::from_second(*second).ok());
        tls_status = Some(TlsStatus {
            ready: tls_ready,
            first_expiry: first.map(Time),
        });
        reread = reread_after(expiries, referenced.read_at.as_second());
    }
    report_changes(ctx, etcd, &done.changes).await;
    let regrant = done.regrant_after;
    let delay = async {
        let mut diagnosis = diagnose(ctx, etcd).await?;
        let has_new_spec = is_due && !is_observed(etcd);
        let of_rollout = || {
            let (set, config) = (ctx.caches.stateful_set(etcd)?, ctx.caches.applied_config(etcd));
            stage::description(etcd, &set, config.as_ref(), has_new_spec)
        };
        diagnosis.halt = halt(ctx, etcd);
        diagnosis
            .standing
            .extend(seen.outdated_steward.as_ref().map(OutdatedSteward::blockage));
        diagnosis.standing.extend(done.unknown_voter.clone());
        diagnosis.delay = diagnosis.delay.or_else(of_rollout);
        diagnosis
            .faults
            .extend(done.rollout.fault.clone().map(Fault::from));
        let outcome = outcome(ctx, seen, &done, &diagnosis);
        let mut errors = Vec::from_iter(outcome.error());
        errors.extend(
            diagnosis
                .standing
                .iter()
                .map(|found| (found.code, found.description.as_str())),
        );
        errors.dedup();
        for (code, description) in errors {
            report_error(ctx.operator, etcd, code, description).await;
        }
        // An Etcd that was suspended from the start has nothing to report.
        let has_begun = observed_generation(etcd).is_some() || certificates.referenced.is_some();
        if has_begun || outcome != ReconcileOutcome::Skipped {
            write_status(ctx, etcd, &outcome, &diagnosis, tls_status, Some(&done)).await?;
        }
        let is_applied = is_due && matches!(done.result, Ok(Progress::Done | Progress::NotRenewed { .. }));
        let mut recheck_request = None;
        if is_applied && requested_operation(etcd).is_some() {
            if !may_conditions_mislead(ctx, seen, &done) && !awaits_custodian(etcd) {
                clear(ctx.client(), etcd, OPERATION_RECONCILE).await?;
            }
            recheck_request = Some(recheck_request_after(!done.changes.is_empty()));
        }
        let pauses = [done.rollout.next_step?, done.compare_after, recheck_request];
        let next_step = pauses.into_iter().flatten().min();
        let delay = |progress: Progress| requeue_after(etcd, &progress, has_tls_fault, next_step);
        no_later_than(done.result.map(delay), diagnosis.recheck_after)
    };
    let limits = [regrant, reread, seen.takeover.recheck_after()];
    no_later_than(delay.await, limits.into_iter().flatten().min()).map(Action::requeue)
}

/// Describes the halt of an update, if the Etcd lacks that update. Only the ConfigMap names the Etcd on which it has failed,
/// which may be another tenant's.
fn halt(ctx: StepContext<'_>, etcd: &Etcd) -> Option<String> {
    let pulled =
        |images: &Images| [&images.steward, &images.etcd].map(|image| ctx.operator.platform.image(image));
    (pulled(&default_images(ctx, etcd)) != pulled(&ctx.config.images)).then(|| {
        let namespace = &ctx.operator.namespace;
        format!(
            "the update of Druid is halted: see `kubectl -n {namespace} describe configmap {UPDATE_HALT}`"
        )
    })
}

/// The outcome to report. While the spec is deferred, the status keeps the outcome of the last applied spec, and only
/// the rollout can change it.
fn outcome(
    ctx: StepContext<'_>,
    seen: &Observed<'_>,
    done: &Executed,
    diagnosis: &Diagnosis,
) -> ReconcileOutcome {
    let (etcd, is_due) = (seen.etcd, !matches!(seen.mode, ReconcileMode::Deferred));
    let blockage = done.rollout.blockage.clone();
    let mut outcome = match &done.result {
        Ok(_) if !is_due && may_roll_out(etcd) => return status::outcome_of_rollout(etcd, blockage),
        _ if !is_due => ReconcileOutcome::Skipped,
        Ok(Progress::Done) => status::outcome_of_members(&decoded(ctx.caches.members_of(etcd))),
        Ok(progress) => ReconcileOutcome::Unfinished(progress.clone()),
        Err(error) if error.is_throttled() => status::outcome_of_throttling(etcd, error, seen.now),
        Err(error) => ReconcileOutcome::Failed {
            code: error.reason(),
            description: error_chain(error),
        },
    };
    outcome.tolerate_starting_members(etcd, diagnosis, seen.now);
    match outcome.with(blockage) {
        ReconcileOutcome::Succeeded
            if !is_observed(etcd) && awaits_custodian(etcd) && may_conditions_mislead(ctx, seen, done) =>
        {
            let step = diagnosis.delay.as_deref().unwrap_or(AWAITS_CONDITIONS);
            ReconcileOutcome::Unfinished(Progress::UnderWay(step.to_owned()))
        }
        outcome => outcome,
    }
}

/// Publishes an Event for an error, unless the status has the error already.
pub(crate) async fn report_error(context: &Context, etcd: &Etcd, code: Reason, description: &str) {
    let mut reported = etcd.status.iter().flat_map(|status| &status.last_errors);
    if reported.all(|error| error.description != description) {
        let events = &context.events;
        events.warning(etcd, "Reconcile", code, description).await;
    }
}

/// Publishes an Event if objects were missing although the spec had been reconciled before, and for the unwise settings
/// of a new spec.
async fn report_changes(ctx: StepContext<'_>, etcd: &Etcd, changes: &Changes) {
    let context = ctx.operator;
    if !changes.is_empty() {
        info!(created = ?changes.created, updated = ?changes.updated, "applied");
    }
    if !is_observed(etcd) && !changes.is_empty() {
        let mut sentences = warnings::unwise_settings(&etcd.spec);
        sentences.extend(warnings::untested_version(&wanted_image(ctx, etcd)));
        let note = sentences.join(". ");
        if !note.is_empty() {
            let events = &context.events;
            events
                .warning(etcd, "Reconcile", Reason::UnwiseSetting, &note)
                .await;
        }
    }
    if is_observed(etcd) && !changes.created.is_empty() {
        let note = format!("created missing objects: {}", changes.created.join(", "));
        let events = &context.events;
        events.normal(etcd, "Reconcile", Reason::Repaired, note).await;
    }
}

/// The image of etcd that the members are to run.
fn wanted_image(ctx: StepContext<'_>, etcd: &Etcd) -> String {
    let named = pinned_image(ctx, etcd).or_else(|| etcd.spec.etcd_image());
    named.map_or_else(|| default_images(ctx, etcd).etcd, str::to_owned)
}

/// Writes this controller's part of the status. Without `tls`, the status keeps what it says about the certificates.
pub(crate) async fn write_status(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    outcome: &ReconcileOutcome,
    diagnosis: &Diagnosis,
    tls: Option<TlsStatus>,
    done: Option<&Executed>,
) -> Result<(), ReconcileError> {
    let reported_expiry = || etcd.status.as_ref()?.certificates_expire_at.clone();
    let tls = tls.unwrap_or_else(|| TlsStatus {
        ready: condition::reported(etcd),
        first_expiry: reported_expiry(),
    });
    let members = ctx.member_objects(etcd).include_etcd_members().then(|| {
        let members = ctx.caches.etcd_members_of(etcd);
        members.iter().map(|member| member.name_any()).collect()
    });
    let image = wanted_image(ctx, etcd);
    let versions = MemberVersions::of(&ctx.caches.formed_members(etcd));
    let target = versions.and_then(|running| target(&running, &image));
    // Descriptions of faults may count attempts, so only a new code gets an Event.
    let mut reported = etcd.status.iter().flat_map(|status| &status.last_errors);
    if let Some(Fault {
        code, description, ..
    }) = diagnosis.faults.first()
        && reported.all(|error| error.code != *code)
    {
        report_error(ctx.operator, etcd, *code, description).await;
    }
    let applied = ctx.caches.stateful_set(etcd);
    let policy_met = policy::condition(
        ctx.operator,
        &ctx.config.images,
        etcd,
        applied.as_deref(),
        outcome.error(),
    );
    let conditions = tls.ready.into_iter().chain(policy_met);
    let mut status = status::status(etcd, members, outcome, diagnosis, target, conditions);
    if let Some(intended) = done
        .map(|done| &done.members)
        .filter(|members| !members.is_empty())
    {
        status["intendedMembers"] = json!(intended);
    }
    if let Some(rollback) = done.and_then(|done| done.rollout.rollback.as_ref()) {
        status["rollback"] = json!(rollback);
    }
    let applied_defaults = done.and_then(|done| done.defaults.clone());
    let is_applied = applied_defaults.is_some();
    let defaults = applied_defaults.or_else(|| recorded_defaults(ctx.caches, etcd));
    let network = done.and_then(|done| done.network.as_ref());
    let others = network.map_or_else(|| isolation::reported(etcd), |network| network.others.as_ref());
    if let Some(others) = others {
        status["otherNetworkPolicies"] = json!(others);
    }
    let is_followed = others.is_some_and(|others| others.state == OtherPoliciesState::Followed);
    let open_ports = defaults
        .as_ref()
        .map(|defaults| open_ports(ctx, etcd, Isolation::of(etcd, defaults, ctx.config), is_applied));
    if let Some(open_ports) = open_ports.filter(|ports| !ports.is_empty() && !is_followed) {
        status["openPorts"] = json!(open_ports);
    }
    if let Some(quota) = defaults.as_ref().and_then(|defaults| defaults.quota) {
        status["defaultQuota"] = json!(quantity::from_bytes(quota));
    }
    if let Some(schedules) = defaults.and_then(|defaults| defaults.schedules(&etcd.spec)) {
        status["defaultSchedules"] = json!(schedules);
    }
    if let Some(expiry) = tls.first_expiry {
        status["certificatesExpireAt"] = json!(expiry);
    }
    write_scale_selector(ctx, etcd).await?;
    let applier = &ctx.operator.applier;
    applier.apply_status(etcd, &status, status::STATUS_FIELDS).await?;
    Ok(())
}

/// Gives autoscalers their selector, which Druid's CRD takes from a field that etcd-druid doesn't know. That costs one
/// request in the life of an Etcd.
async fn write_scale_selector(ctx: StepContext<'_>, etcd: &Etcd) -> Result<(), ReconcileError> {
    let status = json!({"scaleSelector": scale_selector(&etcd.name_any())});
    let applier = Applier::new(ctx.client().clone(), SCALE_FIELD_MANAGER);
    applier.apply_status(etcd, &status, &["scaleSelector"]).await?;
    Ok(())
}

/// When to check again for the annotation that requests a reconcile. No watch is enough for that: not every write of
/// this controller wakes it, and a watch that had to list again misses that the annotation was removed and set once
/// more.
fn recheck_request_after(has_written: bool) -> Duration {
    if has_written {
        Duration::from_secs(1)
    } else {
        RETRY_AFTER
    }
}

/// Whether the conditions of a running Etcd still describe an earlier generation.
fn awaits_custodian(etcd: &Etcd) -> bool {
    etcd.spec.replicas > 0 && etcd.has_unseen_edit()
}

/// Whether the conditions may say that a change is done while it isn't.
///
/// etcd-druid's conditions have no generation. Its clients, such as Gardener, trust them as soon as `observedGeneration`
/// is current, the annotation that has requested the reconcile is gone, and there is no error. So the first two wait
/// for the custodian.
fn may_conditions_mislead(ctx: StepContext<'_>, seen: &Observed<'_>, done: &Executed) -> bool {
    let set = ctx.caches.stateful_set(seen.etcd);
    let has_written = !done.changes.is_empty();
    done.has_joiners
        || is_wake_up_unseen(seen.etcd)
        || is_update_condition_stale(seen.etcd, has_written, set.as_deref(), &seen.formed_members)
}

/// Whether an Etcd that is to have members still looks hibernated, which Helm takes for done.
fn is_wake_up_unseen(etcd: &Etcd) -> bool {
    let is_inactive = |ready: &Condition| ready.status == ConditionStatus::Inactive;
    etcd.spec.replicas > 0 && etcd.condition(READY).is_some_and(is_inactive)
}

/// Whether `AllMembersUpdated` is true although members may be outdated. `has_written` says that this reconcile has
/// changed objects, which the caches don't show yet.
fn is_update_condition_stale(
    etcd: &Etcd,
    has_written: bool,
    set: Option<&StatefulSet>,
    members: &[Arc<EtcdMember>],
) -> bool {
    let Some(updated) = etcd.condition(ALL_MEMBERS_UPDATED) else {
        return false;
    };
    let intended = etcd.intended_members();
    let has_old_options = |member: &Arc<EtcdMember>| {
        let running = member
            .status
            .as_ref()
            .and_then(|status| status.observed_config_hash.as_ref());
        running.is_some_and(|hash| !member.wants_config(hash))
            && intended.iter().any(|found| found.name == member.name_any())
    };
    let is_behind = has_written
        || set.is_some_and(|set| !all_pods_have_template(set))
        || members.iter().any(has_old_options);
    updated.is_true() && is_behind && etcd.spec.replicas > 0
}

/// The ports without TLS that all namespaces reach, unless that is intended. `is_applied` says that this reconcile has written
/// the policy, which the cache may not show yet.
fn open_ports(ctx: StepContext<'_>, etcd: &Etcd, isolation: Isolation<'_>, is_applied: bool) -> Vec<i32> {
    let (policy, mut ports) = (
        ctx.caches.network_policy(etcd),
        etcd.spec.etcd.ports_without_tls(),
    );
    match isolation {
        Isolation::AllPorts(_) | Isolation::LeftToOthers => ports.clear(),
        Isolation::Open => {}
        Isolation::PortsWithoutTls if is_applied => {
            let closed = ports_to_close(etcd, policy.as_ref(), &ctx.caches.formed_members(etcd));
            ports.retain(|port| !closed.contains(port));
        }
        Isolation::PortsWithoutTls => ports.retain(|&port| !closes(policy.as_ref(), port)),
    }
    ports
}

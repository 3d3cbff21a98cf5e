//! Decides whether a new setup has failed. Pure.
//!
//! A setup has failed if a member crashes repeatedly with it, or if a member that was stopped for it isn't back in
//! time.
//!
//! # Invariants
//!
//! - Only members whose pod has the applied template, or is missing, are judged. The record of a member outlives its
//!   pods, so a crash of an earlier pod must not be blamed on the new setup.
//! - A member that is down for another cause, such as a lost node or a restore, doesn't count. The earlier setup would
//!   do no better.
//!
//! # Example
//!
//! `main-1` is stopped for a new template at 12:00. If a kubelet accepts its new pod at 12:01 and can't pull the image,
//! the setup has failed at 12:03. If the pod fits on no node, it has failed at 12:10, which leaves an autoscaler time
//! to add one. If the member restores its data, there is no limit.

use std::time::Duration;

use api::{
    AppliedState,
    conditions::{member as condition, member_fault},
    labels,
    v1alpha1::{Condition, EtcdMember, find_condition},
};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{ConfigMap, Pod},
};
use kube::ResourceExt as _;

use crate::{
    execute::rollout::member::has_been_ready,
    objects::{
        diagnose::pod::fault,
        read::{
            member_objects::is_restoring,
            pods::{container_statuses, has_run_steward, is_ready, pod_condition, pod_of, runs_steward},
            stateful_set::replicas,
        },
        setup::{LastServed, Members, announced_restart, options_hash, template_id},
    },
};

/// How long a known fault may keep a member down.
const FAULT_TIMEOUT: Duration = Duration::from_mins(2);
/// How long a stopped member may be down without a known fault. An autoscaler may add a node, a volume may be attached
/// to another node, and etcd may open a large database.
const STOP_TIMEOUT: Duration = Duration::from_mins(10);
/// A pod counts as the result of an announced stop if it is created within this time after the announcement.
const REPLACEMENT_TIME: SignedDuration = SignedDuration::from_mins(2);
/// A container that has been restarted so often is in a crash loop.
const CRASH_LOOP_RESTARTS: i32 = 2;

/// Returns why the applied setup has to be rolled back to the one in `record`, or `None` if it hasn't failed.
pub(super) fn failure(
    members: Members<'_>,
    record: &LastServed,
    (config, set): (&ConfigMap, &StatefulSet),
    pods: &[Pod],
    now: Timestamp,
) -> Option<String> {
    // The update revision is stale until the StatefulSet's controller has seen the last write.
    let status = set
        .status
        .as_ref()
        .filter(|status| status.observed_generation >= set.metadata.generation)?;
    let has_new_template = AppliedState::of(set).template_hash != record.setup.template_hash;
    (0..replicas(set)).find_map(|ordinal| {
        let pod = pod_of(members.etcd, pods, ordinal);
        let is_updated = |pod: &Pod| {
            pod.metadata.deletion_timestamp.is_none()
                && pod.labels().get(labels::POD_REVISION) == status.update_revision.as_ref()
        };
        if !pod.is_none_or(is_updated) {
            return None;
        }
        let member = Member {
            record: members.record(ordinal)?,
            pod,
            has_new_template,
            changed_at: record.changed_at,
        };
        let options = options_hash(config, template_id(set), &member.record.name_any());
        member
            .crash_loop(options.as_deref(), now)
            .or_else(|| member.overdue_stop(now))
    })
}

/// A member whose pod has the applied template, or is missing.
struct Member<'a> {
    record: &'a EtcdMember,
    pod: Option<&'a Pod>,
    /// False if the setups only differ in their settings.
    has_new_template: bool,
    /// When the members were given the applied setup.
    changed_at: Timestamp,
}

impl Member<'_> {
    /// Describes the member's crash loop, if it has one with the new setup. `options` is the hash of the options of
    /// etcd in that setup.
    fn crash_loop(&self, options: Option<&str>, now: Timestamp) -> Option<String> {
        let pod = self.pod?;
        let reported = self
            .record
            .status
            .as_ref()
            .and_then(|status| status.crash_loop.as_ref());
        // The record keeps the report of the previous pod until the new steward has started.
        let etcd_crashes = reported.filter(|crashes| {
            Some(crashes.config_hash.as_str()) == options
                && Some(&crashes.last_crash_time) >= pod.metadata.creation_timestamp.as_ref()
        });
        if let Some(crashes) = etcd_crashes {
            return Some(format!(
                "the etcd of {} crashes at each start, with {}",
                self.record.name_any(),
                crashes.message
            ));
        }
        // Other containers don't report their crashes, so the kubelet's count decides. It only counts against a new
        // template.
        let restarts = container_statuses(pod)
            .map(|container| container.restart_count)
            .max();
        let is_new = self.has_new_template && restarts >= Some(CRASH_LOOP_RESTARTS);
        let crash =
            fault(pod, now).filter(|fault| is_new && fault.code == member_fault::CONTAINER_FAILING)?;
        Some(crash.description)
    }

    /// Describes why the member is overdue, if it has been down for longer than [`FAULT_TIMEOUT`] with a known fault,
    /// or for longer than [`STOP_TIMEOUT`] since Druid stopped it.
    fn overdue_stop(&self, now: Timestamp) -> Option<String> {
        let steward_runs = self.pod.is_some_and(runs_steward);
        let ready = self.condition(condition::READY).filter(|_| steward_runs);
        if ready.is_some_and(Condition::is_true) || self.waits_for_data() {
            return None;
        }
        let fault = self.pod.and_then(|pod| fault(pod, now));
        let overdue = |since: Option<Timestamp>, timeout: Duration, cause: &str| {
            let lasted = now.duration_since(since?.max(self.changed_at));
            (lasted.is_positive() && lasted.unsigned_abs() >= timeout).then(|| {
                format!(
                    "{} hasn't come back within {} minutes: {cause}",
                    self.record.name_any(),
                    timeout.as_secs() / 60
                )
            })
        };
        let overdue_with_fault = match &fault {
            Some(fault) if fault.code == member_fault::NODE_NOT_READY => return None,
            // This counts from the start of the pod, and needs no announced stop: a pod that somebody else has deleted
            // gets the new template too.
            Some(fault) if fault.code != member_fault::UNSCHEDULABLE => overdue(
                self.new_pod().and_then(started_at),
                FAULT_TIMEOUT,
                &fault.description,
            ),
            // etcd passes the kubelet's probe but not its steward's, so it is unlikely to work for clients.
            None if let Some(ready) = ready => {
                overdue(self.ready_since_stop(), FAULT_TIMEOUT, &ready.message)
            }
            _ => None,
        };
        // The time that the steward took to prepare the data doesn't count.
        let initialized = self
            .condition(condition::INITIALIZED)
            .filter(|initialized| steward_runs && initialized.is_true());
        let stopped_at = self
            .stopped_at()
            .map(|at| transition(initialized).map_or(at, |since| since.max(at)));
        let cause = fault
            .as_ref()
            .map(|fault| &fault.description)
            .or_else(|| ready.map(|ready| &ready.message));
        overdue_with_fault.or_else(|| {
            overdue(
                stopped_at,
                STOP_TIMEOUT,
                cause.map_or("its pod hasn't become ready", String::as_str),
            )
        })
    }

    /// Whether the member restores, validates or receives its data, or waits for a recovery. That takes as long with
    /// any setup. A report only counts once a steward has run in this pod: until then, it is that of the previous pod.
    fn waits_for_data(&self) -> bool {
        let has_reason = |type_, reason| self.condition(type_).is_some_and(|found| found.reason == reason);
        let reports_wait = self.record.status.as_ref().is_some_and(is_restoring)
            || has_reason(condition::INITIALIZED, condition::VALIDATING)
            || has_reason(condition::READY, condition::RECOVERING)
            || has_reason(condition::READY, condition::LEARNER)
            || has_reason(condition::READY, condition::WAITING_TO_JOIN);
        self.record.orders().joins_as_learner || (reports_wait && self.pod.is_some_and(has_run_steward))
    }

    fn condition(&self, type_: &str) -> Option<&Condition> {
        find_condition(&self.record.status.as_ref()?.conditions, type_)
    }

    /// The pod, if it has a new template with which it has never been ready.
    fn new_pod(&self) -> Option<&Pod> {
        self.pod
            .filter(|pod| self.has_new_template && !has_been_ready(pod))
    }

    /// When the pod became ready, or when the member was stopped if that is later: the kubelet may have missed the
    /// stop.
    fn ready_since_stop(&self) -> Option<Timestamp> {
        let ready = pod_condition(self.pod.filter(|pod| is_ready(pod))?, "Ready")?;
        Some(ready.last_transition_time.as_ref()?.0.max(self.stopped_at()?))
    }

    /// When Druid stopped the member for the new setup, by replacing its pod or by restarting its etcd. `None` if Druid
    /// didn't, or the member has served since.
    ///
    /// The announcement of a replacement stays on the record, so it has to be matched with the current pod.
    fn stopped_at(&self) -> Option<Timestamp> {
        let announced = self
            .record
            .orders()
            .pod_replaced_at
            .filter(|at| *at >= self.changed_at);
        let restart = transition(self.record.status.as_ref().and_then(announced_restart));
        match (self.pod, self.new_pod()) {
            // The pod is missing. If a steward has initialized the member since the announcement, that was an earlier
            // stop.
            (None, _) => {
                announced.filter(|at| transition(self.condition(condition::INITIALIZED)) < Some(*at))
            }
            (_, Some(new)) => {
                let created = new.creation_timestamp()?.0;
                // A wake-up announces nothing, and creates its pods together with the setup.
                let is_close = |at: &Timestamp| created.duration_since(*at).abs() < REPLACEMENT_TIME;
                let replaced = announced
                    .filter(|at| created.duration_since(*at) < REPLACEMENT_TIME)
                    .or_else(|| Some(self.changed_at).filter(is_close))?;
                // The previous pod may have been down already, since a restart for other options.
                Some(restart.map_or(replaced, |restart| restart.min(replaced)))
            }
            // The pod is an old one or has been ready, so only a restart for new options can have stopped the member.
            (Some(_), None) => restart,
        }
    }
}

fn transition(condition: Option<&Condition>) -> Option<Timestamp> {
    Some(condition?.last_transition_time.as_ref()?.0)
}

/// When a kubelet has accepted the pod.
fn started_at(pod: &Pod) -> Option<Timestamp> {
    Some(pod.status.as_ref()?.start_time.as_ref()?.0)
}

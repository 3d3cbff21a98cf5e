//! Decides whether a new setup has failed. Pure.
//!
//! A setup has failed if a member crashes repeatedly with it, or if a member that was stopped for it isn't back in time. A
//! member that is down for another cause says nothing about the setup.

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
/// How long it may be down otherwise. An autoscaler may add a node, a volume may be attached to another node, and etcd may open a
/// large database.
const STOP_TIMEOUT: Duration = Duration::from_mins(10);
/// A pod that is created later than this after an announcement doesn't follow the announced stop.
const REPLACEMENT_TIME: SignedDuration = SignedDuration::from_mins(2);
/// A container that has been restarted so often is in a crash loop.
const CRASH_LOOP_RESTARTS: i32 = 2;

/// Why the applied setup has to be rolled back to that of `record`, if it has to.
pub(super) fn failure(
    members: Members<'_>,
    record: &LastServed,
    (config, set): (&ConfigMap, &StatefulSet),
    pods: &[Pod],
    now: Timestamp,
) -> Option<String> {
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
    changed_at: Timestamp,
}

impl Member<'_> {
    /// `options` is the hash of the options that the member is meant to run with.
    fn crash_loop(&self, options: Option<&str>, now: Timestamp) -> Option<String> {
        let pod = self.pod?;
        let reported = self
            .record
            .status
            .as_ref()
            .and_then(|status| status.crash_loop.as_ref());
        // The record keeps the report of the previous pod until the new steward has started.
        let of_etcd = reported.filter(|crashes| {
            Some(crashes.config_hash.as_str()) == options
                && Some(&crashes.last_crash_time) >= pod.metadata.creation_timestamp.as_ref()
        });
        if let Some(crashes) = of_etcd {
            return Some(format!(
                "the etcd of {} crashes at each start, with {}",
                self.record.name_any(),
                crashes.message
            ));
        }
        let restarts = container_statuses(pod)
            .map(|container| container.restart_count)
            .max();
        let is_new = self.has_new_template && restarts >= Some(CRASH_LOOP_RESTARTS);
        let crash =
            fault(pod, now).filter(|fault| is_new && fault.code == member_fault::CONTAINER_FAILING)?;
        Some(crash.description)
    }

    fn overdue_stop(&self, now: Timestamp) -> Option<String> {
        let reports = self.pod.is_some_and(runs_steward);
        let ready = self.condition(condition::READY).filter(|_| reports);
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
        let of_fault = match &fault {
            Some(fault) if fault.code == member_fault::NODE_NOT_READY => return None,
            // Also a pod that somebody else has deleted gets the new template.
            Some(fault) if fault.code != member_fault::UNSCHEDULABLE => overdue(
                self.new_pod().and_then(started_at),
                FAULT_TIMEOUT,
                &fault.description,
            ),
            // etcd passes the kubelet's probe, but not its steward's: clients fare no better.
            None if let Some(ready) = ready => {
                overdue(self.ready_since_stop(), FAULT_TIMEOUT, &ready.message)
            }
            _ => None,
        };
        // The time for the member's data doesn't count.
        let initialized = self
            .condition(condition::INITIALIZED)
            .filter(|initialized| reports && initialized.is_true());
        let stopped_at = self
            .stopped_at()
            .map(|at| transition(initialized).map_or(at, |since| since.max(at)));
        let cause = fault
            .as_ref()
            .map(|fault| &fault.description)
            .or_else(|| ready.map(|ready| &ready.message));
        of_fault.or_else(|| {
            overdue(
                stopped_at,
                STOP_TIMEOUT,
                cause.map_or("its pod hasn't become ready", String::as_str),
            )
        })
    }

    /// Data takes as long as its size requires, with any setup. The record keeps the report of the previous pod until the
    /// new steward has started.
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

    /// Since when the pod is ready, or since the stop if the kubelet has missed that.
    fn ready_since_stop(&self) -> Option<Timestamp> {
        let ready = pod_condition(self.pod.filter(|pod| is_ready(pod))?, "Ready")?;
        Some(ready.last_transition_time.as_ref()?.0.max(self.stopped_at()?))
    }

    /// When Druid has stopped the member for the new setup, if it hasn't served since. The announcement of a replacement stays
    /// on the record, so it may be that of an earlier pod.
    fn stopped_at(&self) -> Option<Timestamp> {
        let announced = self
            .record
            .orders()
            .pod_replaced_at
            .filter(|at| *at >= self.changed_at);
        let restart = transition(self.record.status.as_ref().and_then(announced_restart));
        match (self.pod, self.new_pod()) {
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

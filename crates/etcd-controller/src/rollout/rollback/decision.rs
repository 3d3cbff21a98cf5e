//! Decides whether a new setup has proven itself, or has failed. Pure.
//!
//! A setup has failed if a member crashes repeatedly with it, or if a member that was stopped for it isn't back in time. A
//! member that is down for another cause says nothing about the setup.

use std::{sync::Arc, time::Duration};

use api::{
    AppliedState,
    conditions::{member as condition, member_fault},
    labels, names,
    v1alpha1::{Condition, Etcd, EtcdMember, EtcdMemberStatus, find_condition},
};
use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{ConfigMap, Pod},
};
use kube::ResourceExt as _;

use crate::{
    diagnose::pod::fault,
    observe::{
        member_objects::is_restoring,
        pods::{container_statuses, pod_of},
        stateful_set::replicas,
    },
    rollout::member::has_been_ready,
    setup::{LastServed, all_pods_have_template, options_hash, template_id},
};

/// How long a member may be down for a new setup if the cause is known.
const FAULT_TIMEOUT: Duration = Duration::from_mins(2);
/// How long it may be down otherwise. An autoscaler may add a node, a volume may be attached to another node, and etcd may open a
/// large database.
const STOP_TIMEOUT: Duration = Duration::from_mins(10);
/// A container that has been restarted so often is in a crash loop.
const CRASH_LOOP_RESTARTS: i32 = 2;

/// The members' records.
#[derive(Clone, Copy)]
pub(super) struct Members<'a> {
    pub(super) etcd: &'a Etcd,
    pub(super) records: &'a [Arc<EtcdMember>],
}

impl<'a> Members<'a> {
    fn name(self, ordinal: u32) -> String {
        names::member(
            &self.etcd.name_any(),
            self.etcd.spec.member_name_prefix.as_deref(),
            ordinal,
        )
    }

    fn record(self, ordinal: u32) -> Option<&'a EtcdMember> {
        let name = self.name(ordinal);
        self.records
            .iter()
            .find(|record| record.name_any() == name)
            .map(|record| &**record)
    }

    fn status(self, ordinal: u32) -> Option<&'a EtcdMemberStatus> {
        self.record(ordinal)?.status.as_ref()
    }

    /// False if [`failure`] would find nothing, so that the pods needn't be read.
    pub(super) fn may_fail(self, set: &StatefulSet) -> bool {
        let ready = set.status.as_ref().and_then(|status| status.ready_replicas);
        i64::from(ready.unwrap_or(0)) < i64::from(replicas(set))
            || !(0..replicas(set)).all(|ordinal| self.status(ordinal).is_some_and(serves))
    }
}

fn serves(status: &EtcdMemberStatus) -> bool {
    find_condition(&status.conditions, condition::READY).is_some_and(Condition::is_true)
        && restart(status).is_none()
}

/// The condition by which a steward has announced that it restarts its etcd for other options.
fn restart(status: &EtcdMemberStatus) -> Option<&Condition> {
    find_condition(&status.conditions, condition::RESTARTING)
        .filter(|restart| restart.is_true() && restart.reason == condition::CONFIGURATION_CHANGED)
}

/// Whether each member serves in a pod of the applied template, with the options for that template.
pub(super) fn all_serve(members: Members<'_>, config: &ConfigMap, set: &StatefulSet) -> bool {
    let has_options = |ordinal| {
        let observed = members
            .status(ordinal)
            .and_then(|status| status.observed_config_hash.clone());
        observed.is_some() && observed == options_hash(config, template_id(set), &members.name(ordinal))
    };
    all_pods_have_template(set) && !members.may_fail(set) && (0..replicas(set)).all(has_options)
}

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
        let down_for = now.duration_since(self.stopped_at()?.max(self.changed_at));
        let status = self.record.status.as_ref();
        let not_ready = status
            .and_then(|status| find_condition(&status.conditions, condition::READY))
            .filter(|ready| !ready.is_true());
        // Data takes as long as its size requires, with any setup.
        let waits_for_data = self.record.orders().joins_as_learner
            || status.is_some_and(is_restoring)
            || not_ready.is_some_and(|ready| {
                [condition::VALIDATING, condition::LEARNER].contains(&ready.reason.as_str())
            });
        let (timeout, cause) = match (self.pod.and_then(|pod| fault(pod, now)), not_ready) {
            (Some(fault), _) if fault.code == member_fault::NODE_NOT_READY => return None,
            _ if waits_for_data => return None,
            (Some(fault), _) if fault.code == member_fault::UNSCHEDULABLE => {
                (STOP_TIMEOUT, fault.description)
            }
            (Some(fault), _) => (FAULT_TIMEOUT, fault.description),
            // etcd has started and answers, but doesn't get along with the other members.
            (None, Some(ready))
                if [condition::NO_LEADER, condition::NO_QUORUM].contains(&ready.reason.as_str()) =>
            {
                (FAULT_TIMEOUT, ready.message.clone())
            }
            (None, Some(ready)) => (STOP_TIMEOUT, ready.message.clone()),
            (None, None) => (STOP_TIMEOUT, "its pod hasn't become ready".to_owned()),
        };
        (down_for.is_positive() && down_for.unsigned_abs() >= timeout).then(|| {
            format!(
                "{} isn't back {} minutes after its stop: {cause}",
                self.record.name_any(),
                timeout.as_secs() / 60
            )
        })
    }

    /// When the member was stopped for the new setup, if it hasn't served since.
    fn stopped_at(&self) -> Option<Timestamp> {
        let announced = self
            .record
            .orders()
            .pod_replaced_at
            .filter(|at| *at >= self.changed_at);
        match self.pod {
            None => announced,
            Some(pod) if self.has_new_template && !has_been_ready(pod) => {
                announced.or_else(|| pod.creation_timestamp().map(|created| created.0))
            }
            Some(_) => Some(
                restart(self.record.status.as_ref()?)?
                    .last_transition_time
                    .as_ref()?
                    .0,
            ),
        }
    }
}

//! Holds back the Warnings about a stop that Druid has announced. Pure.
//!
//! Invariant: a Warning is only delayed, never dropped. Its Event is published as Normal at once, and again as a Warning if the
//! outage outlasts its timeout, or the etcd-controller finds a fault.

use std::{collections::BTreeMap, time::Duration};

use api::{
    RecoveryOrder,
    conditions::{all_members_updated, backup_ready, member as member_condition, member_summary, ready},
    v1alpha1::{Condition, EtcdMemberSummary, EtcdStatus, MemberStatus, find_condition},
};
use jiff::Timestamp;

use crate::{
    cluster::ObservedCluster,
    member::saturating_add,
    ready::is_stopping,
    transitions::{self, Transition, event},
};

/// How long a pod or its etcd may take to restart.
const RESTART_TIMEOUT: Duration = Duration::from_mins(5);
/// How long a stop may take in which a database is copied or rewritten.
const TRANSFER_TIMEOUT: Duration = Duration::from_mins(30);
/// An announcement explains a stop that comes so close to it.
const ANNOUNCEMENT_VALIDITY: Duration = Duration::from_mins(2);

/// The reason of an Event, and its member.
type Key = (&'static str, Option<String>);

/// The Warnings of one Etcd that are held back, with their deadlines. `None` until the first review after a start.
#[derive(Clone, Debug, Default)]
pub(crate) struct HeldWarnings(Option<BTreeMap<Key, Timestamp>>);

impl HeldWarnings {
    /// Makes those `events` Normal that are about an announced stop, and adds the Warnings that are due.
    pub(crate) fn review(&self, change: Change<'_>, events: &mut Vec<Transition>) -> Self {
        let mut held = BTreeMap::new();
        let has_fault = change.cluster.member_fault().is_some();
        // Members come first, because the quorum and the backups depend on them.
        for (warning, since) in transitions::outages(change.after) {
            let key = (warning.reason, warning.member.clone());
            let announced = || change.timeout(&warning, since, &held);
            let new = events
                .iter_mut()
                .find(|event| event.is_warning && event.reason == key.0 && event.member == key.1);
            let deadline = match (&new, &self.0) {
                (Some(_), _) => announced().map(|timeout| saturating_add(change.now, timeout)),
                (None, Some(before)) => before.get(&key).copied(),
                (None, None) => announced()
                    .map(|timeout| saturating_add(since, timeout))
                    .filter(|deadline| *deadline > change.now),
            };
            match (deadline, new) {
                (Some(deadline), new) if deadline > change.now && !has_fault => {
                    if let Some(event) = new {
                        event.is_warning = false;
                        event.note = format!("as part of a planned change, {}", event.note);
                    }
                    held.insert(key, deadline);
                }
                (Some(_), None) => events.push(warning),
                _ => {}
            }
        }
        Self(Some(held))
    }

    /// When the next Warning is due.
    pub(crate) fn deadline(&self) -> Option<Timestamp> {
        self.0.as_ref()?.values().min().copied()
    }
}

/// Two successive statuses, and the objects from which the second one was made.
#[derive(Clone, Copy)]
pub(crate) struct Change<'a> {
    pub(crate) cluster: &'a ObservedCluster,
    pub(crate) before: &'a EtcdStatus,
    pub(crate) after: &'a EtcdStatus,
    pub(crate) now: Timestamp,
}

impl Change<'_> {
    /// How long the outage that began at `since` may last. `None` if it wasn't announced.
    fn timeout(
        self,
        warning: &Transition,
        since: Timestamp,
        held: &BTreeMap<Key, Timestamp>,
    ) -> Option<Duration> {
        let members = &self.after.members;
        let of_any_member = || {
            let timeouts = members.iter().filter_map(|member| self.of_stop(member, since));
            timeouts.max()
        };
        let is_held = |member: &EtcdMemberSummary| {
            held.contains_key(&(event::MEMBER_NOT_READY, Some(member.name.clone())))
        };
        let of_member = |member: &EtcdMemberSummary| match member.reason.as_str() {
            // An election, or the stop of one of two voters.
            member_condition::NO_LEADER | member_condition::NO_QUORUM => of_any_member(),
            // The kubelet's probe lags behind a short restart, whose announcement may be gone by then.
            member_summary::CONTAINERS_NOT_READY if self.was_updating() => Some(RESTART_TIMEOUT),
            // The order to leave is gone if scaling in was taken back.
            member_condition::SCALED_IN => Some(TRANSFER_TIMEOUT),
            _ => self.of_stop(member, since),
        };
        match warning.reason {
            event::QUORUM_LOST => members
                .iter()
                .filter(|member| member.status != MemberStatus::Ready)
                .map(|member| of_member(member).or_else(|| is_held(member).then_some(RESTART_TIMEOUT)))
                .collect::<Option<Vec<_>>>()?
                .into_iter()
                .max()
                .or_else(of_any_member),
            event::BACKUP_FAILED => {
                let failure = find_condition(&self.after.conditions, backup_ready::TYPE)?;
                match failure.reason.as_str() {
                    // The members take a full snapshot when another store or new keys reach them.
                    backup_ready::OTHER_STORE | backup_ready::NOT_ENCRYPTED | backup_ready::NOT_SIGNED => {
                        (self.cluster.wanted_members() > 0).then_some(RESTART_TIMEOUT)
                    }
                    backup_ready::STEWARD_DOWN | "EtcdUnreachable" => of_any_member().or_else(|| {
                        (self.was_updating() || members.iter().any(is_held)).then_some(RESTART_TIMEOUT)
                    }),
                    _ => None,
                }
            }
            _ => of_member(
                members
                    .iter()
                    .find(|member| Some(&member.name) == warning.member.as_ref())?,
            ),
        }
    }

    /// The timeout of a stop of this member that was announced for the time `at`.
    fn of_stop(self, member: &EtcdMemberSummary, at: Timestamp) -> Option<Duration> {
        let is_starting = [self.before, self.after]
            .into_iter()
            .filter_map(|status| find_condition(&status.conditions, ready::TYPE))
            .any(|ready| ready.reason == ready::STARTING);
        if is_starting || is_stopping(self.cluster) || self.cluster.etcd.recovery().is_some() {
            return Some(TRANSFER_TIMEOUT);
        }
        let mut observed = self.cluster.members.iter();
        let record = observed.find(|observed| observed.name == member.name)?;
        let record = record.etcd_member.as_ref()?.0.as_ref().ok()?;
        let orders = record.orders();
        let restart = record
            .status
            .as_ref()
            .and_then(|status| find_condition(&status.conditions, member_condition::RESTARTING))
            .filter(|restart| restart.is_true());
        let moves_data = orders.joins_as_learner
            || orders.leaves
            || orders.recovery != RecoveryOrder::None
            || restart.is_some_and(|restart| restart.reason == member_condition::DRAINED);
        if moves_data {
            return Some(TRANSFER_TIMEOUT);
        }
        let is_replaced = orders.pod_replaced_at.is_some_and(|time| is_close(time, at));
        (is_replaced || restart.is_some()).then_some(RESTART_TIMEOUT)
    }

    /// Whether the members get a new template or configuration, or have just got it.
    fn was_updating(self) -> bool {
        let updated = |status: &EtcdStatus| {
            find_condition(&status.conditions, all_members_updated::TYPE).is_some_and(|updated| {
                updated.reason == all_members_updated::NOT_ALL_UPDATED || self.has_just_become_true(updated)
            })
        };
        updated(self.before) || updated(self.after)
    }

    fn has_just_become_true(self, condition: &Condition) -> bool {
        let since = condition.last_transition_time.as_ref();
        condition.is_true() && since.is_some_and(|since| is_close(since.0, self.now))
    }
}

fn is_close(one: Timestamp, other: Timestamp) -> bool {
    one.duration_since(other).unsigned_abs() < ANNOUNCEMENT_VALIDITY
}

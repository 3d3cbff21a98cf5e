//! Decides which Warnings are deferred because Druid itself has announced the stop, as in a rollout. Pure.
//!
//! # Invariants
//!
//! - A Warning is deferred, not dropped. Its Event is published as Normal at once, and again as a Warning if the outage
//!   outlasts its timeout, or the etcd-controller finds a fault.
//! - `QuorumLost` is deferred only if the outage of every member that is down is explained. A planned restart must not
//!   hide the failure of another member.
//!
//! The deadlines are kept in memory. After a restart, the custodian derives them again for outages that are still
//! announced and within their timeout. It assumes that the other Warnings were published.
//!
//! # Example
//!
//! At 10:00 a rollout records on `main-1` that it replaces the pod, and the member stops serving. `MemberNotReady` is
//! published as Normal. If `main-1` serves again by 10:05, no Warning follows. Otherwise the same Event is published as
//! a Warning at 10:05, or earlier if the etcd-controller reports that the new image can't be pulled.

use std::{collections::BTreeMap, time::Duration};

use api::{
    announcement::{AnnouncedStop, is_close},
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

/// Identifies a Warning across reconciles.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    reason: &'static str,
    /// `None` for a Warning about the quorum or the backups.
    member: Option<String>,
}

/// The deferred Warnings of one Etcd, with their deadlines. `None` until the first review after the custodian has
/// started.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeferredWarnings(Option<BTreeMap<Key, Timestamp>>);

impl DeferredWarnings {
    /// Turns the Warnings in `events` that are about an announced stop into Normal Events, and adds the deferred
    /// Warnings that are due. Returns the Warnings that are deferred from now on.
    pub(crate) fn review(&self, change: Change<'_>, events: &mut Vec<Transition>) -> Self {
        let mut deferred = BTreeMap::new();
        let has_fault = change.cluster.member_fault().is_some();
        // Members come first, because the quorum and the backups depend on them.
        for (warning, since) in transitions::outages(change.after) {
            let key = Key {
                reason: warning.reason,
                member: warning.member.clone(),
            };
            let announced = || change.timeout(&warning, since, &deferred);
            let new = events
                .iter_mut()
                .find(|event| event.is_warning && event.reason == key.reason && event.member == key.member);
            let deadline = match (&new, &self.0) {
                // The outage has just begun.
                (Some(_), _) => announced().map(|timeout| saturating_add(change.now, timeout)),
                // The outage goes on, and keeps its deadline if its Warning was deferred.
                (None, Some(before)) => before.get(&key).copied(),
                // The custodian has restarted during the outage, and has lost its deadlines.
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
                    deferred.insert(key, deadline);
                }
                (Some(_), None) => events.push(warning),
                _ => {}
            }
        }
        Self(Some(deferred))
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
    /// How long the Warning about an outage that began at `since` is deferred. `None` if no announcement explains the
    /// outage.
    fn timeout(
        self,
        warning: &Transition,
        since: Timestamp,
        deferred: &BTreeMap<Key, Timestamp>,
    ) -> Option<Duration> {
        let members = &self.after.members;
        let of_any_member = || {
            let timeouts = members
                .iter()
                .filter_map(|member| self.stop_timeout(member, since));
            timeouts.max()
        };
        let is_deferred = |member: &EtcdMemberSummary| {
            deferred.contains_key(&Key {
                reason: event::MEMBER_NOT_READY,
                member: Some(member.name.clone()),
            })
        };
        let of_member = |member: &EtcdMemberSummary| match member.reason.as_str() {
            // The announced stop of another member explains this: it causes an election, or leaves one of two voters
            // without a quorum.
            member_condition::NO_LEADER | member_condition::NO_QUORUM => of_any_member(),
            // The kubelet's probe lags behind a short restart, whose announcement may be gone by then.
            member_summary::CONTAINERS_NOT_READY if self.was_updating() => Some(RESTART_TIMEOUT),
            // The order to leave is gone if scaling in was taken back.
            member_condition::SCALED_IN => Some(TRANSFER_TIMEOUT),
            _ => self.stop_timeout(member, since),
        };
        match warning.reason {
            // Collecting into an `Option` gives `None` as soon as the outage of one member is unexplained.
            event::QUORUM_LOST => members
                .iter()
                .filter(|member| member.status != MemberStatus::Ready)
                .map(|member| of_member(member).or_else(|| is_deferred(member).then_some(RESTART_TIMEOUT)))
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
                        (self.was_updating() || members.iter().any(is_deferred)).then_some(RESTART_TIMEOUT)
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

    /// How long this member may be down if a stop of it, or of the whole cluster, was announced around the time `at`.
    /// `None` if there is no such announcement.
    fn stop_timeout(self, member: &EtcdMemberSummary, at: Timestamp) -> Option<Duration> {
        let is_starting = [self.before, self.after]
            .into_iter()
            .filter_map(|status| find_condition(&status.conditions, ready::TYPE))
            .any(|ready| ready.reason == ready::STARTING);
        if is_starting || is_stopping(self.cluster) || self.cluster.etcd.recovery().is_some() {
            return Some(TRANSFER_TIMEOUT);
        }
        let mut members = self.cluster.members.iter();
        let observed = members.find(|observed| observed.name == member.name)?;
        let record = observed.etcd_member.as_ref()?.0.as_ref().ok()?;
        let stop = AnnouncedStop::of(self.after, record, observed.claim.as_deref(), Some(at))?;
        Some(match stop {
            AnnouncedStop::MembershipChange
            | AnnouncedStop::Recovery
            | AnnouncedStop::NewVolume
            | AnnouncedStop::Drain => TRANSFER_TIMEOUT,
            AnnouncedStop::Restart => RESTART_TIMEOUT,
        })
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

//! Defers the Warnings that a [planned change](api::planned) excuses. Pure.
//!
//! # Invariants
//!
//! - A Warning is deferred, not dropped. Its Event is published as Normal at once, and again as a Warning if the outage
//!   outlasts its timeout, or the etcd-controller finds a fault.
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
    conditions::BACKUP_READY,
    planned::{Passing, RESTART_TIMEOUT, Situation, Symptom},
    v1alpha1::{Etcd, EtcdStatus, MemberStatus, find_condition},
};
use jiff::Timestamp;
use reason_codes::Reason;

use crate::{
    cluster::ObservedCluster,
    member::saturating_add,
    transitions::{self, Transition},
};

/// Identifies a Warning across reconciles.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    reason: Reason,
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
            let announced = || change.timeout(&warning, &deferred);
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

/// A new status, and the objects from which it was made.
#[derive(Clone, Copy)]
pub(crate) struct Change<'a> {
    pub(crate) cluster: &'a ObservedCluster,
    pub(crate) after: &'a EtcdStatus,
    pub(crate) now: Timestamp,
}

impl Change<'_> {
    /// How long a Warning is deferred. `None` if no planned change explains it.
    fn timeout(self, warning: &Transition, deferred: &BTreeMap<Key, Timestamp>) -> Option<Duration> {
        let members = || self.cluster.members.iter();
        let records: Vec<_> = members()
            .filter_map(|member| member.etcd_member.as_ref()?.0.as_ref().ok())
            .collect();
        let claims: Vec<_> = members().filter_map(|member| member.claim.as_deref()).collect();
        let situation = Situation {
            etcd: &self.etcd(),
            records: &records,
            claims: &claims,
            tasks: None,
            now: self.now,
        };
        let timeout = |symptom| Some(situation.excuse(symptom)?.timeout);
        if let Some(member) = &warning.member {
            return timeout(Symptom::MemberDown(member));
        }
        let reason = match warning.reason {
            Reason::QuorumLost => warning.reason.as_str(),
            _ => &find_condition(&self.after.conditions, BACKUP_READY)?.reason,
        };
        // A member's announcement may be gone before it serves again, so its deferred Warning stands in for it.
        let is_deferred = |name: &String| deferred.keys().any(|key| key.member.as_ref() == Some(name));
        let mut down = self
            .after
            .members
            .iter()
            .filter(|member| member.status != MemberStatus::Ready);
        let follows_deferred = !deferred.is_empty()
            && matches!(Passing::of(reason), Passing::Always | Passing::Outage)
            && down.all(|member| {
                is_deferred(&member.name) || timeout(Symptom::MemberDown(&member.name)).is_some()
            });
        timeout(Symptom::Reason(reason)).or_else(|| follows_deferred.then_some(RESTART_TIMEOUT))
    }

    /// The Etcd as it is once the new status is written.
    fn etcd(self) -> Etcd {
        let mut etcd = Etcd::clone(&self.cluster.etcd);
        let (status, after) = (etcd.status.get_or_insert_default(), self.after);
        status
            .conditions
            .retain(|old| find_condition(&after.conditions, &old.type_).is_none());
        status.conditions.extend_from_slice(&after.conditions);
        status.members.clone_from(&after.members);
        status.replicas = after.replicas;
        etcd
    }
}

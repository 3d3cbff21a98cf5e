//! The Events for what has changed between two statuses. Pure.

use api::{
    conditions::{BACKUP_READY, CLUSTER_ID_MISMATCH, DATA_VOLUMES_READY, READY},
    v1alpha1::{Condition, ConditionStatus, EtcdMemberSummary, EtcdStatus, MemberStatus, find_condition},
};
use jiff::Timestamp;
use reason_codes::Reason;

use crate::report::leader;

/// A change of the status, to be published as an Event.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Transition {
    pub is_warning: bool,
    pub reason: Reason,
    pub note: String,
    /// The member that the Event is related to.
    pub member: Option<String>,
}

impl Transition {
    fn related_to(self, member: &str) -> Self {
        Self {
            member: Some(member.to_owned()),
            ..self
        }
    }
}

/// The changes from `before` to `after`. `last_leader` is the last leader that was known, because `before` has none
/// during an election.
pub fn between(before: &EtcdStatus, after: &EtcdStatus, last_leader: Option<&str>) -> Vec<Transition> {
    let is_hibernated = is_hibernated(after);
    let members = after.members.iter().filter_map(|member| {
        let old = before.members.iter().find(|old| old.name == member.name);
        member_transition(old, member).filter(|transition| !(is_hibernated && transition.is_warning))
    });
    let conditions = |type_| {
        let after = find_condition(&after.conditions, type_)?;
        Some((find_condition(&before.conditions, type_), after))
    };
    members
        .chain(leader_transition(last_leader, leader(after)))
        .chain(conditions(READY).and_then(|(old, new)| quorum_transition(old, new)))
        .chain(conditions(CLUSTER_ID_MISMATCH).and_then(|(old, new)| cluster_id_transition(old, new)))
        .chain(conditions(BACKUP_READY).and_then(|(old, new)| backup_transition(old, new)))
        .chain(conditions(DATA_VOLUMES_READY).and_then(|(old, new)| volume_transition(old, new)))
        .collect()
}

/// The Warnings for what is still down in this status, each with the time when that began. Members come first.
pub(crate) fn outages(status: &EtcdStatus) -> Vec<(Transition, Timestamp)> {
    let members = status
        .members
        .iter()
        .filter(|member| member.status == MemberStatus::NotReady && !is_hibernated(status))
        .map(|member| (not_ready(member), &member.last_transition_time));
    let quorum = find_condition(&status.conditions, READY)
        .filter(|ready| ready.reason == Reason::QuorumLost)
        .map(|ready| (quorum_lost(ready), &ready.last_transition_time));
    let backups = find_condition(&status.conditions, BACKUP_READY)
        .filter(|ready| ready.is_false())
        .map(|ready| (backup_failed(ready), &ready.last_transition_time));
    members
        .chain(quorum)
        .chain(backups)
        .filter_map(|(warning, since)| Some((warning, since.as_ref()?.0)))
        .collect()
}

fn not_ready(member: &EtcdMemberSummary) -> Transition {
    let note = format!("member {} doesn't serve: {}", member.name, member.reason);
    warning(Reason::MemberNotReady, note).related_to(&member.name)
}

fn quorum_lost(ready: &Condition) -> Transition {
    warning(Reason::QuorumLost, ready.message.clone())
}

fn backup_failed(ready: &Condition) -> Transition {
    warning(
        Reason::BackupFailed,
        format!("{}: {}", ready.reason, ready.message),
    )
}

fn member_transition(old: Option<&EtcdMemberSummary>, new: &EtcdMemberSummary) -> Option<Transition> {
    if old.is_some_and(|old| old.status == new.status) {
        return None;
    }
    let name = &new.name;
    match new.status {
        MemberStatus::Ready => {
            Some(normal(Reason::MemberReady, format!("member {name} serves")).related_to(name))
        }
        // A new member hasn't served before.
        MemberStatus::NotReady if old.is_some() => Some(not_ready(new)),
        _ => None,
    }
}

fn leader_transition(old: Option<&str>, new: Option<&str>) -> Option<Transition> {
    let (old, new) = (old?, new?);
    let note = || format!("member {new} is the new leader");
    (old != new).then(|| normal(Reason::LeaderChanged, note()).related_to(new))
}

fn quorum_transition(old: Option<&Condition>, new: &Condition) -> Option<Transition> {
    if new.is_false() && new.reason == Reason::ClientTlsMismatch {
        let is_new = old.is_none_or(|old| old.reason != new.reason);
        is_new.then(|| warning(Reason::ClientTlsMismatch, new.message.clone()))
    } else if new.reason == Reason::QuorumLost && old.is_some_and(|old| old.reason != new.reason) {
        Some(quorum_lost(new))
    } else if new.is_true() && !is_unchecked(new) && old.is_none_or(|old| !old.is_true()) {
        Some(normal(Reason::Quorate, new.message.clone()))
    } else {
        None
    }
}

fn cluster_id_transition(old: Option<&Condition>, new: &Condition) -> Option<Transition> {
    let was_mismatch = old.is_some_and(Condition::is_true);
    if new.is_true() && !was_mismatch {
        Some(warning(Reason::ClusterIdMismatch, new.message.clone()))
    } else if new.is_false() && was_mismatch {
        Some(normal(Reason::ClusterIdAgreed, new.message.clone()))
    } else {
        None
    }
}

fn backup_transition(old: Option<&Condition>, new: &Condition) -> Option<Transition> {
    match (old.map(|old| &old.status), &new.status) {
        (Some(ConditionStatus::False), ConditionStatus::False) => None,
        (_, ConditionStatus::False) => Some(backup_failed(new)),
        (Some(ConditionStatus::False), ConditionStatus::True) => {
            Some(normal(Reason::BackupRecovered, new.message.clone()))
        }
        _ => None,
    }
}

fn volume_transition(old: Option<&Condition>, new: &Condition) -> Option<Transition> {
    let is_outgrown = |volumes: &Condition| volumes.reason == Reason::VolumeOutgrown;
    (is_outgrown(new) && !old.is_some_and(is_outgrown))
        .then(|| warning(Reason::VolumeOutgrown, new.message.clone()))
}

fn is_hibernated(status: &EtcdStatus) -> bool {
    find_condition(&status.conditions, READY).is_none_or(is_unchecked)
}

fn is_unchecked(condition: &Condition) -> bool {
    condition.reason == Reason::NotChecked
}

fn normal(reason: Reason, note: String) -> Transition {
    Transition {
        is_warning: false,
        reason,
        note,
        member: None,
    }
}

fn warning(reason: Reason, note: String) -> Transition {
    Transition {
        is_warning: true,
        ..normal(reason, note)
    }
}

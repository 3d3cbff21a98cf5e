//! The Events for what has changed between two statuses. Pure.

use api::{
    conditions::{backup_ready, cluster_id_mismatch, data_volumes_ready, ready, shared},
    v1alpha1::{Condition, ConditionStatus, EtcdMemberSummary, EtcdStatus, MemberStatus, find_condition},
};
use jiff::Timestamp;

use crate::report::leader;

/// Reasons of the Events.
pub mod event {
    pub const MEMBER_READY: &str = "MemberReady";
    pub const MEMBER_NOT_READY: &str = "MemberNotReady";
    pub const LEADER_CHANGED: &str = "LeaderChanged";
    pub const QUORATE: &str = "Quorate";
    pub const QUORUM_LOST: &str = "QuorumLost";
    pub const CLIENT_TLS_MISMATCH: &str = "ClientTLSMismatch";
    pub const CLUSTER_ID_MISMATCH: &str = "ClusterIDMismatch";
    pub const CLUSTER_ID_AGREED: &str = "ClusterIDAgreed";
    pub const BACKUP_FAILED: &str = "BackupFailed";
    pub const BACKUP_RECOVERED: &str = "BackupRecovered";
    pub const VOLUME_OUTGROWN: &str = "VolumeOutgrown";
}

/// A change of the status, to be published as an Event.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Transition {
    pub is_warning: bool,
    pub reason: &'static str,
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
        .chain(conditions(ready::TYPE).and_then(|(old, new)| quorum_transition(old, new)))
        .chain(conditions(cluster_id_mismatch::TYPE).and_then(|(old, new)| cluster_id_transition(old, new)))
        .chain(conditions(backup_ready::TYPE).and_then(|(old, new)| backup_transition(old, new)))
        .chain(conditions(data_volumes_ready::TYPE).and_then(|(old, new)| volume_transition(old, new)))
        .collect()
}

/// The Warnings for what is still down in this status, each with the time when that began. Members come first.
pub(crate) fn outages(status: &EtcdStatus) -> Vec<(Transition, Timestamp)> {
    let members = status
        .members
        .iter()
        .filter(|member| member.status == MemberStatus::NotReady && !is_hibernated(status))
        .map(|member| (not_ready(member), &member.last_transition_time));
    let quorum = find_condition(&status.conditions, ready::TYPE)
        .filter(|ready| ready.reason == ready::QUORUM_LOST)
        .map(|ready| (quorum_lost(ready), &ready.last_transition_time));
    let backups = find_condition(&status.conditions, backup_ready::TYPE)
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
    warning(event::MEMBER_NOT_READY, note).related_to(&member.name)
}

fn quorum_lost(ready: &Condition) -> Transition {
    warning(event::QUORUM_LOST, ready.message.clone())
}

fn backup_failed(ready: &Condition) -> Transition {
    warning(
        event::BACKUP_FAILED,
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
            Some(normal(event::MEMBER_READY, format!("member {name} serves")).related_to(name))
        }
        // A new member hasn't served before.
        MemberStatus::NotReady if old.is_some() => Some(not_ready(new)),
        _ => None,
    }
}

fn leader_transition(old: Option<&str>, new: Option<&str>) -> Option<Transition> {
    let (old, new) = (old?, new?);
    let note = || format!("member {new} is the new leader");
    (old != new).then(|| normal(event::LEADER_CHANGED, note()).related_to(new))
}

fn quorum_transition(old: Option<&Condition>, new: &Condition) -> Option<Transition> {
    if new.is_false() && new.reason == ready::CLIENT_TLS_MISMATCH {
        let is_new = old.is_none_or(|old| old.reason != new.reason);
        is_new.then(|| warning(event::CLIENT_TLS_MISMATCH, new.message.clone()))
    } else if new.reason == ready::QUORUM_LOST && old.is_some_and(|old| old.reason != new.reason) {
        Some(quorum_lost(new))
    } else if new.is_true() && !is_unchecked(new) && old.is_none_or(|old| !old.is_true()) {
        Some(normal(event::QUORATE, new.message.clone()))
    } else {
        None
    }
}

fn cluster_id_transition(old: Option<&Condition>, new: &Condition) -> Option<Transition> {
    let was_mismatch = old.is_some_and(Condition::is_true);
    if new.is_true() && !was_mismatch {
        Some(warning(event::CLUSTER_ID_MISMATCH, new.message.clone()))
    } else if new.is_false() && was_mismatch {
        Some(normal(event::CLUSTER_ID_AGREED, new.message.clone()))
    } else {
        None
    }
}

fn backup_transition(old: Option<&Condition>, new: &Condition) -> Option<Transition> {
    match (old.map(|old| &old.status), &new.status) {
        (Some(ConditionStatus::False), ConditionStatus::False) => None,
        (_, ConditionStatus::False) => Some(backup_failed(new)),
        (Some(ConditionStatus::False), ConditionStatus::True) => {
            Some(normal(event::BACKUP_RECOVERED, new.message.clone()))
        }
        _ => None,
    }
}

fn volume_transition(old: Option<&Condition>, new: &Condition) -> Option<Transition> {
    let is_outgrown = |volumes: &Condition| volumes.reason == data_volumes_ready::OUTGROWN;
    (is_outgrown(new) && !old.is_some_and(is_outgrown))
        .then(|| warning(event::VOLUME_OUTGROWN, new.message.clone()))
}

fn is_hibernated(status: &EtcdStatus) -> bool {
    find_condition(&status.conditions, ready::TYPE).is_none_or(is_unchecked)
}

fn is_unchecked(condition: &Condition) -> bool {
    condition.reason == shared::NOT_CHECKED
}

fn normal(reason: &'static str, note: String) -> Transition {
    Transition {
        is_warning: false,
        reason,
        note,
        member: None,
    }
}

fn warning(reason: &'static str, note: String) -> Transition {
    Transition {
        is_warning: true,
        ..normal(reason, note)
    }
}

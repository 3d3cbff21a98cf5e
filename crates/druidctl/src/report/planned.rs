//! Tells a change that somebody has asked for from a fault. Both take members down, and make conditions false. Pure.

use api::{
    announcement::AnnouncedStop,
    conditions::{all_members_updated, member, member_summary, ready, shared},
    takeover::taken_over,
    v1alpha1::{
        Condition, Etcd, EtcdMember, EtcdMemberSummary, EtcdOpsTask, LastOperationState, MemberStatus,
        MembershipChange, TaskState, find_condition,
    },
};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{api::core::v1::PersistentVolumeClaim, apimachinery::pkg::apis::meta::v1::Time};
use kube::ResourceExt as _;
use serde::Serialize;

use super::problems::is_asleep;
use crate::{
    reasons::{self, Passing},
    target::{Member, is_suspended, summaries},
};

/// How long the status of an Etcd may lag behind an edit or a restart. What lasts longer is a fault.
const MAX_STATUS_LAG: SignedDuration = SignedDuration::from_mins(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) enum PlannedChange {
    Recovering,
    Rewinding,
    Deleting,
    TakingOver,
    HandingBack,
    Hibernating,
    Starting,
    Scaling,
    Updating,
}

impl PlannedChange {
    /// `tasks` are those of this Etcd.
    pub(super) fn of(
        etcd: &Etcd,
        members: &[&EtcdMember],
        claims: &[PersistentVolumeClaim],
        tasks: &[&EtcdOpsTask],
        now: Timestamp,
    ) -> Option<Self> {
        let status = etcd.status.as_ref()?;
        let reason = |type_| {
            etcd.condition(type_)
                .map_or("", |condition| condition.reason.as_str())
        };
        if let Some(restore) = Self::of_restore(etcd, tasks) {
            return Some(restore);
        }
        if etcd.metadata.deletion_timestamp.is_some() {
            return Some(Self::Deleting);
        }
        if is_suspended(etcd) {
            return None;
        }
        if is_asleep(etcd) {
            return (status.replicas > Some(0)).then_some(Self::Hibernating);
        }
        // A change that is stuck is a fault.
        if !status.last_errors.is_empty() {
            return None;
        }
        let is_observed = status.observed_generation >= etcd.metadata.generation;
        let is_processing = status
            .last_operation
            .as_ref()
            .is_some_and(|last| last.state == LastOperationState::Processing);
        match (reason(taken_over::TYPE), reason(ready::TYPE)) {
            (taken_over::TAKING_OVER | taken_over::MEMBERS_STARTING, _) => return Some(Self::TakingOver),
            (taken_over::HANDING_BACK, _) => return Some(Self::HandingBack),
            (_, ready::STARTING | ready::NO_MEMBERS | shared::NOT_CHECKED)
                if is_observed || is_processing =>
            {
                return Some(Self::Starting);
            }
            _ => {}
        }
        let updated = etcd.condition(all_members_updated::TYPE);
        let just_changed = updated.filter(|updated| is_recent(updated.last_transition_time.as_ref(), now));
        // The custodian may report an edit before the etcd-controller has finished its first reconcile of it.
        let is_outdated = (is_observed || is_processing || just_changed.is_some())
            && reason(all_members_updated::TYPE) == all_members_updated::NOT_ALL_UPDATED;
        let was_updating = is_outdated || just_changed.is_some_and(Condition::is_true);
        let of_member = |summary: &EtcdMemberSummary| Self::of_member(summary, etcd, members, claims);
        let cause = |summary: &EtcdMemberSummary| {
            let has_restarted = was_updating && serves_again(summary, members, now);
            of_member(summary)
                .or_else(|| Self::of_latecomer(summary, etcd))
                .or_else(|| has_restarted.then_some(Self::Updating))
        };
        let down = || summaries(etcd).filter(|summary| summary.status != MemberStatus::Ready);
        // The planned stop of the leader, or of one of two voters, leaves the others without a leader.
        let has_planned_stop = down().any(|summary| of_member(summary).is_some());
        let lacks_leader = |reason: &str| [member::NO_LEADER, member::NO_QUORUM].contains(&reason);
        // One member that is down for no planned cause makes it a fault.
        let causes: Vec<_> = down()
            .filter(|summary| {
                !(has_planned_stop && lacks_leader(&summary.reason) && of_member(summary).is_none())
            })
            .map(cause)
            .collect::<Option<_>>()?;
        // Members join and leave for their new volumes too, and an only one gets a spare member.
        if etcd.membership_change() == Some(MembershipChange::Volumes) {
            return Some(Self::Updating);
        }
        let is_resized = is_processing && status.replicas.is_some_and(|pods| pods != etcd.spec.replicas);
        let between_members = [
            is_resized.then_some(Self::Scaling),
            (is_outdated || etcd.has_unseen_edit()).then_some(Self::Updating),
        ];
        causes
            .into_iter()
            .chain(between_members.into_iter().flatten())
            .next()
    }

    /// A task goes on after it has released its lock on the Etcd, until all members have joined.
    fn of_restore(etcd: &Etcd, tasks: &[&EtcdOpsTask]) -> Option<Self> {
        if let Some(lock) = etcd.recovery() {
            return Some(if lock.rewind_to.is_some() {
                Self::Rewinding
            } else {
                Self::Recovering
            });
        }
        let mut running = tasks.iter().filter(|task| {
            task.status
                .as_ref()
                .is_some_and(|status| status.state == Some(TaskState::InProgress))
        });
        // Without consent or a source, a task only looks.
        running.find_map(
            |task| match (&task.spec.config.rewind, &task.spec.config.quorum_loss_recovery) {
                (Some(rewind), _) if rewind.consent.is_some() => Some(Self::Rewinding),
                (_, Some(recovery)) if recovery.source.is_some() => Some(Self::Recovering),
                _ => None,
            },
        )
    }

    /// The change for which Druid has taken this member down, or not yet brought it up.
    fn of_member(
        summary: &EtcdMemberSummary,
        etcd: &Etcd,
        members: &[&EtcdMember],
        claims: &[PersistentVolumeClaim],
    ) -> Option<Self> {
        match announced_stop(summary, etcd, members, claims)? {
            AnnouncedStop::MembershipChange => Some(Self::Scaling),
            AnnouncedStop::Drain | AnnouncedStop::Restart => Some(Self::Updating),
            // The claims of a cluster that forms are new too.
            AnnouncedStop::NewVolume => Self::of_latecomer(summary, etcd)
                .is_none()
                .then_some(Self::Updating),
            // `of_restore` covers a recovery while its task runs. A member that is down for longer has a fault.
            AnnouncedStop::Recovery => None,
        }
    }

    /// A cluster that forms or wakes up has a quorum before its last members serve.
    fn of_latecomer(summary: &EtcdMemberSummary, etcd: &Etcd) -> Option<Self> {
        let quorum = etcd.condition(ready::TYPE).filter(|ready| ready.is_true())?;
        let (down, since) = summary
            .last_transition_time
            .as_ref()
            .zip(quorum.last_transition_time.as_ref())?;
        (down <= since).then_some(Self::Starting)
    }

    /// Whether this reason is a normal part of the change.
    pub(super) fn explains(self, reason: &str, etcd: &Etcd) -> bool {
        let restores = matches!(self, Self::Recovering | Self::Rewinding);
        match reasons::passing(reason) {
            Passing::Never => false,
            Passing::Always => true,
            // One of two voters has no quorum alone.
            Passing::Outage => restores || summaries(etcd).count() <= 2,
            Passing::Restore => restores,
        }
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Recovering => "Recovering",
            Self::Rewinding => "Rewinding",
            Self::Deleting => "Deleting",
            Self::TakingOver => "TakingOver",
            Self::HandingBack => "HandingBack",
            Self::Hibernating => "Hibernating",
            Self::Starting => "Starting",
            Self::Scaling => "Scaling",
            Self::Updating => "Updating",
        }
    }

    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::Recovering => "a task makes a new cluster from what is left",
            Self::Rewinding => "a task takes the cluster back to an earlier state",
            Self::Deleting => "the Etcd is being deleted",
            Self::TakingOver => "Druid's pods replace those of etcd-druid",
            Self::HandingBack => "the cluster goes back to etcd-druid",
            Self::Hibernating => "the members stop, and keep their data",
            Self::Starting => "the cluster forms or wakes up",
            Self::Scaling => "members join or leave, one at a time",
            Self::Updating => "the members are updated, one at a time",
        }
    }
}

/// The announcement that explains why this member is down. `None` for a member that serves.
fn announced_stop(
    summary: &EtcdMemberSummary,
    etcd: &Etcd,
    members: &[&EtcdMember],
    claims: &[PersistentVolumeClaim],
) -> Option<AnnouncedStop> {
    if summary.status == MemberStatus::Ready {
        return None;
    }
    let record = members.iter().find(|record| record.name_any() == summary.name)?;
    let claim = claim_of(summary, etcd, claims);
    let stopped_at = summary.last_transition_time.as_ref().map(|time| time.0);
    AnnouncedStop::of(etcd.status.as_ref()?, record, claim, stopped_at)
}

fn claim_of<'a>(
    summary: &EtcdMemberSummary,
    etcd: &Etcd,
    claims: &'a [PersistentVolumeClaim],
) -> Option<&'a PersistentVolumeClaim> {
    let name = Member::find(etcd, &summary.name)?.claim;
    claims
        .iter()
        .find(|claim| claim.metadata.namespace == etcd.metadata.namespace && claim.name_any() == name)
}

/// Whether a member has stopped to get a new volume, and no other member's claim is deleted. One condition covers all
/// claims, and a replacement must not hide an accident.
pub(super) fn explains_deleted_claims(
    etcd: &Etcd,
    members: &[&EtcdMember],
    claims: &[PersistentVolumeClaim],
) -> bool {
    let is_replaced = |summary: &EtcdMemberSummary| {
        announced_stop(summary, etcd, members, claims) == Some(AnnouncedStop::NewVolume)
    };
    let is_kept = |summary: &EtcdMemberSummary| {
        claim_of(summary, etcd, claims).is_some_and(|claim| claim.metadata.deletion_timestamp.is_none())
    };
    summaries(etcd).any(is_replaced)
        && summaries(etcd).all(|summary| is_replaced(summary) || is_kept(summary))
}

/// Whether a member that has just gone down already reports that it serves. Its steward withdraws the announcement of a
/// restart at that moment, before the custodian and the kubelet's probe have caught up.
fn serves_again(summary: &EtcdMemberSummary, members: &[&EtcdMember], now: Timestamp) -> bool {
    const OF_RESTART: [&str; 3] = [
        member::NOT_SERVING,
        member::NO_LEADER,
        member_summary::CONTAINERS_NOT_READY,
    ];
    let record = members.iter().find(|record| record.name_any() == summary.name);
    let reported =
        record.and_then(|record| find_condition(&record.status.as_ref()?.conditions, member::READY));
    reported.is_some_and(Condition::is_true)
        && OF_RESTART.contains(&summary.reason.as_str())
        && is_recent(summary.last_transition_time.as_ref(), now)
}

fn is_recent(time: Option<&Time>, now: Timestamp) -> bool {
    time.is_some_and(|time| now.duration_since(time.0).abs() < MAX_STATUS_LAG)
}

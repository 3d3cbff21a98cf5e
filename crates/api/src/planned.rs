//! Tells a change that somebody has asked for from a fault. Both take members down, and make conditions false. Pure.
//!
//! The custodian, the etcd-controller, the stewards and druidctl all decide this here, so that no Warning is published for
//! what `druidctl status` calls planned. [`Situation::excuse`] is the question, and [`Passing`] the table of reasons.
//!
//! # Invariants
//!
//! - A planned stop of one member never excuses the failure of another.
//! - A fault that the etcd-controller has found ends all excuses, except those of a change that stops the whole cluster.
//! - The excuse for one member's stop has a timeout.
//!
//! # Example
//!
//! At 10:00 a rollout announces that it replaces the pod of the leader `main-1`. That excuses `main-1` until 10:05, and the
//! other members for as long as they only lack a leader. If the node of `main-2` is lost meanwhile, nothing excuses that
//! member, nor the loss of the quorum.

mod announcement;
mod passing;
#[cfg(test)]
mod tests;

use std::time::Duration;

use crate::conditions::HIBERNATION_ERRORS;
use jiff::Timestamp;
use k8s_openapi::{api::core::v1::PersistentVolumeClaim, apimachinery::pkg::apis::meta::v1::Time};
use kube::ResourceExt as _;
use reason_codes::Reason;
use serde::Serialize;

use self::announcement::AnnouncedStop;
pub use self::passing::{Passing, is_expected_wait};
use crate::{
    conditions::{ALL_MEMBERS_READY, ALL_MEMBERS_UPDATED, READY, member},
    labels::annotation,
    names,
    quorum::majority,
    takeover::TAKEN_OVER,
    v1alpha1::{
        Condition, Etcd, EtcdMember, EtcdMemberSummary, EtcdOpsTask, LastError, LastOperationState,
        MemberStatus, MembershipChange, TaskState, find_condition,
    },
};

/// How long a step may fail before that is reported: longer than the 30 seconds for which DNS caches keep the old address of
/// a replaced pod.
pub const FAULT_GRACE_PERIOD: Duration = Duration::from_secs(45);
/// How long a pod or its etcd may take to stop or to start while nothing is known to be wrong with it.
pub const RESTART_TIMEOUT: Duration = Duration::from_mins(5);
/// How long a stop may take in which a database is copied or rewritten.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_mins(30);
/// How long the status of an Etcd may lag behind an edit or a restart. What lasts longer is a fault.
const MAX_STATUS_LAG: Duration = Duration::from_mins(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum PlannedChange {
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
    pub fn as_str(self) -> &'static str {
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

    pub fn description(self) -> &'static str {
        match self {
            Self::Recovering => "a task is recovering the cluster from the remaining data",
            Self::Rewinding => "a task is rewinding the cluster to an earlier state",
            Self::Deleting => "the Etcd is being deleted",
            Self::TakingOver => "Druid's pods are replacing those of etcd-druid",
            Self::HandingBack => "the cluster is being handed back to etcd-druid",
            Self::Hibernating => "the members are stopping for hibernation, and keep their data",
            Self::Starting => "the cluster is forming or waking up",
            Self::Scaling => "members are joining or leaving, one at a time",
            Self::Updating => "the members are being updated, one at a time",
        }
    }

    fn within(self, timeout: Duration) -> Excuse {
        Excuse {
            change: self,
            timeout,
        }
    }
}

/// Something that is a fault unless it is planned.
#[derive(Debug, Clone, Copy)]
pub enum Symptom<'a> {
    /// The member of this name doesn't serve.
    MemberDown(&'a str),
    /// A condition, an error or a member has this reason.
    Reason(&'a str),
    /// A call to a steward has failed, and a member is missing or not.
    FailedCall { misses_members: bool },
}

/// Why a symptom is no fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Excuse {
    pub change: PlannedChange,
    /// How long the symptom may last.
    pub timeout: Duration,
}

/// What is known about an Etcd at one time.
#[derive(Debug, Clone, Copy)]
pub struct Situation<'a> {
    pub etcd: &'a Etcd,
    /// The records of its members.
    pub records: &'a [&'a EtcdMember],
    /// Claims in its namespace.
    pub claims: &'a [&'a PersistentVolumeClaim],
    /// Its tasks. `None` if they aren't known.
    pub tasks: Option<&'a [&'a EtcdOpsTask]>,
    pub now: Timestamp,
}

impl Situation<'_> {
    /// The planned change that explains a symptom. `None` for a fault.
    pub fn excuse(self, symptom: Symptom<'_>) -> Option<Excuse> {
        match symptom {
            Symptom::MemberDown(name) => self.of_member(self.members().find(|member| member.name == name)?),
            Symptom::Reason(reason) => self.of_reason(reason),
            Symptom::FailedCall { misses_members } => self.of_failed_call(misses_members),
        }
    }

    /// The change that is under way, if it explains each member that is down.
    pub fn change(self) -> Option<PlannedChange> {
        if let Some(change) = self.of_cluster() {
            return Some(change);
        }
        // A change that is stuck is a fault.
        if self.is_suspended() || self.etcd.spec.replicas == 0 || self.errors().next().is_some() {
            return None;
        }
        let excuses = self.of_all_that_are_down()?;
        // Members join and leave for their new volumes too, and an only one gets a spare member.
        if self.etcd.membership_change() == Some(MembershipChange::Volumes) {
            return Some(PlannedChange::Updating);
        }
        let pods = self.etcd.status.as_ref()?.replicas;
        let is_resized = self.is_processing() && pods.is_some_and(|pods| pods != self.etcd.spec.replicas);
        let between_members = [
            is_resized.then_some(PlannedChange::Scaling),
            (self.is_outdated() || self.etcd.has_unseen_edit()).then_some(PlannedChange::Updating),
        ];
        let changes = excuses.iter().map(|excuse| excuse.change);
        changes.chain(between_members.into_iter().flatten()).next()
    }

    fn of_reason(self, reason: &str) -> Option<Excuse> {
        let whole = self.of_cluster().map(|change| change.within(TRANSFER_TIMEOUT));
        let restore = whole
            .filter(|whole| matches!(whole.change, PlannedChange::Recovering | PlannedChange::Rewinding));
        let update = PlannedChange::Updating.within(RESTART_TIMEOUT);
        let of_members = || {
            self.down()
                .filter_map(|member| self.of_member(member))
                .chain(self.longest_stop(self.members(), self.now))
        };
        let longest = || of_members().max_by_key(|excuse| excuse.timeout);
        match Passing::of(reason) {
            Passing::Never => None,
            Passing::Always => whole
                .or_else(longest)
                .or_else(|| Some(self.change()?.within(RESTART_TIMEOUT)))
                .or_else(|| self.was_updating().then_some(update)),
            Passing::Outage => restore.or_else(|| longest().filter(|_| self.is_outage_planned())),
            Passing::Restore => restore,
            Passing::NewStore => (self.etcd.spec.replicas > 0).then_some(update),
            Passing::NewVolume => self.has_only_planned_claim_deletions().then_some(update),
        }
    }

    /// A call fails while members start, as after a hibernation or in a rollout. The etcd-controller may see that before the
    /// custodian has reported it.
    fn of_failed_call(self, misses_members: bool) -> Option<Excuse> {
        let etcd = self.etcd;
        let has_changed =
            |condition: &Condition, time| self.is_within(condition.last_transition_time.as_ref(), time);
        let wakes_up = etcd.spec.replicas > 0
            && etcd.status.as_ref().and_then(|status| status.had_quorum) == Some(false);
        let has_just_started = etcd
            .condition(READY)
            .is_some_and(|ready| ready.is_true() && has_changed(ready, FAULT_GRACE_PERIOD));
        let were_all_ready = etcd
            .condition(ALL_MEMBERS_READY)
            .is_some_and(|all| all.is_true() || has_changed(all, RESTART_TIMEOUT));
        (wakes_up || has_just_started || (misses_members && were_all_ready))
            .then_some(PlannedChange::Starting.within(RESTART_TIMEOUT))
    }

    /// The change that may stop all members.
    fn of_cluster(self) -> Option<PlannedChange> {
        let (etcd, status) = (self.etcd, self.etcd.status.as_ref()?);
        if let Some(restore) = self.of_restore() {
            return Some(restore);
        }
        if etcd.metadata.deletion_timestamp.is_some() {
            return Some(PlannedChange::Deleting);
        }
        if self.is_suspended() {
            return None;
        }
        if etcd.spec.replicas == 0 {
            let has_failed = self
                .errors()
                .any(|error| Reason::is_among(&error.code, &HIBERNATION_ERRORS));
            return (status.replicas > Some(0) && !has_failed).then_some(PlannedChange::Hibernating);
        }
        match [TAKEN_OVER, READY].map(|type_| Reason::parse(self.reason(type_))) {
            _ if self.errors().next().is_some() => None,
            [Some(Reason::TakingOver | Reason::MembersStarting), _] => Some(PlannedChange::TakingOver),
            [Some(Reason::HandingBack), _] => Some(PlannedChange::HandingBack),
            [
                _,
                Some(Reason::Starting | Reason::NoMembersInStatus | Reason::NotChecked),
            ] if self.is_carried_out() => Some(PlannedChange::Starting),
            _ => None,
        }
    }

    /// A task goes on after it has released its lock on the Etcd, until all members have joined.
    fn of_restore(self) -> Option<PlannedChange> {
        if let Some(lock) = self.etcd.recovery() {
            return Some(if lock.rewind_to.is_some() {
                PlannedChange::Rewinding
            } else {
                PlannedChange::Recovering
            });
        }
        let is_running = |task: &&&EtcdOpsTask| {
            task.status
                .as_ref()
                .is_some_and(|status| status.state == Some(TaskState::InProgress))
        };
        // Without consent or a source, a task only looks.
        self.tasks?.iter().filter(is_running).find_map(|task| {
            match (&task.spec.config.rewind, &task.spec.config.quorum_loss_recovery) {
                (Some(rewind), _) if rewind.consent.is_some() => Some(PlannedChange::Rewinding),
                (_, Some(recovery)) if recovery.source.is_some() => Some(PlannedChange::Recovering),
                _ => None,
            }
        })
    }

    /// Whether planned stops account for the loss of the quorum. An only voter loses it when the second one is promoted.
    fn is_outage_planned(self) -> bool {
        let voters = self.voters().count();
        let serving = self.voters().filter(|voter| voter.status == MemberStatus::Ready);
        self.of_all_that_are_down().is_some() && (voters <= 1 || serving.count() < majority(voters))
    }

    /// `None` if one member is down for no planned cause.
    fn of_all_that_are_down(self) -> Option<Vec<Excuse>> {
        self.down().map(|member| self.of_member(member)).collect()
    }

    fn of_member(self, down: &EtcdMemberSummary) -> Option<Excuse> {
        if let Some(change) = self.of_cluster() {
            return Some(change.within(TRANSFER_TIMEOUT));
        }
        if self.errors().any(LastError::is_member_fault) {
            return None;
        }
        let since = down.last_transition_time.as_ref();
        let own = || self.own_stop(down, since.map(|since| since.0));
        let excuse = match Reason::parse(&down.reason) {
            // The stop of the leader, or of one of two voters, leaves the others without a leader.
            Some(Reason::NoLeader | Reason::NoQuorum) => {
                own().or_else(|| self.longest_stop(self.voters(), since.map_or(self.now, |since| since.0)))
            }
            // The order to leave is gone if scaling in was taken back.
            Some(Reason::ScaledIn) => Some(PlannedChange::Scaling.within(TRANSFER_TIMEOUT)),
            _ => own(),
        };
        let excuse = excuse
            .or_else(|| {
                self.is_latecomer(down)
                    .then_some(PlannedChange::Starting.within(TRANSFER_TIMEOUT))
            })
            .or_else(|| {
                self.has_just_restarted(down)
                    .then_some(PlannedChange::Updating.within(RESTART_TIMEOUT))
            })?;
        (since.is_none() || self.is_within(since, excuse.timeout)).then_some(excuse)
    }

    /// The change for which Druid has announced a stop of this member around the time `at`.
    fn own_stop(self, summary: &EtcdMemberSummary, at: Option<Timestamp>) -> Option<Excuse> {
        Some(match self.announcement(summary, at)? {
            AnnouncedStop::MembershipChange => PlannedChange::Scaling.within(TRANSFER_TIMEOUT),
            AnnouncedStop::Restart => PlannedChange::Updating.within(RESTART_TIMEOUT),
            // The claims of a cluster that forms are new too.
            AnnouncedStop::NewVolume if self.is_latecomer(summary) => return None,
            AnnouncedStop::Drain | AnnouncedStop::NewVolume => {
                PlannedChange::Updating.within(TRANSFER_TIMEOUT)
            }
            AnnouncedStop::Recovery if self.tasks.is_none() => {
                PlannedChange::Recovering.within(TRANSFER_TIMEOUT)
            }
            // No task runs any more, so a member that is still down has a fault.
            AnnouncedStop::Recovery => return None,
        })
    }

    fn longest_stop<'m>(
        self,
        members: impl Iterator<Item = &'m EtcdMemberSummary>,
        at: Timestamp,
    ) -> Option<Excuse> {
        let stops = members.filter_map(|member| self.own_stop(member, Some(at)));
        stops.max_by_key(|excuse| excuse.timeout)
    }

    fn announcement(self, summary: &EtcdMemberSummary, at: Option<Timestamp>) -> Option<AnnouncedStop> {
        AnnouncedStop::of(
            self.etcd.status.as_ref()?,
            self.record(summary)?,
            self.claim(summary),
            at,
        )
    }

    /// A cluster that forms or wakes up has a quorum before its last members serve.
    fn is_latecomer(self, down: &EtcdMemberSummary) -> bool {
        let quorum = self.etcd.condition(READY).filter(|ready| ready.is_true());
        let times = down
            .last_transition_time
            .as_ref()
            .zip(quorum.and_then(|quorum| quorum.last_transition_time.as_ref()));
        times.is_some_and(|(down, quorate)| down <= quorate)
    }

    /// Whether a member that has just gone down in an update already reports that it serves. Its steward withdraws the
    /// announcement of a restart at that moment, before the custodian and the kubelet's probe have caught up.
    fn has_just_restarted(self, down: &EtcdMemberSummary) -> bool {
        const OF_RESTART: [Reason; 3] = [Reason::NotServing, Reason::NoLeader, Reason::ContainersNotReady];
        let reported = self
            .record(down)
            .and_then(|record| find_condition(&record.status.as_ref()?.conditions, member::READY));
        self.was_updating()
            && reported.is_some_and(Condition::is_true)
            && Reason::is_among(&down.reason, &OF_RESTART)
            && self.is_within(down.last_transition_time.as_ref(), MAX_STATUS_LAG)
    }

    /// Whether a member has stopped to get a new volume, and no other member's claim is deleted. One condition covers all
    /// claims, and a replacement must not hide an accident.
    fn has_only_planned_claim_deletions(self) -> bool {
        let is_replaced = |member: &EtcdMemberSummary| {
            let since = member.last_transition_time.as_ref().map(|since| since.0);
            member.status != MemberStatus::Ready
                && self.announcement(member, since) == Some(AnnouncedStop::NewVolume)
        };
        let is_kept = |member| {
            self.claim(member)
                .is_some_and(|claim| claim.metadata.deletion_timestamp.is_none())
        };
        self.members().any(is_replaced)
            && self
                .members()
                .all(|member| is_replaced(member) || is_kept(member))
    }

    /// Whether the members get a new template or configuration. The custodian may report an edit before the etcd-controller
    /// has finished its first reconcile of it.
    fn is_outdated(self) -> bool {
        self.reason(ALL_MEMBERS_UPDATED) == Reason::NotAllMembersUpdated
            && (self.is_carried_out() || self.newly_reported_update().is_some())
    }

    fn was_updating(self) -> bool {
        self.is_outdated() || self.newly_reported_update().is_some_and(Condition::is_true)
    }
}

/// What the decisions read from the objects.
impl<'a> Situation<'a> {
    fn members(self) -> impl Iterator<Item = &'a EtcdMemberSummary> {
        self.etcd.status.iter().flat_map(|status| &status.members)
    }

    /// A member that joins has no vote yet, so it can't cost the others their leader.
    fn voters(self) -> impl Iterator<Item = &'a EtcdMemberSummary> {
        self.members().filter(move |member| {
            self.record(member)
                .is_none_or(|record| !record.orders().joins_as_learner)
        })
    }

    fn down(self) -> impl Iterator<Item = &'a EtcdMemberSummary> {
        self.members()
            .filter(|member| member.status != MemberStatus::Ready)
    }

    fn errors(self) -> impl Iterator<Item = &'a LastError> {
        self.etcd.status.iter().flat_map(|status| &status.last_errors)
    }

    fn reason(self, type_: &str) -> &'a str {
        self.etcd
            .condition(type_)
            .map_or("", |condition| &condition.reason)
    }

    fn record(self, member: &EtcdMemberSummary) -> Option<&'a EtcdMember> {
        self.records
            .iter()
            .copied()
            .find(|record| record.name_any() == member.name)
    }

    fn claim(self, member: &EtcdMemberSummary) -> Option<&'a PersistentVolumeClaim> {
        let (etcd, prefix) = (self.etcd.name_any(), self.etcd.spec.member_name_prefix.as_deref());
        let ordinal = names::ordinal(&etcd, prefix, &member.name)?;
        let name = names::volume_claim(self.etcd.volume_claim_template(), &etcd, ordinal);
        self.claims.iter().copied().find(|claim| claim.name_any() == name)
    }

    /// The condition `AllMembersUpdated`, if its status has just changed.
    fn newly_reported_update(self) -> Option<&'a Condition> {
        let updated = self.etcd.condition(ALL_MEMBERS_UPDATED)?;
        self.is_within(updated.last_transition_time.as_ref(), MAX_STATUS_LAG)
            .then_some(updated)
    }

    fn is_suspended(self) -> bool {
        self.etcd
            .annotations()
            .contains_key(annotation::SUSPEND_SPEC_RECONCILE)
    }

    fn is_processing(self) -> bool {
        let last = self
            .etcd
            .status
            .as_ref()
            .and_then(|status| status.last_operation.as_ref());
        last.is_some_and(|last| last.state == LastOperationState::Processing)
    }

    /// Whether the etcd-controller has carried out the newest spec, or is at it.
    fn is_carried_out(self) -> bool {
        let observed = self
            .etcd
            .status
            .as_ref()
            .and_then(|status| status.observed_generation);
        observed >= self.etcd.metadata.generation || self.is_processing()
    }

    /// The time may come from another clock, and so lie in the future.
    fn is_within(self, time: Option<&Time>, limit: Duration) -> bool {
        time.is_some_and(|time| self.now.duration_since(time.0).unsigned_abs() < limit)
    }
}

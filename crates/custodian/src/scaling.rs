//! Decides the condition `ScaleOperationComplete`: whether members have yet to join or leave. Pure.
//!
//! etcd-druid refuses edits while this condition is False. Druid only reports it, because it can reverse scaling at any step.

use api::{
    conditions::SCALE_OPERATION_COMPLETE,
    v1alpha1::{BootstrapWithExistingClusterStatus, Condition, ConditionStatus, MembershipChange},
    voters,
};
use reason_codes::Reason;

use crate::{cluster::ObservedCluster, member::AssessedMember};

/// `join` is the condition `BootstrappedWithExistingCluster`, and `joined` the record of the old members.
pub(crate) fn assess(
    cluster: &ObservedCluster,
    members: &[AssessedMember<'_>],
    join: Option<&Condition>,
    joined: Option<&BootstrapWithExistingClusterStatus>,
) -> Condition {
    let (wanted, running) = (cluster.wanted_members(), cluster.stateful_set_replicas());
    // Members also join and leave for new volumes, and start together after a hibernation.
    let may_scale = cluster.etcd.spec.replicas > 0
        && running > 0
        && cluster.etcd.membership_change() != Some(MembershipChange::Volumes);
    let mut old = joined.into_iter().flat_map(|joined| &joined.members);
    let (reason, message) = if may_scale && members.iter().any(|member| member.observed.ordinal >= wanted) {
        (Reason::ScalingIn, "members have yet to leave the cluster")
    } else if join.is_some_and(Condition::is_false)
        || (may_scale && (running < wanted || members.iter().any(AssessedMember::joins_as_learner)))
    {
        (Reason::ScalingOut, "members have yet to join the cluster")
    } else if old.any(|old| voters::is_dismissed(&cluster.etcd, old)) {
        let message = "members that spec.etcd.bootstrapWithExistingCluster no longer lists have yet to leave the cluster";
        (Reason::BootstrapMembersRemoval, message)
    } else {
        let message = "no member has to join or leave";
        return Condition::new(
            SCALE_OPERATION_COMPLETE,
            ConditionStatus::True,
            Reason::NoScaleOperation,
            message,
        );
    };
    Condition::new(SCALE_OPERATION_COMPLETE, ConditionStatus::False, reason, message)
}

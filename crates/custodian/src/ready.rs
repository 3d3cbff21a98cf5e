//! Decides the condition `Ready`: whether clients are served, and if not, why. Pure.
//!
//! # Invariants
//!
//! - `Ready` is True only if a quorum is known to serve, and the client Service leads to a member. If the quorum
//!   depends on members whose reports are stale, it is at best Unknown.
//! - A steward that is down doesn't cost the quorum. Its etcd still votes, as the kubelet's probe shows.
//! - The reason `QuorumLost` leads users to a recovery, which can lose writes. So a cluster that is being stopped gets
//!   another reason. So does one that is starting or has a correctable fault, unless too many members have lost their
//!   data.
//!
//! # Example
//!
//! `main` has served with three members. Two pods are replaced and can't pull their image. `Ready` is False with the
//! reason `ImageNotPulled`, because both members vote again once the image is corrected. If the two had lost their data
//! instead, the reason would be `QuorumLost`: they can't rejoin without a quorum.

use api::{
    conditions::READY,
    quorum::{majority, spare_voters},
    startup::MemberData,
    v1alpha1::{
        Alarm, Condition, ConditionStatus, EtcdStatus, LastError, MemberRole, MemberStatus, find_condition,
    },
};
use reason_codes::Reason;

use crate::{
    client_tls,
    cluster::{ObservedCluster, ObservedMember},
    compat,
    health::{error_before_formation, has_formed, not_serving, voters, why_not_formed},
    member::AssessedMember,
};

/// The reasons of `Ready` which imply that the cluster has had a quorum. A cluster that forms or wakes up has none of
/// them.
const AFTER_QUORUM: [Reason; 6] = [
    Reason::Quorate,
    Reason::QuorumLost,
    Reason::MemberStatusStale,
    Reason::ClientTlsMismatch,
    Reason::NoEndpoints,
    Reason::Undecodable,
];
/// Faults that leave the data intact, so that the members vote again once they are corrected. A recovery would only
/// lose data.
const CORRECTABLE: [Reason; 5] = [
    Reason::PodNotCreated,
    Reason::ImageNotPulled,
    Reason::PodNotStarted,
    Reason::ContainerFailing,
    Reason::EtcdFailing,
];

/// Decides `Ready`. `previous` is the status that was reported last.
pub(crate) fn assess(
    cluster: &ObservedCluster,
    members: &[AssessedMember<'_>],
    previous: &EtcdStatus,
) -> Condition {
    use ConditionStatus::{False, True, Unknown};

    let condition = |status, reason: Reason, message: String| Condition::new(READY, status, reason, message);
    let has_endpoint = cluster.members.iter().any(is_endpoint);
    if !has_formed(cluster, members) {
        let not_formed = match why_not_formed(cluster) {
            (reason, message) if has_endpoint => Condition::new(READY, Unknown, reason, message),
            (reason, message) if reason == Reason::NoMembersInStatus => {
                condition(False, Reason::Starting, message)
            }
            (reason, message) => Condition::new(READY, False, reason, message),
        };
        return not_formed.because(error_before_formation(cluster).map_or_default(LastError::quoted));
    }
    let serving = members.iter().filter(|member| serves(member)).count();
    let voters = match voters(cluster, members) {
        // A promoted learner votes before its pod is ready. If one of two voters serves, it must have the other's vote,
        // so the quorum isn't lost.
        2 if serving == 1 && members.iter().any(is_unready_follower) => 1,
        all => all,
    };
    let quorum = majority(voters);
    let missing = not_serving(cluster, members);
    let message = format!("{serving} of {voters} members serve, the quorum is {quorum}{missing}");
    let quoted = cluster.member_fault().filter(|_| !missing.is_empty());
    let cause = quoted.map_or_default(LastError::quoted);
    if members.iter().filter(|member| may_serve(member)).count() < quorum {
        Condition::new(READY, False, why_no_quorum(cluster, members, previous), message).because(cause)
    } else if !has_endpoint {
        let message = format!("no pod is ready, so the client Service has no endpoints; {message}");
        condition(False, Reason::NoEndpoints, message).because(cause)
    } else if serving < quorum {
        condition(Unknown, Reason::MemberStatusStale, message).because(cause)
    } else if let Some(mismatch) = client_tls::describe_mismatch(cluster, members) {
        condition(False, Reason::ClientTlsMismatch, mismatch)
    } else {
        condition(True, Reason::Quorate, message)
    }
}

/// Whether the client Service leads to the member. The Service ignores the readiness of pods if only their stewards are
/// down, so etcd's own probe is enough.
fn is_endpoint(member: &ObservedMember) -> bool {
    member.passes_probe()
        || member
            .pod_condition("Ready")
            .or_else(|| member.pod_condition("ContainersReady"))
            == Some(true)
}

/// Whether the member is known to serve, also if the container of its steward is down.
fn serves(member: &AssessedMember<'_>) -> bool {
    member.is_ready() || (member.reason == Reason::ContainersNotReady && member.observed.passes_probe())
}

/// Whether the member has a pod and says that it follows, but doesn't serve.
fn is_unready_follower(member: &AssessedMember<'_>) -> bool {
    let pod = member.observed.pod.as_ref();
    pod.is_some_and(|pod| pod.metadata.deletion_timestamp.is_none())
        && member.role == Some(MemberRole::Follower)
        && !member.is_leaving()
        && !may_serve(member)
}

/// Whether the etcd-controller has begun to hibernate or to delete the Etcd.
pub(crate) fn is_stopping(cluster: &ObservedCluster) -> bool {
    let hibernates = cluster.etcd.spec.replicas == 0 && cluster.current_step().is_some();
    hibernates || cluster.etcd.metadata.deletion_timestamp.is_some()
}

/// Whether the member serves, or may. An etcd that passes the kubelet's probe votes also without its steward.
fn may_serve(member: &AssessedMember<'_>) -> bool {
    let lacks_steward = matches!(
        Reason::parse(&member.reason),
        Some(Reason::ContainersNotReady | Reason::UnknownGracePeriodExceeded | Reason::NotReported)
    );
    member.status != MemberStatus::NotReady || (lacks_steward && member.observed.passes_probe())
}

/// The reason for a missing quorum. `QuorumLost` leads users to a recovery, so a cause that needs none is named
/// instead.
fn why_no_quorum<'a>(
    cluster: &'a ObservedCluster,
    members: &[AssessedMember<'_>],
    previous: &EtcdStatus,
) -> &'a str {
    let rewinds = cluster
        .etcd
        .recovery()
        .is_some_and(|lock| lock.rewind_to.is_some());
    if rewinds || is_stopping(cluster) {
        return Reason::Stopping.as_str();
    }
    let voters = voters(cluster, members);
    let without_data = members
        .iter()
        .filter(|member| !member.joins_as_learner() && MemberData::by_reason(&member.reason).has_lost_vote())
        .count();
    // The members that still have their data are too few for a quorum, so no correction of another fault would help.
    if without_data > spare_voters(voters) {
        return Reason::QuorumLost.as_str();
    }
    // With the alarm CORRUPT, all members fail their probes, although they vote.
    let reported = || members.iter().filter_map(|member| member.reported);
    if reported().any(|status| status.alarms.contains(&Alarm::Corrupt))
        || api::v1alpha1::EtcdMemberStatus::unreported_alarms(reported()).contains(&&Alarm::Corrupt)
    {
        return Reason::Corrupt.as_str();
    }
    match cluster.member_fault() {
        Some(fault) if !had_quorum(previous) || Reason::is_among(&fault.code, &CORRECTABLE) => &fault.code,
        // The quorum is lost after any other fault, or if the last report shows that the cluster had a quorum.
        // Otherwise the members are still starting, for the first time or after a fault was corrected.
        fault if fault.is_some() || last_ready(previous).is_none_or(follows_quorum) => {
            Reason::QuorumLost.as_str()
        }
        _ => cluster
            .reconcile_error()
            .map_or(Reason::Starting.as_str(), |error| &error.code),
    }
}

fn follows_quorum(previous: &Condition) -> bool {
    Reason::is_among(&previous.reason, &AFTER_QUORUM)
}

fn last_ready(previous: &EtcdStatus) -> Option<&Condition> {
    find_condition(&previous.conditions, READY)
}

/// `hadQuorum` of the last report.
fn had_quorum(previous: &EtcdStatus) -> bool {
    previous
        .had_quorum
        .unwrap_or_else(|| compat::had_quorum(previous, &AFTER_QUORUM))
}

/// `status.hadQuorum`: whether a majority has served since the cluster was created or woke up.
pub(crate) fn has_had_quorum(ready: &Condition, has_formed: bool, previous: &EtcdStatus) -> bool {
    let has_stopped = matches!(
        Reason::parse(&ready.reason),
        Some(Reason::Stopping | Reason::NotChecked)
    );
    follows_quorum(ready) || (has_formed && !has_stopped && had_quorum(previous))
}

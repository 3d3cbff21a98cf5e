//! `Ready`: whether clients are served, and why not. Pure.

use api::{
    conditions::{member_fault, member_summary, no_alarms, ready, shared},
    quorum::majority,
    startup::MemberData,
    v1alpha1::{Alarm, Condition, ConditionStatus, EtcdStatus, MemberRole, MemberStatus, find_condition},
};

use crate::{
    client_tls,
    cluster::{ObservedCluster, ObservedMember},
    compat,
    health::{has_formed, not_serving, voters, why_not_formed},
    member::AssessedMember,
};

/// Reasons of `Ready` that follow a quorum. A cluster that forms or wakes up has none of them.
const AFTER_QUORUM: [&str; 6] = [
    ready::QUORATE,
    ready::QUORUM_LOST,
    ready::STALE,
    ready::CLIENT_TLS_MISMATCH,
    ready::NO_ENDPOINTS,
    shared::UNDECODABLE,
];
/// Faults after whose correction the members vote again. A recovery would only cost data.
const CORRECTABLE: [&str; 5] = [
    member_fault::POD_NOT_CREATED,
    member_fault::IMAGE_NOT_PULLED,
    member_fault::POD_NOT_STARTED,
    member_fault::CONTAINER_FAILING,
    member_fault::ETCD_FAILING,
];

/// `previous` is the status that was reported last.
pub(crate) fn assess(
    cluster: &ObservedCluster,
    members: &[AssessedMember<'_>],
    previous: &EtcdStatus,
) -> Condition {
    use ConditionStatus::{False, True, Unknown};

    let condition =
        |status, reason: &str, message: String| Condition::new(ready::TYPE, status, reason, message);
    let has_endpoint = cluster.members.iter().any(is_endpoint);
    if !has_formed(cluster, members) {
        return match why_not_formed(cluster) {
            (reason, message) if has_endpoint => condition(Unknown, reason, message),
            (ready::NO_MEMBERS, message) => condition(False, ready::STARTING, message),
            (reason, message) => condition(False, reason, message),
        };
    }
    let serving = members.iter().filter(|member| serves(member)).count();
    let voters = match voters(cluster, members) {
        // One of two voters only serves with the other's vote, which a promoted learner gives before its pod is ready.
        2 if serving == 1 && members.iter().any(is_unready_follower) => 1,
        all => all,
    };
    let quorum = majority(voters);
    let message = format!(
        "{serving} of {voters} members serve, {quorum} are needed{}",
        not_serving(cluster, members)
    );
    if members.iter().filter(|member| may_serve(member)).count() < quorum {
        condition(False, why_no_quorum(cluster, members, previous), message)
    } else if !has_endpoint {
        let message = format!("no pod is ready, so the client Service leads to no member; {message}");
        condition(False, ready::NO_ENDPOINTS, message)
    } else if serving < quorum {
        condition(Unknown, ready::STALE, message)
    } else if let Some(mismatch) = client_tls::describe_mismatch(cluster, members) {
        condition(False, ready::CLIENT_TLS_MISMATCH, mismatch)
    } else {
        condition(True, ready::QUORATE, message)
    }
}

/// Whether the client Service leads to the member. It ignores the readiness of pods if only their stewards are down.
fn is_endpoint(member: &ObservedMember) -> bool {
    member.passes_probe()
        || member
            .pod_condition("Ready")
            .or_else(|| member.pod_condition("ContainersReady"))
            == Some(true)
}

/// Whether the member is known to serve, also if the container of its steward is down.
fn serves(member: &AssessedMember<'_>) -> bool {
    member.is_ready()
        || (member.reason == member_summary::CONTAINERS_NOT_READY && member.observed.passes_probe())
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
        member.reason.as_str(),
        member_summary::CONTAINERS_NOT_READY
            | member_summary::GRACE_PERIOD_EXCEEDED
            | member_summary::NOT_REPORTED
    );
    member.status != MemberStatus::NotReady || (lacks_steward && member.observed.passes_probe())
}

/// `QuorumLost` leads people to a recovery, so a cause that needs none takes its place.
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
        return ready::STOPPING;
    }
    let voters = voters(cluster, members);
    let without_data = members
        .iter()
        .filter(|member| !member.joins_as_learner() && MemberData::by_reason(&member.reason).has_lost_vote())
        .count();
    if without_data > voters.saturating_sub(majority(voters)) {
        return ready::QUORUM_LOST;
    }
    // With this alarm, all members fail their probes, although they vote.
    let reported = || members.iter().filter_map(|member| member.reported);
    if reported().any(|status| status.alarms.contains(&Alarm::Corrupt))
        || api::v1alpha1::EtcdMemberStatus::unreported_alarms(reported()).contains(&&Alarm::Corrupt)
    {
        return no_alarms::CORRUPT;
    }
    match cluster.member_fault() {
        Some(fault) if !had_quorum(previous) || CORRECTABLE.contains(&fault.code.as_str()) => &fault.code,
        // After a correction, members without a fault are starting.
        fault if fault.is_some() || last_ready(previous).is_none_or(follows_quorum) => ready::QUORUM_LOST,
        _ => cluster
            .reconcile_error()
            .map_or(ready::STARTING, |error| &error.code),
    }
}

fn follows_quorum(previous: &Condition) -> bool {
    AFTER_QUORUM.contains(&previous.reason.as_str())
}

fn last_ready(previous: &EtcdStatus) -> Option<&Condition> {
    find_condition(&previous.conditions, ready::TYPE)
}

fn had_quorum(previous: &EtcdStatus) -> bool {
    previous
        .had_quorum
        .unwrap_or_else(|| compat::had_quorum(previous, &AFTER_QUORUM))
}

/// `status.hadQuorum`: whether a majority has served since the cluster was created or woke up.
pub(crate) fn has_had_quorum(ready: &Condition, has_formed: bool, previous: &EtcdStatus) -> bool {
    let has_stopped = matches!(ready.reason.as_str(), ready::STOPPING | shared::NOT_CHECKED);
    follows_quorum(ready) || (has_formed && !has_stopped && had_quorum(previous))
}

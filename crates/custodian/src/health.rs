//! Decides the conditions `AllMembersReady`, `AllMembersUpdated` and `ClusterIDMismatch`, and counts the voters. Pure.
//!
//! # Invariants
//!
//! - `AllMembersReady` is True only if every wanted member is known to serve. Tasks that take a member out of service
//!   rely on it.
//! - `AllMembersUpdated` is True only for the newest spec. Pods that match a template which doesn't have that spec yet,
//!   or was rolled back, don't count.
//! - `ClusterIDMismatch` warns of a split brain. Members whose status is Unknown don't raise it, nor do those that are
//!   stopped until they join the cluster.
//!
//! # Example
//!
//! After a rewind, `main-0` serves the new cluster `b`. `main-1` and `main-2` still report cluster `a`, and wait to
//! join. `AllMembersReady` is False, with one of three members serving. `ClusterIDMismatch` is False too, because no
//! etcd runs on the data of `a`. It would be True if `main-2` served `a`.

use std::collections::BTreeSet;

use api::{
    AppliedState, Namespaced as _, RecoveryOrder,
    conditions::{ALL_MEMBERS_READY, ALL_MEMBERS_UPDATED, CLUSTER_ID_MISMATCH, SILENT_MEMBER},
    labels,
    v1alpha1::{Condition, ConditionStatus, LastError, MemberStatus},
};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use reason_codes::Reason;

use crate::{
    cluster::{ObservedCluster, ObservedMember},
    member::AssessedMember,
};

/// `AllMembersReady`: whether every wanted member serves.
pub fn all_members_ready(cluster: &ObservedCluster, members: &[AssessedMember<'_>]) -> Condition {
    let condition =
        |status, reason, message: String| Condition::new(ALL_MEMBERS_READY, status, reason, message);
    if !has_formed(cluster, members) {
        let (reason, message) = why_not_formed(cluster);
        return Condition::new(ALL_MEMBERS_READY, ConditionStatus::Unknown, reason, message);
    }
    let wanted = cluster.wanted_members();
    let serving = ready_members(cluster, members);
    let message = format!(
        "{serving} of {wanted} members serve{}",
        not_serving(cluster, members)
    );
    let is_missing = wanted_members(cluster, members).count() < wanted as usize;
    let any_not_ready =
        wanted_members(cluster, members).any(|member| member.status == MemberStatus::NotReady);
    if serving == wanted {
        condition(ConditionStatus::True, Reason::AllMembersReady, message)
    } else if any_not_ready || is_missing {
        condition(ConditionStatus::False, Reason::NotAllMembersReady, message)
    } else {
        condition(ConditionStatus::Unknown, Reason::MemberStatusStale, message)
    }
}

/// `AllMembersUpdated`: whether the pod of every wanted member has the newest template, and its etcd runs
/// with the newest configuration.
pub fn all_members_updated(cluster: &ObservedCluster, members: &[AssessedMember<'_>]) -> Condition {
    let Some(set) = cluster.stateful_set.as_deref() else {
        return match cluster.reconcile_error() {
            Some(error) => not_reconciled(ConditionStatus::False, error),
            None => Condition::new(
                ALL_MEMBERS_UPDATED,
                ConditionStatus::Unknown,
                Reason::StatefulSetNotFound,
                "the StatefulSet doesn't exist",
            ),
        };
    };
    if !cluster.is_spec_reconciled() {
        return match cluster.reconcile_error() {
            Some(error) => not_reconciled(ConditionStatus::False, error),
            None => not_updated(
                cluster
                    .current_step()
                    .unwrap_or("the newest spec isn't reconciled yet")
                    .to_owned(),
            ),
        };
    }
    let observed = set.status.as_ref().and_then(|status| status.observed_generation);
    if observed < set.metadata.generation {
        return not_updated("the StatefulSet controller hasn't observed the newest template yet".to_owned());
    }
    let (state, wanted) = (AppliedState::of(set), cluster.wanted_members());
    let updated = if state.is_withheld {
        0
    } else {
        updated_pods(cluster)
    };
    let message = format!("{updated} of {wanted} pods have the newest template");
    let outdated: Vec<_> = wanted_members(cluster, members)
        .filter(|member| member.is_outdated())
        .map(AssessedMember::name)
        .collect();
    if !outdated.is_empty() {
        let names = outdated.join(", ");
        not_updated(format!(
            "{message}; members that still have to restart to apply the newest configuration or to revoke \
             access: {names}"
        ))
    } else if updated == wanted {
        with_newest_template(cluster, message)
    } else if state.update_pending {
        let message = format!(
            "{message}. The only pending change is an update of Druid: the pods are replaced in the maintenance \
             window, with the next change of the spec, or when you run `druidctl reconcile {}/{}`",
            cluster.etcd.namespace_any(),
            cluster.etcd.name_any()
        );
        let reason = Reason::UpdatePending;
        Condition::new(ALL_MEMBERS_UPDATED, ConditionStatus::False, reason, message)
    } else if let Some(error) = cluster.reconcile_error() {
        not_reconciled(ConditionStatus::False, error)
    } else {
        not_updated(message)
    }
}

/// `AllMembersUpdated` if all pods have the newest template, and all members their newest configuration.
fn with_newest_template(cluster: &ObservedCluster, message: String) -> Condition {
    if let Some(error) = cluster.reconcile_error() {
        // After a rollback, the newest template isn't that of the spec.
        let status = if error.is_of_rollout() {
            ConditionStatus::False
        } else {
            ConditionStatus::Unknown
        };
        return not_reconciled(status, error);
    }
    // A version that isn't reached counts only if the spec names the image. A new default image may have to wait.
    let status = cluster.etcd.status.as_ref();
    let target = status.and_then(|status| status.target_version.as_ref());
    if let (Some(target), Some(_)) = (target, cluster.etcd.spec.etcd_image()) {
        return not_updated(format!(
            "{message}, but not all members run etcd {target}. If this persists, check whether the image's tag is \
             wrong, or whether an admission webhook changes the image of the pods"
        ));
    }
    let reason = Reason::AllMembersUpdated;
    Condition::new(ALL_MEMBERS_UPDATED, ConditionStatus::True, reason, message)
}

fn not_updated(message: String) -> Condition {
    let reason = Reason::NotAllMembersUpdated;
    Condition::new(ALL_MEMBERS_UPDATED, ConditionStatus::False, reason, message)
}

/// `AllMembersUpdated` after an error of the etcd-controller, with its code as the reason.
fn not_reconciled(status: ConditionStatus, error: &LastError) -> Condition {
    let message = format!("the Etcd isn't fully reconciled: {}", error.description);
    Condition::new(ALL_MEMBERS_UPDATED, status, &error.code, message)
}

/// `ClusterIDMismatch`: whether members belong to different clusters. Unknown members don't count.
pub fn cluster_id_mismatch(members: &[AssessedMember<'_>]) -> Condition {
    let condition =
        |status, reason, message: String| Condition::new(CLUSTER_ID_MISMATCH, status, reason, message);
    match cluster_ids(members).len() {
        0 => condition(
            ConditionStatus::Unknown,
            Reason::NoClusterIdDetected,
            "no member has reported the ID of its cluster".to_owned(),
        ),
        1 => condition(
            ConditionStatus::False,
            Reason::NoClusterIdMismatchDetected,
            "all members belong to one cluster".to_owned(),
        ),
        _ if is_joining_one_cluster(members) => condition(
            ConditionStatus::False,
            Reason::NoClusterIdMismatchDetected,
            "no running members belong to different clusters; the other members are stopped until they join the \
             cluster".to_owned(),
        ),
        _ => {
            let memberships: Vec<_> = members_with_cluster_id(members)
                .map(|(name, id)| format!("{name} to {id}"))
                .collect();
            let message = format!(
                "members belong to different clusters: {}. Clients may read from and write to any of these \
                 clusters: stop the members of the wrong cluster",
                memberships.join(", ")
            );
            condition(ConditionStatus::True, Reason::MultipleClusterIdsDetected, message)
        }
    }
}

/// Whether the IDs differ only because of members whose etcd is stopped until they join the cluster, as after a rewind.
fn is_joining_one_cluster(members: &[AssessedMember<'_>]) -> bool {
    let is_stopped = |member: &AssessedMember<'_>| {
        let waits = matches!(
            Reason::parse(&member.reason),
            Some(Reason::Recovering | Reason::Validating | Reason::WaitingToJoin)
        );
        waits || (!member.is_ready() && member.orders().recovery != RecoveryOrder::None)
    };
    let others: Vec<_> = members
        .iter()
        .filter(|member| !is_stopped(member))
        .cloned()
        .collect();
    cluster_ids(&others).len() <= 1
}

/// The cluster IDs of the members whose status isn't Unknown.
pub fn cluster_ids<'a>(members: &'a [AssessedMember<'_>]) -> BTreeSet<&'a str> {
    members_with_cluster_id(members).map(|(_, id)| id).collect()
}

/// Number of wanted members that serve.
pub fn ready_members(cluster: &ObservedCluster, members: &[AssessedMember<'_>]) -> u32 {
    let ready = wanted_members(cluster, members).filter(|member| member.is_ready());
    u32::try_from(ready.count()).unwrap_or(u32::MAX)
}

/// Number of wanted members whose pod has the StatefulSet's newest template. The pods are counted here, because with
/// the update strategy `OnDelete`, the current revision in the StatefulSet's status never changes.
pub fn updated_pods(cluster: &ObservedCluster) -> u32 {
    let newest = cluster
        .stateful_set
        .as_deref()
        .and_then(|set| set.status.as_ref()?.update_revision.as_ref());
    let is_newest = |pod: &Pod| {
        pod.metadata.deletion_timestamp.is_none() && pod.labels().get(labels::POD_REVISION) == newest
    };
    if newest.is_none() {
        return 0;
    }
    let pods = cluster
        .members
        .iter()
        .filter(|member| member.ordinal < cluster.wanted_members())
        .filter(|member| member.pod.as_deref().is_some_and(is_newest));
    u32::try_from(pods.count()).unwrap_or(u32::MAX)
}

/// Whether the cluster has formed, or a member has reported an ID.
pub(crate) fn has_formed(cluster: &ObservedCluster, members: &[AssessedMember<'_>]) -> bool {
    let status = cluster.etcd.status.as_ref();
    status.is_some_and(|status| status.cluster_id.is_some())
        || members.iter().any(|member| member.id.is_some())
}

pub(crate) fn error_before_formation(cluster: &ObservedCluster) -> Option<&LastError> {
    cluster.reconcile_error().or_else(|| cluster.member_fault())
}

/// Reason and message while no member has reported.
pub(crate) fn why_not_formed(cluster: &ObservedCluster) -> (&str, String) {
    let message = "no member has reported yet";
    match error_before_formation(cluster) {
        Some(error) => (&error.code, format!("{message}: {}", error.description)),
        None => (Reason::NoMembersInStatus.as_str(), message.to_owned()),
    }
}

/// Number of voters, from which the quorum follows.
///
/// While the cluster forms or is scaled, members that are expected but haven't reported count too. Learners don't,
/// because they don't change the quorum before they are promoted. A member that is scaled in counts only while it
/// serves: afterwards it has left the cluster.
pub(crate) fn voters(cluster: &ObservedCluster, members: &[AssessedMember<'_>]) -> usize {
    let expected = match cluster.stateful_set_replicas() {
        0 => cluster.wanted_members(),
        replicas => replicas,
    };
    let has_left = |member: &&AssessedMember<'_>| member.is_leaving() && !member.is_ready();
    let voters = members
        .iter()
        .filter(|member| member.is_voter() && !has_left(member));
    let others = members
        .iter()
        .filter(|member| member.joins_as_learner() || has_left(member))
        .filter(|member| member.observed.ordinal < expected);
    voters
        .count()
        .max((expected as usize).saturating_sub(others.count()))
}

fn wanted_members<'a, 'b>(
    cluster: &ObservedCluster,
    members: &'b [AssessedMember<'a>],
) -> impl Iterator<Item = &'b AssessedMember<'a>> {
    let wanted = cluster.wanted_members();
    members
        .iter()
        .filter(move |member| member.observed.ordinal < wanted)
}

/// The end of a message, with the members that don't serve and their reasons; empty if all serve.
pub(crate) fn not_serving(cluster: &ObservedCluster, members: &[AssessedMember<'_>]) -> String {
    let reason = |member: &ObservedMember| {
        match members.iter().find(|assessed| assessed.name() == member.name) {
            Some(assessed) => (!assessed.is_ready()).then_some(assessed.reason.as_str()),
            // There is neither an EtcdMember nor a heartbeat.
            None => (member.ordinal < cluster.wanted_members()).then_some(Reason::NotReported.as_str()),
        }
    };
    let not_serving: Vec<_> = cluster
        .members
        .iter()
        .filter_map(|member| {
            let (name, reason) = (&member.name, reason(member)?);
            Some(
                match member.node().filter(|_| Reason::is_among(reason, &SILENT_MEMBER)) {
                    Some(node) => format!("{name} on node {node} ({reason})"),
                    None => format!("{name} ({reason})"),
                },
            )
        })
        .collect();
    if not_serving.is_empty() {
        String::new()
    } else {
        let cause = cluster
            .member_fault()
            .map(|fault| format!("; {}", fault.description));
        format!(
            "; not serving: {}{}",
            not_serving.join(", "),
            cause.unwrap_or_default()
        )
    }
}

/// Names and cluster IDs of the members whose status isn't Unknown.
fn members_with_cluster_id<'a>(
    members: &'a [AssessedMember<'_>],
) -> impl Iterator<Item = (&'a str, &'a str)> {
    members
        .iter()
        .filter(|member| member.status != MemberStatus::Unknown)
        .filter_map(|member| Some((member.name(), member.cluster_id.as_deref()?)))
        .filter(|(_, id)| !id.is_empty())
}

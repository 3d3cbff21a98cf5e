//! Decides whether a new Etcd has got its data from where its spec says: a cluster to join, or backups. Pure.
//!
//! # Invariants
//!
//! - Success needs the members' own record of the join or the restore. That they serve isn't enough, because they may
//!   have started on data that their volumes already had.
//! - Success is final. A later outage, or a member that gets its data in another way, doesn't undo it.
//! - An old member stays in `status.bootstrapWithExistingCluster` as long as it may vote. The etcd-controller only
//!   removes members that are listed there.
//!
//! # Example
//!
//! `main` is created with `restoreFrom`, but finds the volumes of an earlier Etcd of that name. Its members serve that
//! data, and none records a restore. `RestoredFromSource` is False, so the user doesn't take the data for that of the
//! backups.

use api::{
    conditions::{BOOTSTRAPPED_WITH_EXISTING_CLUSTER, RESTORED_FROM_SOURCE, member},
    v1alpha1::{
        BootstrapDecision, BootstrapWithExistingClusterStatus, Condition,
        ConditionStatus::{False, True, Unknown},
        EtcdMemberStatus, EtcdStatus, ForeignVoter, RestorationStatus, find_condition,
    },
    voters,
};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use reason_codes::Reason;

use crate::{cluster::ObservedCluster, health, member::AssessedMember};

/// `status.bootstrapWithExistingCluster`, from when all members have joined until the old ones have left.
pub(crate) fn joined(
    cluster: &ObservedCluster,
    members: &[AssessedMember<'_>],
    previous: &EtcdStatus,
    now: Timestamp,
) -> Option<BootstrapWithExistingClusterStatus> {
    let existing = cluster.etcd.spec.etcd.bootstrap_with_existing_cluster.as_ref();
    if let Some(joined) = &previous.bootstrap_with_existing_cluster {
        // An old member is dropped from the list once it has left. It may join again later, if the cluster is given
        // back, and must not be removed then.
        let mut joined = joined.clone();
        joined
            .members
            .retain(|old| !voters::is_dismissed(&cluster.etcd, old) || may_vote(cluster, members, &old.name));
        let is_over = joined.members.is_empty() && existing.is_none();
        return (!is_over).then_some(joined);
    }
    let existing = existing?;
    let is_old = |voter: &ForeignVoter| existing.members.iter().any(|old| old.name == voter.name);
    // A member that has restarted since its join has another decision, but votes beside the old members.
    let has_joined = |member: &AssessedMember<'_>| {
        member.reported.is_some_and(|status| {
            let decision = status.bootstrap.as_ref().map(|bootstrap| &bootstrap.decision);
            decision == Some(&BootstrapDecision::JoinAsLearner) || status.foreign_voters.iter().any(is_old)
        })
    };
    (all_serve(cluster, members) && members.iter().all(has_joined)).then(|| {
        BootstrapWithExistingClusterStatus {
            joined_at: Some(Time(now)),
            members: existing.members.clone(),
        }
    })
}

/// Whether a join has succeeded before. The condition outlasts the record of the old members.
pub(crate) fn had_joined(previous: &EtcdStatus) -> bool {
    find_condition(&previous.conditions, BOOTSTRAPPED_WITH_EXISTING_CLUSTER).is_some_and(Condition::is_true)
}

/// Whether the old member of this name may still vote. False only if all members serve, and none has recorded this
/// voter.
fn may_vote(cluster: &ObservedCluster, members: &[AssessedMember<'_>], name: &str) -> bool {
    let may_see = |status: &EtcdMemberStatus| status.foreign_voters.iter().any(|voter| voter.name == name);
    !all_serve(cluster, members) || members.iter().any(|member| member.reported.is_none_or(may_see))
}

/// `BootstrappedWithExistingCluster`.
pub(crate) fn join_condition(
    cluster: &ObservedCluster,
    members: &[AssessedMember<'_>],
    has_joined: bool,
    has_cluster_id: bool,
) -> Option<Condition> {
    if has_joined {
        return Some(Condition::new(
            BOOTSTRAPPED_WITH_EXISTING_CLUSTER,
            True,
            Reason::BootstrapSucceeded,
            "all members have joined the existing cluster",
        ));
    }
    cluster.etcd.spec.etcd.bootstrap_with_existing_cluster.as_ref()?;
    Some(if all_serve(cluster, members) {
        let message =
            "the members started with existing data on their volumes, which may belong to another cluster";
        Condition::new(
            BOOTSTRAPPED_WITH_EXISTING_CLUSTER,
            Unknown,
            Reason::HasOwnData,
            message,
        )
    } else {
        let message = format!(
            "not all members have joined yet{}",
            health::not_serving(cluster, members)
        );
        let reason = if has_cluster_id {
            Reason::BootstrapInProgress
        } else {
            Reason::BootstrapPending
        };
        Condition::new(BOOTSTRAPPED_WITH_EXISTING_CLUSTER, False, reason, message)
    })
}

fn all_serve(cluster: &ObservedCluster, members: &[AssessedMember<'_>]) -> bool {
    health::ready_members(cluster, members) >= cluster.wanted_members().max(1)
}

/// `RestoredFromSource`.
pub(crate) fn restore_condition(
    cluster: &ObservedCluster,
    members: &[AssessedMember<'_>],
    previous: &EtcdStatus,
) -> Option<Condition> {
    cluster.etcd.spec.restore_from.as_ref()?;
    let previous = find_condition(&previous.conditions, RESTORED_FROM_SOURCE);
    if let Some(restored) = previous.filter(|previous| previous.is_true()) {
        return Some(restored.clone());
    }
    let reports = || members.iter().filter_map(|member| member.reported);
    let restored = reports()
        .filter_map(|status| status.last_restoration.as_ref())
        .find(|last| last.is_from_restore_source() && last.status == RestorationStatus::Success);
    let fault = reports()
        .filter_map(|status| find_condition(&status.conditions, member::INITIALIZED))
        .find(|initialized| initialized.reason == Reason::RestoreSourceUnusable);
    let has_served = members.iter().any(AssessedMember::is_ready)
        || previous.is_some_and(|previous| previous.reason == Reason::HasOwnData);
    let (status, reason, message) = match (restored, fault) {
        (Some(restored), _) => (
            True,
            Reason::Restored,
            restored.message.as_deref().unwrap_or_default(),
        ),
        (None, Some(fault)) => (False, Reason::RestoreSourceUnusable, fault.message.as_str()),
        (None, None) if has_served => (
            False,
            Reason::HasOwnData,
            "spec.restoreFrom wasn't used, because the volumes or spec.backup.store already contained data: \
             remove the field. To restore from that source after all, delete the Etcd and its \
             PersistentVolumeClaims, and create the Etcd again with a new prefix in spec.backup.store",
        ),
        (None, None) => (
            False,
            Reason::RestorePending,
            "the first member hasn't restored the backups yet",
        ),
    };
    Some(Condition::new(RESTORED_FROM_SOURCE, status, reason, message))
}

//! Assembles the part of an Etcd's status that the custodian writes, and decides the status's one `reason`. Pure.
//!
//! # Invariants
//!
//! - The report depends only on the observed objects, the previous status and the time. Whatever changes with time
//!   alone must set `valid_until`, because no watch triggers a reconcile for it.
//! - A report changes nothing if the objects are as they were for the previous one. Each write of the status triggers
//!   another report, so the writes would never end.
//! - A hibernated Etcd has no members to check. `Ready` is Inactive, the conditions on backups are still assessed, and the
//!   other conditions on members and volumes keep their last status, with the reason `NotChecked`.
//! - Once set, `clusterID` changes only when all members whose status is known agree on another ID.
//!
//! # Example
//!
//! One of three members is down, and the backups fail. `Ready` is True, and both `AllMembersReady` and `BackupReady`
//! are False. The status gets the reason of `BackupReady`, which comes before `AllMembersReady` in `PRIORITIES`. If a
//! second member goes down, the reason of `Ready` takes its place.

use api::{
    conditions::{
        ALL_MEMBERS_READY, ALL_MEMBERS_UPDATED, BACKUP_READY, CLUSTER_ID_MISMATCH, COMPACTION_SUCCEEDED,
        DATA_VOLUMES_READY, HISTORY_COMPACTED, MEMBERS_RESPONSIVE, MEMBERS_SPREAD, NO_ALARMS, REACHABLE,
        READY, TLS_READY, member as member_condition,
    },
    reachable,
    v1alpha1::{Condition, ConditionStatus, EtcdMemberSummary, EtcdStatus, MemberRole, find_condition},
};
use jiff::Timestamp;
use reason_codes::Reason;
use semver::Version;

use crate::{
    backup,
    cluster::ObservedCluster,
    data_volumes::{self, data_volumes_ready},
    etcd_druid::replaced_images,
    health,
    member::{self, AssessedMember, Thresholds},
    member_conditions, origin, reconciling, responsive, scaling, spread,
};

/// The fields of the status that the custodian owns.
pub const STATUS_FIELDS: [&str; 16] = [
    "bootstrapWithExistingCluster",
    "clusterID",
    "conditions",
    "currentReplicas",
    "hadQuorum",
    "lastBackupTime",
    "members",
    "membersReady",
    "newestBackups",
    "peerUrlTLSEnabled",
    "ready",
    "readyReplicas",
    "reason",
    "replicas",
    "version",
    "volumes",
];

/// Each entry is a condition, with the statuses in which it needs attention. The most urgent comes first, and the first
/// entry that matches gives the Etcd's status its reason.
const PRIORITIES: [(&str, &[ConditionStatus]); 19] = [
    (CLUSTER_ID_MISMATCH, &[ConditionStatus::True]),
    (
        READY,
        &[
            ConditionStatus::False,
            ConditionStatus::Unknown,
            ConditionStatus::Inactive,
        ],
    ),
    (NO_ALARMS, &[ConditionStatus::False]),
    (member_condition::DATA_CONSISTENT, &[ConditionStatus::False]),
    (BACKUP_READY, &[ConditionStatus::False]),
    (member_condition::BACKUP_PLAUSIBLE, &[ConditionStatus::False]),
    (member_condition::BACKUP_VERIFIED, &[ConditionStatus::False]),
    (TLS_READY, &[ConditionStatus::False]),
    (REACHABLE, &[ConditionStatus::False]),
    (DATA_VOLUMES_READY, &[ConditionStatus::False]),
    (ALL_MEMBERS_READY, &[ConditionStatus::False]),
    (MEMBERS_RESPONSIVE, &[ConditionStatus::False]),
    (HISTORY_COMPACTED, &[ConditionStatus::False]),
    (ALL_MEMBERS_UPDATED, &[ConditionStatus::False]),
    (
        member_condition::SECONDARY_BACKUP_READY,
        &[ConditionStatus::False],
    ),
    (COMPACTION_SUCCEEDED, &[ConditionStatus::False]),
    (ALL_MEMBERS_READY, &[ConditionStatus::Unknown]),
    (BACKUP_READY, &[ConditionStatus::Unknown]),
    (ALL_MEMBERS_UPDATED, &[ConditionStatus::Unknown]),
];

/// The status of an Etcd at one time.
#[derive(Clone, Debug)]
pub struct Report {
    /// Only has [`STATUS_FIELDS`].
    pub status: EtcdStatus,
    /// When the status changes if no object does.
    pub valid_until: Option<Timestamp>,
}

impl Report {
    /// `previous` is the status that was reported last.
    pub fn new(
        cluster: &ObservedCluster,
        previous: &EtcdStatus,
        thresholds: Thresholds,
        now: Timestamp,
    ) -> Self {
        let members = member::assess_all(&cluster.members, &previous.members, thresholds, now);
        let now_in_seconds = Timestamp::from_second(now.as_second()).unwrap_or(now);
        let backup = backup::assess(cluster, &members, previous, now_in_seconds);
        let valid_until = members
            .iter()
            .filter_map(|member| member.valid_until)
            .chain(backup.valid_until)
            .chain(data_volumes::valid_until(cluster, now))
            .chain(responsive::valid_until(&members, now))
            .min();
        let generation = cluster.etcd.metadata.generation;
        let checked = checked_conditions(cluster, previous);
        let joined = origin::joined(cluster, &members, previous, now_in_seconds);
        let cluster_id = cluster_id(&members, previous);
        let has_joined = joined.is_some() || origin::had_joined(previous);
        let join = origin::join_condition(cluster, &members, has_joined, cluster_id.is_some());
        let scaled = scaling::assess(cluster, &members, join.as_ref(), joined.as_ref());
        let summaries: Vec<_> = members
            .iter()
            .map(|member| member.summary(&previous.members, now_in_seconds))
            .collect();
        let conditions: Vec<_> = conditions(cluster, &members, &summaries, backup.conditions, previous, now)
            .into_iter()
            .chain([scaled])
            .chain(join)
            .chain(origin::restore_condition(cluster, &members, previous))
            .map(|condition| condition.observed(generation).since(&checked, now_in_seconds))
            .collect();
        let set = cluster
            .stateful_set
            .as_deref()
            .and_then(|set| set.status.as_ref());
        let status = EtcdStatus {
            current_replicas: i32::try_from(health::updated_pods(cluster)).ok(),
            replicas: Some(set.map_or(0, |set| set.replicas)),
            ready_replicas: Some(set.and_then(|set| set.ready_replicas).unwrap_or(0)),
            ready: Some(is_stateful_set_ready(cluster)),
            members: summaries,
            peer_url_tls_enabled: peer_tls(&members),
            members_ready: Some(format!(
                "{}/{}",
                health::ready_members(cluster, &members),
                cluster.wanted_members()
            )),
            volumes: data_volumes::summary(cluster, previous, cluster_id.is_some()),
            cluster_id,
            version: lowest_version(&members),
            last_backup_time: backup.covered_until,
            newest_backups: backup.newest,
            had_quorum: find_condition(&conditions, READY).map(|ready| {
                crate::ready::has_had_quorum(ready, health::has_formed(cluster, &members), previous)
            }),
            bootstrap_with_existing_cluster: joined,
            reason: most_urgent_reason(&conditions, cluster),
            conditions,
            ..EtcdStatus::default()
        };
        Self { status, valid_until }
    }
}

/// The name of the leader.
pub fn leader(status: &EtcdStatus) -> Option<&str> {
    let leader = status
        .members
        .iter()
        .find(|member| member.role == Some(MemberRole::Leader));
    leader.map(|member| member.name.as_str())
}

fn conditions(
    cluster: &ObservedCluster,
    members: &[AssessedMember<'_>],
    summaries: &[EtcdMemberSummary],
    of_backups: Vec<Condition>,
    previous: &EtcdStatus,
    now: Timestamp,
) -> Vec<Condition> {
    let mut conditions = vec![
        health::all_members_ready(cluster, members),
        health::all_members_updated(cluster, members),
        health::cluster_id_mismatch(members),
        crate::ready::assess(cluster, members, previous),
        reachable::assess(summaries, |name| {
            members.iter().find(|member| member.name() == name)?.reported
        }),
        data_volumes_ready(cluster, members, now),
    ];
    conditions.extend(spread::members_spread(
        cluster,
        find_condition(&previous.conditions, MEMBERS_SPREAD),
    ));
    conditions.extend(member_conditions::no_alarms(members));
    conditions.extend(responsive::assess(members, now).filter(|_| cluster.wanted_members() > 0));
    conditions.extend(member_conditions::of_owner(
        members,
        member_condition::DATA_CONSISTENT,
    ));
    conditions.extend(member_conditions::history_compacted(members).filter(|_| cluster.wanted_members() > 0));
    conditions.extend(replaced_images(&cluster.etcd.spec));
    let kept = conditions
        .into_iter()
        .map(|condition| keep_while_hibernated(cluster, condition, previous));
    let mut conditions: Vec<_> = kept.chain(of_backups).collect();
    conditions.extend(reconciling::assess(cluster, &conditions));
    conditions.sort_by(|a, b| a.type_.cmp(&b.type_));
    conditions
}

/// Without members there is nothing to check: each condition but `Ready` keeps its status, with a reason that says so.
fn keep_while_hibernated(
    cluster: &ObservedCluster,
    condition: Condition,
    previous: &EtcdStatus,
) -> Condition {
    if cluster.wanted_members() > 0 {
        return condition;
    }
    if condition.type_ == READY {
        let message = "the Etcd is scaled to zero, so no member serves";
        return Condition::new(READY, ConditionStatus::Inactive, Reason::NotChecked, message);
    }
    let before = find_condition(&previous.conditions, &condition.type_);
    Condition::new(
        condition.type_,
        before.map_or(ConditionStatus::Unknown, |before| before.status.clone()),
        Reason::NotChecked,
        "the Etcd is scaled to zero: this is the last status from before the hibernation",
    )
}

/// The previous conditions whose transition times are still valid. When an Etcd wakes up, the conditions that weren't
/// checked during the hibernation get new times.
fn checked_conditions(cluster: &ObservedCluster, previous: &EtcdStatus) -> Vec<Condition> {
    let ready = find_condition(&previous.conditions, READY);
    let wakes_up =
        cluster.wanted_members() > 0 && ready.is_some_and(|ready| ready.reason == Reason::NotChecked);
    let was_checked = |condition: &&Condition| !wakes_up || condition.reason != Reason::NotChecked;
    previous.conditions.iter().filter(was_checked).cloned().collect()
}

/// Whether all pods exist, are ready and have the newest template.
fn is_stateful_set_ready(cluster: &ObservedCluster) -> bool {
    let expected = if cluster.is_spec_reconciled() {
        cluster.wanted_members()
    } else {
        cluster.stateful_set_replicas()
    };
    cluster.stateful_set.as_deref().is_some_and(|set| {
        let status = set.status.as_ref();
        let ready = status.and_then(|status| status.ready_replicas).unwrap_or(0);
        status.and_then(|status| status.observed_generation) >= set.metadata.generation
            && u32::try_from(ready) == Ok(expected)
            && health::updated_pods(cluster) >= expected.min(cluster.wanted_members())
    })
}

/// The cluster ID that all members report. As long as they differ, it stays as it was.
fn cluster_id(members: &[AssessedMember<'_>], previous: &EtcdStatus) -> Option<String> {
    let ids = health::cluster_ids(members);
    let agreed = (ids.len() == 1).then(|| ids.first().copied()).flatten();
    agreed
        .map(str::to_owned)
        .or_else(|| previous.cluster_id.clone())
        .or_else(|| ids.first().map(|id| (*id).to_owned()))
}

/// The lowest version of etcd among the members that serve; if none serves, among all.
fn lowest_version(members: &[AssessedMember<'_>]) -> Option<String> {
    let lowest = |only_ready: bool| {
        members
            .iter()
            .filter(|member| member.is_ready() || !only_ready)
            .filter_map(|member| member.reported?.etcd_version.as_deref())
            .filter_map(|version| Version::parse(version).ok())
            .min()
    };
    lowest(true)
        .or_else(|| lowest(false))
        .map(|version| version.to_string())
}

/// Whether all members serve their peers with TLS; `None` until all have reported.
fn peer_tls(members: &[AssessedMember<'_>]) -> Option<bool> {
    let reported: Option<Vec<bool>> = members
        .iter()
        .map(|member| member.reported?.peer_tls_enabled)
        .collect();
    reported
        .filter(|members| !members.is_empty())
        .map(|members| members.into_iter().all(|enabled| enabled))
}

/// The reason of the condition that needs attention most; if none does, that of `Ready`.
fn most_urgent_reason(conditions: &[Condition], cluster: &ObservedCluster) -> Option<String> {
    if cluster.etcd.recovery().is_some() {
        return Some(Reason::Recovering.to_string());
    }
    // A hibernated Etcd is never ready, so `Ready` must not hide that its backups wouldn't restore.
    if cluster.wanted_members() == 0
        && let Some(backups) = find_condition(conditions, BACKUP_READY).filter(|backups| backups.is_false())
    {
        return Some(backups.reason.clone());
    }
    let etcd_conditions = cluster.etcd.status.as_ref().map_or(&[][..], |s| &s.conditions);
    let of_others = [TLS_READY, COMPACTION_SUCCEEDED].map(|type_| find_condition(etcd_conditions, type_));
    let mut all = conditions.iter().chain(of_others.into_iter().flatten());
    let urgent = PRIORITIES
        .iter()
        .find_map(|(type_, bad)| all.clone().find(|c| c.type_ == *type_ && bad.contains(&c.status)));
    urgent
        .or_else(|| all.find(|condition| condition.type_ == READY))
        .map(|condition| match condition.type_.as_str() {
            // The reasons of this condition, like `DeadlineExceeded`, don't say that it is the compaction that has
            // failed.
            COMPACTION_SUCCEEDED => Reason::CompactionFailed.to_string(),
            ALL_MEMBERS_READY => cluster
                .member_fault()
                .map_or(&condition.reason, |fault| &fault.code)
                .clone(),
            _ => condition.reason.clone(),
        })
}

#[cfg(test)]
mod tests;

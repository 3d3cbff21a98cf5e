//! The state of an Etcd, from its status and that of its members. Pure.

mod problems;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use api::{
    Namespaced,
    conditions::{
        all_members_ready, all_members_updated, cluster_id_mismatch, member_fault, ready, tls_ready,
    },
    labels, quantity,
    v1alpha1::{
        BackupProof, ConditionStatus, Etcd, EtcdMember, EtcdOpsTask, LastOperationState, MemberRole,
        MemberStatus, TaskState, find_condition,
    },
};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt as _;
use serde::Serialize;

pub(crate) use self::problems::Problem;
use crate::{target::summaries, tasks};

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Report {
    pub(crate) namespace: String,
    pub(crate) name: String,
    /// Whether a majority of the members serves, or none is wanted, and there is no certain problem.
    pub(crate) healthy: bool,
    /// Status of the condition `Ready`; `Unknown` without one.
    pub(crate) quorate: String,
    /// Members that serve, of those wanted: `2/3`.
    pub(crate) members_ready: String,
    pub(crate) leader: Option<String>,
    /// Lowest version of etcd that runs.
    pub(crate) version: Option<String>,
    /// Version that the members change to.
    pub(crate) target_version: Option<String>,
    /// Size of the largest database on disk, in bytes.
    pub(crate) db_size_bytes: Option<u64>,
    /// Part of the largest database that holds data, in bytes.
    pub(crate) db_size_in_use_bytes: Option<u64>,
    /// Everything written up to then is in a backup.
    pub(crate) last_backup_time: Option<Timestamp>,
    pub(crate) problems: Vec<Problem>,
    /// Errors, members that don't serve, and advice. They don't count for `healthy`.
    pub(crate) warnings: Vec<Problem>,
    pub(crate) members: Vec<Member>,
    pub(crate) quota_bytes: Option<u64>,
    pub(crate) has_store: bool,
    /// When the oldest full snapshot was taken.
    pub(crate) oldest_backup_time: Option<Timestamp>,
    pub(crate) backup_proof: Option<BackupProof>,
    /// Reason of the condition `TLSReady`.
    pub(crate) tls: Option<String>,
    pub(crate) certificate_expiry_time: Option<Timestamp>,
    /// The change that the etcd-controller is making.
    pub(crate) operation: Option<String>,
    /// The tasks that haven't ended, oldest first. `None` if they couldn't be listed.
    pub(crate) tasks: Option<Vec<Task>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Task {
    pub(crate) name: String,
    pub(crate) progress: String,
}

/// From worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    Unavailable,
    Unknown,
    Degraded,
    Healthy,
    Hibernated,
}

impl Health {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Unavailable => "Unavailable",
            Self::Unknown => "Unknown",
            Self::Degraded => "Degraded",
            Self::Healthy => "Healthy",
            Self::Hibernated => "Hibernated",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Member {
    pub(crate) name: String,
    /// `None` if that isn't known.
    pub(crate) serves: Option<bool>,
    /// Why it serves or doesn't.
    pub(crate) reason: Option<String>,
    pub(crate) role: Option<String>,
    pub(crate) state: Option<String>,
    /// Version of etcd that it runs.
    pub(crate) version: Option<String>,
    /// Size of its database on disk.
    pub(crate) db_size: Option<String>,
    /// Part of the database that holds data.
    pub(crate) db_size_in_use: Option<String>,
    /// Raft entries that the leader is ahead.
    pub(crate) behind: Option<i64>,
    pub(crate) alarms: Vec<String>,
}

impl Report {
    /// `members` may contain those of other Etcds too.
    pub(crate) fn new(etcd: &Etcd, members: &[EtcdMember]) -> Self {
        let (namespace, name) = (etcd.namespace_any(), etcd.name_any());
        let members: Vec<_> = members
            .iter()
            .filter(|member| labels::is_member_of(*member, &namespace, &name))
            .collect();
        let problems = problems::of_health(etcd, &members);
        let status = etcd.status.clone().unwrap_or_default();
        let quorate = find_condition(&status.conditions, ready::TYPE);
        let quorate = quorate.map_or(ConditionStatus::Unknown, |ready| ready.status.clone());
        let asleep = etcd.spec.replicas == 0;
        let mut names: BTreeSet<_> = members.iter().map(|member| member.name_any()).collect();
        names.extend(summaries(etcd).map(|summary| summary.name.clone()));
        let rows: Vec<_> = names
            .into_iter()
            .map(|name| Member::new(name, etcd, &members))
            .collect();
        let leader = rows.iter().find(|member| {
            member.role.as_deref() == Some(MemberRole::Leader.as_str()) && member.serves != Some(false)
        });
        let tls = etcd.condition(tls_ready::TYPE);
        let operation = status.last_operation.filter(|last| {
            matches!(
                last.state,
                LastOperationState::Processing | LastOperationState::Requeue
            )
        });
        let mut report = Self {
            healthy: (asleep || quorate == ConditionStatus::True) && !problems.iter().any(|p| p.certain),
            quorate: if asleep {
                "Asleep".to_owned()
            } else {
                quorate.to_string()
            },
            members_ready: status
                .members_ready
                .unwrap_or_else(|| format!("?/{}", etcd.spec.replicas)),
            leader: leader.map(|member| member.name.clone()),
            version: status.version,
            target_version: status.target_version,
            db_size_bytes: largest(&members, |status| status.db_size.as_ref()),
            db_size_in_use_bytes: largest(&members, |status| status.db_size_in_use.as_ref()),
            last_backup_time: status.last_backup_time.map(|time| time.0),
            problems,
            warnings: problems::warnings(etcd, &members),
            members: rows,
            quota_bytes: etcd.spec.etcd.quota().ok(),
            has_store: !matches!(etcd.spec.backup_store(), Ok(None)),
            // During hibernation, Jobs delete old backups, and no member reports it.
            oldest_backup_time: oldest_backup(&members).filter(|_| !asleep),
            backup_proof: status.backup_proof,
            tls: tls.map(|tls| tls.reason.clone()),
            certificate_expiry_time: tls.and_then(|tls| first_expiry(&tls.message)),
            operation: operation.map(|operation| operation.description),
            tasks: None,
            namespace,
            name,
        };
        let near_quota = problems::near_quota(etcd, report.quota_percent(), &report.problems);
        report.warnings.extend(near_quota);
        report
    }

    /// `all` may contain the tasks of other Etcds too.
    pub(crate) fn with_tasks(mut self, all: &[EtcdOpsTask]) -> Self {
        let is_own = |task: &&EtcdOpsTask| {
            task.spec.etcd_name.as_ref() == Some(&self.name)
                && task.metadata.namespace.as_ref() == Some(&self.namespace)
        };
        let mut open: Vec<_> = all
            .iter()
            .filter(is_own)
            .filter(|task| tasks::outcome(task).is_none())
            .collect();
        open.sort_by_key(|task| task.creation_timestamp());
        // Until all members have joined the new cluster, it looks broken, and the usual remedies would do harm.
        if let Some(task) = open.iter().find(|task| is_restoring(task)) {
            let next = format!(
                "Task {} is restoring the cluster. Wait while it makes progress.",
                task.name_any()
            );
            for problem in &mut self.problems {
                if problem.reason == ready::QUORUM_LOST || problem.about == cluster_id_mismatch::TYPE {
                    problem.next_step = Some(next.clone());
                }
            }
        }
        self.tasks = Some(
            open.iter()
                .map(|task| Task {
                    name: task.name_any(),
                    progress: tasks::status_line(task),
                })
                .collect(),
        );
        self
    }

    pub(crate) fn health(&self) -> Health {
        match self.quorate.as_str() {
            "True" if self.healthy => Health::Healthy,
            "Asleep" if self.healthy => Health::Hibernated,
            "True" | "Asleep" => Health::Degraded,
            "False" => Health::Unavailable,
            _ => Health::Unknown,
        }
    }

    pub(crate) fn quota_percent(&self) -> Option<usize> {
        self.db_size_bytes?
            .saturating_mul(100)
            .checked_div(self.quota_bytes?)?
            .try_into()
            .ok()
    }

    /// Where a finding comes from. It stands for all members with its reason.
    pub(crate) fn origin(&self, finding: &Problem) -> String {
        let affected = self
            .members
            .iter()
            .filter(|member| member.reason.as_ref() == Some(&finding.reason));
        let names: Vec<_> = affected.map(|member| member.name.as_str()).collect();
        match finding.about.as_str() {
            about if names.contains(&about) => names.join(", "),
            problems::PROOF => "proof of the backups".to_owned(),
            about @ (problems::ALARM | problems::ERROR | problems::SPEC) => about.to_lowercase(),
            condition => format!("condition {condition}"),
        }
    }

    /// Problems and warnings for people: first what clients notice, then causes before their effects, and each reason once.
    pub(crate) fn findings(&self) -> Vec<&Problem> {
        let mut all: Vec<_> = self.warnings.iter().chain(&self.problems).collect();
        all.sort_by_key(|problem| {
            (
                problem.about != ready::TYPE,
                problem.about != problems::ALARM,
                !problem.certain,
            )
        });
        let mut shown = BTreeSet::new();
        if self.members.iter().any(|member| member.serves == Some(false)) {
            // These only repeat the members' own reasons.
            shown.extend(
                [
                    all_members_ready::NOT_ALL_READY,
                    all_members_updated::NOT_ALL_UPDATED,
                    member_fault::MEMBER_NOT_SERVING,
                ]
                .map(str::to_owned),
            );
        }
        all.retain(|problem| shown.insert(problem.reason.clone()) || problem.about == ready::TYPE);
        all
    }
}

/// Whether this is a running recovery or rewind that does more than look.
fn is_restoring(task: &EtcdOpsTask) -> bool {
    let (recovery, rewind) = (&task.spec.config.quorum_loss_recovery, &task.spec.config.rewind);
    let has_consent = recovery.as_ref().is_some_and(|config| config.source.is_some())
        || rewind.as_ref().is_some_and(|config| config.consent.is_some());
    has_consent
        && task
            .status
            .as_ref()
            .is_some_and(|status| status.state == Some(TaskState::InProgress))
}

/// Only the last backup owner knows it. Former ones keep what they had reported.
fn oldest_backup(members: &[&EtcdMember]) -> Option<Timestamp> {
    let reports = members
        .iter()
        .filter_map(|member| Some(&member.status.as_ref()?.snapshots));
    Some(
        reports
            .max_by_key(|snapshots| snapshots.covered_until.clone())?
            .oldest_full_time
            .as_ref()?
            .0,
    )
}

/// The earliest expiry in a message of `TLSReady`. The certificates themselves are in Secrets, which few may read.
fn first_expiry(message: &str) -> Option<Timestamp> {
    let times = ["expires at ", "expired at "]
        .into_iter()
        .flat_map(|words| message.split(words).skip(1));
    times
        .filter_map(|rest| rest.split([';', ' ']).next()?.parse().ok())
        .min()
}

fn largest(
    members: &[&EtcdMember],
    size: fn(&api::v1alpha1::EtcdMemberStatus) -> Option<&Quantity>,
) -> Option<u64> {
    let sizes = members.iter().filter_map(|member| size(member.status.as_ref()?));
    sizes.filter_map(|size| quantity::bytes(size).ok()).max()
}

impl Member {
    fn new(name: String, etcd: &Etcd, records: &[&EtcdMember]) -> Self {
        let record = records.iter().find(|record| record.name_any() == name);
        let status = record
            .and_then(|record| record.status.clone())
            .unwrap_or_default();
        let summary = summaries(etcd).find(|summary| summary.name == name);
        Self {
            name,
            serves: summary
                .filter(|summary| summary.status != MemberStatus::Unknown)
                .map(|summary| summary.status == MemberStatus::Ready),
            reason: summary.map(|summary| summary.reason.clone()),
            role: status
                .role
                .or_else(|| summary?.role.clone())
                .map(|role| role.to_string()),
            state: status.state.map(|state| state.to_string()),
            version: status.etcd_version,
            db_size: status.db_size.map(|size| size.0),
            db_size_in_use: status.db_size_in_use.map(|size| size.0),
            behind: status.behind,
            alarms: status.alarms.iter().map(ToString::to_string).collect(),
        }
    }
}

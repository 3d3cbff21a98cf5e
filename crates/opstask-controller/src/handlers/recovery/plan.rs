//! Whether the quorum is lost, what there is to recover from, and which member does it. Pure.

use std::cmp::Reverse;

use api::{
    quorum::majority,
    v1alpha1::{
        EtcdOpsTask, QuorumLossRecoveryConfig, Recovery, RecoveryOption, RecoveryPhase, RecoverySource,
    },
};
use kube::ResourceExt as _;
use steward_proto::v1::{Availability, Database};

use super::survey::{Member, describe};
use crate::{task::TaskError, work::operation::time};

pub(crate) const ERROR_CODE: &str = "ERR_RECOVERY";
pub(crate) const QUORUM_NOT_LOST: &str = "QuorumNotLost";
const SOURCE_MISSING: &str = "RecoverySourceMissing";

/// What is left of a cluster.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Remains<'a> {
    pub(crate) members: &'a [Member],
    /// `status.clusterID` of the Etcd.
    pub(crate) recorded_cluster: Option<&'a str>,
    /// The cluster that has replaced all earlier ones. A member that was cut off may still run one of those.
    pub(crate) restored_cluster: Option<&'a str>,
}

impl<'a> Remains<'a> {
    /// Fails unless the cluster can't get a quorum with the data that it has, and can be kept from getting one later.
    /// `awaits_all`: whether members that don't answer are still waited for, however few they are.
    pub(crate) fn check_loss(self, awaits_all: bool) -> Result<(), TaskError> {
        self.check_none_serves()?;
        let states = describe(self.members);
        let all = self.members.len();
        let voters = |data: &Database| {
            usize::try_from(data.voters)
                .ok()
                .filter(|voters| *voters > 0)
                .unwrap_or(all)
        };
        let voters: Vec<_> = self.intact().map(voters).collect();
        if voters
            .iter()
            .max()
            .is_some_and(|most| voters.len() >= majority(*most))
        {
            let message = format!(
                "a majority has its data, and nothing has to be given up: {states}. See why they don't reach each other"
            );
            return Err(TaskError {
                // A pod that was just deleted with its claim still answers.
                retryable: awaits_all,
                ..TaskError::permanent(ERROR_CODE, QUORUM_NOT_LOST, message)
            });
        }
        // Without a survivor, nobody knows how many voters there are: one member may be a quorum.
        let tolerated = voters.iter().min().map_or(0, |fewest| all.min(*fewest) / 2);
        let unknown = self.members.iter().filter(|member| member.is_unknown()).count();
        let awaits_all = awaits_all || self.members.iter().any(Member::is_validating);
        if unknown > tolerated || (unknown > 0 && awaits_all) {
            let message = format!(
                "{states}. They may have newer data, or a quorum of their own. If their volumes are lost, delete their \
                 claims and pods, so that they start without. If they have never run, set spec.replicas back"
            );
            return Err(TaskError::transient(ERROR_CODE, "MembersUnknown", message));
        }
        Ok(())
    }

    fn check_none_serves(self) -> Result<(), TaskError> {
        if self.members.iter().any(|member| member.is(Availability::Serving)) {
            let message = format!("the cluster has a quorum: {}", describe(self.members));
            return Err(TaskError::permanent(ERROR_CODE, QUORUM_NOT_LOST, message));
        }
        Ok(())
    }

    /// Fails if the cluster has had a quorum since the recovery was planned, or a member has come back with data.
    pub(crate) fn check_unchanged(self, recovery: &Recovery) -> Result<(), TaskError> {
        self.check_none_serves()?;
        let (before, now) = (recovery.highest_revision, self.highest_revision());
        if now > before {
            let message =
                format!("a member has revision {now} now, beyond the {before} that the choice was made for");
            return Err(TaskError::permanent(ERROR_CODE, "NewerDataFound", message));
        }
        if let Some((member, _)) = self
            .survivors()
            .find(|(member, _)| !recovery.members.contains(&member.name))
        {
            let message = format!(
                "{} has come back with data that wasn't among the choices",
                member.name
            );
            return Err(TaskError::permanent(ERROR_CODE, "NewerDataFound", message));
        }
        Ok(())
    }

    /// All sources, each with what it would lose.
    pub(crate) fn options(self) -> Vec<RecoveryOption> {
        let survivors = self.survivors().map(|(member, data)| RecoveryOption {
            source: RecoverySource::Survivor,
            member: Some(member.name.clone()),
            revision: Some(data.revision),
            timestamp: data.write_time.and_then(time),
            message: Some(if self.is_current(data) {
                self.describe_loss(data.revision)
            } else {
                format!(
                    "data of another cluster, {}: only used if the task names this member",
                    data.cluster_id
                )
            }),
        });
        survivors.chain([self.backup_option()]).collect()
    }

    fn backup_option(self) -> RecoveryOption {
        let chain = self.reader_of_backups().and_then(Member::chain);
        RecoveryOption {
            source: RecoverySource::Backup,
            member: None,
            revision: chain.map(|(_, last)| last.end_revision),
            timestamp: chain.and_then(|(_, last)| time(last.create_time?)),
            message: Some(match chain {
                Some((full, last)) => format!(
                    "the chain of {} {}",
                    full.name,
                    self.describe_loss(last.end_revision)
                ),
                None => self.no_backups().message,
            }),
        }
    }

    fn describe_loss(self, revision: i64) -> String {
        let current = self.survivors().filter(|(_, data)| self.is_current(data));
        let newest = current
            .map(|(_, data)| data.revision)
            .chain(self.backup_revision())
            .fold(revision, i64::max);
        match newest - revision {
            0 => "has the newest revision that is left; loses what only the lost members had".to_owned(),
            behind => format!(
                "loses {behind} revisions that another source has, and what only the lost members had"
            ),
        }
    }

    /// The recovery from the source that a person has chosen.
    pub(crate) fn plan(
        self,
        task: &EtcdOpsTask,
        config: &QuorumLossRecoveryConfig,
    ) -> Result<Recovery, TaskError> {
        let (source, member, data, revision) = match &config.source {
            Some(source @ RecoverySource::Survivor) => {
                let (member, data) = self.survivor(config.survivor.as_deref())?;
                (source, member, Some(data), data.revision)
            }
            Some(source @ RecoverySource::Backup) => {
                let member = self.reader_of_backups().ok_or_else(|| self.no_backups())?;
                (source, member, None, self.backup_revision().unwrap_or(0))
            }
            other => return Err(TaskError::unsupported(format!("unknown source {other:?}"))),
        };
        let wanted = config.min_revision.unwrap_or(0);
        if revision < wanted {
            let message = format!("the source ends at revision {revision}, before minRevision {wanted}");
            return Err(TaskError::permanent(ERROR_CODE, "RevisionNotReached", message));
        }
        let answering = self.members.iter().filter(|member| !member.is_unknown());
        Ok(Recovery {
            task: task.name_any(),
            uid: task.uid().unwrap_or_default(),
            phase: RecoveryPhase::Stopping,
            members: answering.map(|member| member.name.clone()).collect(),
            restoring_member: member.name.clone(),
            source: source.clone(),
            source_cluster_id: data.map(|data| data.cluster_id.clone()).unwrap_or_default(),
            min_revision: revision,
            highest_revision: self.highest_revision(),
        })
    }

    /// The survivor to recover from: the named member, or else the member with the newest data of the current
    /// cluster.
    fn survivor(self, name: Option<&str>) -> Result<(&'a Member, &'a Database), TaskError> {
        let is_candidate = |(member, data): &(&Member, &Database)| {
            name.map_or_else(|| self.is_current(data), |name| member.name == name)
        };
        let candidates = self.survivors().filter(is_candidate);
        let best =
            candidates.min_by_key(|(member, data)| Reverse((data.revision, member.is(Availability::Intact))));
        best.ok_or_else(|| {
            let who = name.map_or_else(|| "no member has a".to_owned(), |name| format!("{name} has no"));
            let message = format!("{who} database to recover from: {}", describe(self.members));
            TaskError::permanent(ERROR_CODE, SOURCE_MISSING, message)
        })
    }

    /// The member that finds the newest backups. One without data has more room for them, and leaves the survivors as they
    /// are until the new cluster serves.
    fn reader_of_backups(self) -> Option<&'a Member> {
        let readers = self
            .members
            .iter()
            .filter_map(|member| Some((member, member.chain()?.1.end_revision)));
        let best = readers.min_by_key(|(member, revision)| {
            Reverse((*revision, member.is_wanted, member.database().is_none()))
        });
        best.map(|(member, _)| member)
    }

    fn backup_revision(self) -> Option<i64> {
        Some(self.reader_of_backups()?.chain()?.1.end_revision)
    }

    fn no_backups(self) -> TaskError {
        let mut answers = self.members.iter().filter_map(|member| member.backups.as_ref());
        match answers.find_map(|answer| answer.as_ref().err()) {
            Some(error) => TaskError::transient(
                ERROR_CODE,
                "StoreUnreachable",
                format!("the store can't be read: {error:.1000}"),
            ),
            None => TaskError::permanent(
                ERROR_CODE,
                SOURCE_MISSING,
                "no member has found backups".to_owned(),
            ),
        }
    }

    fn highest_revision(self) -> i64 {
        self.survivors()
            .map(|(_, data)| data.revision)
            .chain(self.backup_revision())
            .fold(0, i64::max)
    }

    fn survivors(self) -> impl Iterator<Item = (&'a Member, &'a Database)> {
        self.members
            .iter()
            .filter_map(|member| Some((member, member.database()?)))
    }

    fn intact(self) -> impl Iterator<Item = &'a Database> {
        self.survivors()
            .filter_map(|(member, data)| member.is(Availability::Intact).then_some(data))
            .filter(move |data| {
                self.restored_cluster
                    .is_none_or(|restored| restored == data.cluster_id)
            })
    }

    /// Whether data is of the Etcd's latest cluster. Its status names an earlier one until all members have joined.
    fn is_current(self, data: &Database) -> bool {
        let newest = self.intact().max_by_key(|data| data.revision);
        newest
            .map(|newest| newest.cluster_id.as_str())
            .or(self.recorded_cluster)
            == Some(&data.cluster_id)
    }
}

#[cfg(test)]
mod tests;

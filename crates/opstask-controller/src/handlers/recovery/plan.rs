//! Whether the quorum is lost, what there is to recover from, and which member does it. Pure.

use std::cmp::Reverse;

use api::{
    conditions::member::CHAIN_DAMAGED,
    quorum::majority,
    v1alpha1::{
        EtcdOpsTask, KnownRevision, QuorumLossRecoveryConfig, Recovery, RecoveryOption, RecoveryPhase,
        RecoverySource,
    },
};
use kube::ResourceExt as _;
use steward_proto::v1::{Availability, Database};

use super::{
    offer::{Offer, SOURCE_MISSING, checked_plan},
    survey::{ERROR_CODE, Member, describe},
};
use crate::{compat, task::TaskError};

pub(crate) const QUORUM_NOT_LOST: &str = "QuorumNotLost";
pub(crate) const CONSENT_MISMATCH: &str = "ConsentMismatch";
pub(crate) const NEWER_DATA_FOUND: &str = "NewerDataFound";

/// What is left of a cluster.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Remains<'a> {
    pub(crate) members: &'a [Member],
    /// The cluster that the members were last in.
    pub(crate) recorded_cluster: Option<&'a str>,
    /// The cluster that has replaced all earlier ones. A member that was cut off may still run one of those.
    pub(crate) restored_cluster: Option<&'a str>,
}

impl<'a> Remains<'a> {
    /// Takes the clusters from the stewards where they name them: other controllers may be down, and members may
    /// have no EtcdMembers.
    pub(crate) fn by_stewards(self) -> Self {
        let states = || self.members.iter().map(|member| &member.state);
        let restored = states()
            .map(|state| state.restored_cluster_id.as_str())
            .find(|id| !id.is_empty());
        let mut recorded = states()
            .map(|state| state.cluster_id.as_str())
            .filter(|id| !id.is_empty());
        let agreed = recorded
            .next()
            .filter(|first| recorded.all(|other| other == *first));
        Self {
            recorded_cluster: restored.or(agreed).or(self.recorded_cluster),
            restored_cluster: restored.or(self.restored_cluster),
            ..self
        }
    }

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
        if let Some((member, _)) = self
            .survivors()
            .find(|(member, _)| !recovery.members.contains(&member.name))
        {
            let message = format!(
                "{} has come back with data that wasn't among the choices",
                member.name
            );
            return Err(TaskError::permanent(ERROR_CODE, NEWER_DATA_FOUND, message));
        }
        Ok(())
    }

    /// Fails if a source has more than it was `known` to have, and more than the `chosen` revision. Each source is
    /// compared with itself: the higher revision of another one may be damaged, or of another cluster.
    pub(crate) fn check_none_beyond(self, known: &[KnownRevision], chosen: i64) -> Result<(), TaskError> {
        for KnownRevision { member, revision } in self.known_revisions() {
            let was_known = known
                .iter()
                .any(|known| known.member == member && known.revision >= revision);
            if revision > chosen && !was_known {
                let message = format!(
                    "{} has revision {revision}, which wasn't known when the source with revision {chosen} was chosen: {}",
                    member.as_deref().unwrap_or("the store"),
                    describe(self.members)
                );
                return Err(TaskError::permanent(ERROR_CODE, NEWER_DATA_FOUND, message));
            }
        }
        Ok(())
    }

    /// Fails if a member that was silent has come back with newer data, while the new cluster is being made.
    pub(crate) fn check_none_overlooked(self, recovery: &Recovery) -> Result<(), TaskError> {
        let mut survivors = self.survivors();
        let Some((member, data)) =
            survivors.find(|(member, data)| recovery.overlooks(&member.name, data.revision))
        else {
            return Ok(());
        };
        let message = format!(
            "{} has come back with revision {}, which the chosen source lacks",
            member.name, data.revision
        );
        Err(TaskError::permanent(ERROR_CODE, NEWER_DATA_FOUND, message))
    }

    /// Whether a steward still reads the chosen source or, without a choice, any.
    pub(crate) fn is_checking(self, source: Option<&RecoverySource>) -> bool {
        self.members.iter().any(|Member { state, .. }| {
            let database = state
                .database_check
                .as_ref()
                .filter(|_| source != Some(&RecoverySource::Backup));
            let backups = state
                .backups_check
                .as_ref()
                .filter(|_| source != Some(&RecoverySource::Survivor));
            database.into_iter().chain(backups).any(|check| !check.done)
        })
    }

    /// All sources, each with what it would lose or why it isn't on offer, and then the silent members.
    pub(crate) fn options(self) -> Vec<RecoveryOption> {
        let survivors = self.survivors().map(|(member, data)| {
            let mut option = self.option(
                Some(member),
                Offer::of_database(member, data).map_err(|error| error.message),
            );
            if option.revision.is_some() && !self.is_current(data) {
                let cluster = &data.cluster_id;
                option.message = Some(format!(
                    "data of another cluster, {cluster}: only used if the task names this member"
                ));
            }
            option
        });
        let backups = self.option(
            None,
            Offer::of_backups(self.members).map_err(|error| error.message),
        );
        let silent = self
            .members
            .iter()
            .filter(|member| member.is_unknown())
            .map(|member| {
                let why = format!(
                    "{:.1000}, and may have newer data than any other source",
                    member.describe()
                );
                self.option(Some(member), Err(why))
            });
        survivors.chain([backups]).chain(silent).collect()
    }

    fn option(self, survivor: Option<&Member>, offer: Result<Offer<'_>, String>) -> RecoveryOption {
        let plan = offer.as_ref().ok().and_then(|offer| checked_plan(offer.check?));
        let (revision, timestamp, message) = match offer {
            Ok(offer) => {
                let mut parts = vec![format!("{} {}", offer.name, self.describe_loss(offer.revision))];
                parts.extend(offer.gap);
                parts.extend(offer.check.into_iter().flat_map(|check| check.warnings.clone()));
                let message = format!("{:.2000}", parts.join("; "));
                (Some(offer.revision), offer.time, message)
            }
            Err(why) => (None, None, why),
        };
        RecoveryOption {
            source: survivor.map_or(RecoverySource::Backup, |_| RecoverySource::Survivor),
            member: survivor.map(|member| member.name.clone()),
            revision,
            timestamp,
            plan,
            message: Some(message),
        }
    }

    fn describe_loss(self, revision: i64) -> String {
        let current = self.survivors().filter(|(_, data)| self.is_current(data));
        let newest = current
            .flat_map(|(member, data)| Offer::of_database(member, data))
            .chain(Offer::of_backups(self.members))
            .map(|offer| offer.revision)
            .fold(revision, i64::max);
        match newest - revision {
            0 if self.members.iter().any(Member::is_unknown) => {
                "has the newest revision that is known; loses what only the silent and the lost members have"
                    .to_owned()
            }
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
        let (source, data, offer) = match &config.source {
            Some(source @ RecoverySource::Survivor) => {
                let (member, data) = self.survivor(config.survivor.as_deref())?;
                (source, Some(data), Offer::of_database(member, data)?)
            }
            Some(source @ RecoverySource::Backup) => (source, None, Offer::of_backups(self.members)?),
            other => return Err(TaskError::unsupported(format!("unknown source {other:?}"))),
        };
        let (revision, wanted) = (offer.revision, config.min_revision.unwrap_or(0));
        if let Some(gap) = offer.gap.filter(|_| wanted != revision) {
            return Err(TaskError::permanent(ERROR_CODE, CHAIN_DAMAGED, gap));
        }
        if revision < wanted {
            let message = format!("the source ends at revision {revision}, before minRevision {wanted}");
            return Err(TaskError::permanent(ERROR_CODE, "RevisionNotReached", message));
        }
        let plan = offer.check.and_then(checked_plan);
        if config.plan.is_some() && config.plan != plan {
            let message = format!(
                "{} isn't the plan that was chosen: status.result has what is on offer now",
                offer.name
            );
            return Err(TaskError::permanent(ERROR_CODE, CONSENT_MISMATCH, message));
        }
        let answering = self.members.iter().filter(|member| !member.is_unknown());
        Ok(Recovery {
            task: task.name_any(),
            uid: task.uid().unwrap_or_default(),
            phase: RecoveryPhase::Stopping,
            members: answering.map(|member| member.name.clone()).collect(),
            restoring_member: offer.member.name.clone(),
            source: source.clone(),
            source_cluster_id: data.map(|data| data.cluster_id.clone()).unwrap_or_default(),
            min_revision: revision,
            highest_revision: self.highest_revision(),
            etcd_uid: None,
            deadline: None,
            rewind_to: None,
            plan,
        })
    }

    /// The survivor to recover from: the named member, or else the member with the newest data of the current
    /// cluster.
    fn survivor(self, name: Option<&str>) -> Result<(&'a Member, &'a Database), TaskError> {
        let is_candidate = |(member, data): &(&Member, &Database)| {
            name.map_or_else(|| self.is_current(data), |name| member.name == name)
        };
        let candidates = self.survivors().filter(is_candidate);
        let best = candidates.min_by_key(|(member, data)| {
            let is_damaged = Offer::of_database(member, data).is_err_and(|error| !error.retryable);
            (
                is_damaged,
                Reverse((data.revision, member.is(Availability::Intact))),
            )
        });
        best.ok_or_else(|| {
            let who = name.map_or_else(|| "no member has a".to_owned(), |name| format!("{name} has no"));
            let message = format!("{who} database to recover from: {}", describe(self.members));
            TaskError::permanent(ERROR_CODE, SOURCE_MISSING, message)
        })
    }

    /// How far each database and the backups reach. Never empty.
    pub(crate) fn known_revisions(self) -> Vec<KnownRevision> {
        let databases = self.members.iter().filter_map(|member| {
            Some(KnownRevision {
                member: Some(member.name.clone()),
                revision: member.database()?.revision,
            })
        });
        let revision = match Offer::of_backups(self.members) {
            Ok(offer) => offer.revision,
            Err(error) if error.retryable => self.last_stored_revision(),
            Err(_) => 0,
        };
        databases
            .chain([KnownRevision {
                member: None,
                revision,
            }])
            .collect()
    }

    /// What a task's consent covers: what it has `recorded`, else what was `shown` before it, else what it finds now.
    pub(crate) fn known_at_choice(
        self,
        recorded: &[KnownRevision],
        shown: &[KnownRevision],
    ) -> Vec<KnownRevision> {
        match (recorded, shown) {
            ([], []) => self.known_revisions(),
            ([], known) | (known, _) => known.to_vec(),
        }
    }

    /// The last revision of the backups, by their names.
    fn last_stored_revision(self) -> i64 {
        let chains = self.members.iter().filter_map(Member::chain);
        chains.map(|(_, last)| last.end_revision).fold(0, i64::max)
    }

    /// The highest revision that any database or snapshot has, whether it can be restored or not.
    fn highest_revision(self) -> i64 {
        let databases = self
            .members
            .iter()
            .filter_map(Member::database)
            .map(|data| data.revision);
        databases.fold(self.last_stored_revision(), i64::max)
    }

    fn survivors(self) -> impl Iterator<Item = (&'a Member, &'a Database)> {
        self.members
            .iter()
            .filter(|member| !member.is_unknown())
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
            .is_none_or(|current| current == data.cluster_id)
    }
}

/// Fails if a member serves another cluster than the recovered one.
pub(crate) fn check_one_cluster(members: &[Member], recovered: &str) -> Result<(), TaskError> {
    let mut serving = members.iter().filter(|member| member.is(Availability::Serving));
    let Some(Member { name, state, .. }) =
        serving.find(|member| !compat::may_be_cluster(&member.state.cluster_id, recovered))
    else {
        return Ok(());
    };
    let message = format!(
        "{name} serves cluster {}, and not the recovered cluster {recovered}",
        state.cluster_id
    );
    Err(TaskError::permanent(ERROR_CODE, "ClusterIDMismatch", message))
}

#[cfg(test)]
mod tests;

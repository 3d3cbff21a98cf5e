//! What the members have recorded before: in their EtcdMembers or, without a Kubernetes API, on this member's
//! volume.

use std::{collections::BTreeSet, fmt};

use api::{
    MemberOrders, RecoveryOrder,
    conditions::member as condition,
    v1alpha1::{BootstrapDecision, EtcdMemberStatus, find_condition},
};
use service::error_chain;
use tracing::warn;

use super::{data_origin::majority_of_others, peer_volumes::PeerVolume};
use crate::{
    bootstrap::decision::{
        WaitReason,
        input::{ClusterFormation, ConfiguredMembers},
    },
    member::{MemberContext, kubernetes::Kubernetes},
    volume::{VolumeError, contents::VolumeContents},
};

#[derive(Debug, Default)]
pub(super) struct MemberRecords {
    /// IDs of the clusters that members were last in, without those that a restore has replaced.
    pub(super) clusters: BTreeSet<String>,
    /// Whether every wanted member has a record, and all could be read.
    pub(super) is_complete: bool,
    /// Whether the records could be read at all.
    pub(super) is_readable: bool,
    /// Whether this member was bootstrapped before.
    pub(super) bootstrapped_before: bool,
    /// Whether this member was created by a scale-out.
    pub(super) created_as_learner: bool,
    /// Whether scaling in removes this member.
    pub(super) is_leaving: bool,
    pub(super) configured_members: ConfiguredMembers,
    pub(super) recovery: RecoveryOrder,
    /// What this member has reported.
    pub(super) own_status: Option<Box<EtcdMemberStatus>>,
    /// Names of other members that have recorded that they have no data.
    members_without_data: BTreeSet<String>,
    /// The data that members had when they last reported.
    recorded_volumes: Vec<PeerVolume>,
    pub(super) uncovered: Option<UncoveredRevisions>,
}

/// Revisions that no snapshot had when the backup owner last reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::bootstrap) struct UncoveredRevisions {
    count: Option<i64>,
    covered_until: String,
}

impl fmt::Display for UncoveredRevisions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.count {
            Some(0) => f.write_str("no revision was uncovered when the backups were last reported")?,
            Some(count) => write!(
                f,
                "at least {count} revisions were uncovered when the backups were last reported"
            )?,
            None => f.write_str("how many revisions were uncovered isn't known")?,
        }
        write!(f, ", and they were complete up to {}", self.covered_until)
    }
}

impl MemberRecords {
    /// Reads the records of all members.
    pub(super) async fn read(context: &MemberContext) -> Self {
        let Some(kubernetes) = &context.kubernetes else {
            return Self::read_from_volume(context);
        };
        match kubernetes.own_member().await {
            Ok(own) => {
                let status = own.as_ref().and_then(|own| own.status.as_ref());
                let mut records = Self::read_all(context, kubernetes).await;
                records.bootstrapped_before =
                    status.is_some_and(|status| status.bootstrap.is_some() || status.id.is_some());
                let orders = own.as_ref().map(MemberOrders::of).unwrap_or_default();
                records.created_as_learner = orders.joins_as_learner;
                records.is_leaving = orders.leaves;
                records.configured_members = if own.as_ref().is_some_and(|own| kubernetes.lacks_members(own))
                {
                    ConfiguredMembers::Incomplete
                } else {
                    ConfiguredMembers::Complete
                };
                records.recovery = orders.recovery;
                records.own_status = own.and_then(|own| own.status).map(Box::new);
                records
            }
            Err(error) => {
                warn!(
                    error = error_chain(&error),
                    "failed to read this member's EtcdMember"
                );
                Self::default()
            }
        }
    }

    /// Reads the record on this member's volume, the only one without a Kubernetes API. If the volume is lost
    /// too, the other members and the backups decide.
    fn read_from_volume(context: &MemberContext) -> Self {
        match recorded_cluster(context) {
            Ok(cluster) => Self {
                bootstrapped_before: cluster.is_some(),
                clusters: cluster.into_iter().collect(),
                configured_members: ConfiguredMembers::Complete,
                is_readable: true,
                ..Self::default()
            },
            Err(_) => Self::default(),
        }
    }

    async fn read_all(context: &MemberContext, kubernetes: &Kubernetes) -> Self {
        let mut statuses = Vec::new();
        let mut records = Self {
            is_complete: true,
            is_readable: true,
            ..Self::default()
        };
        for (name, status) in kubernetes.member_statuses().await {
            match status {
                // EtcdMembers may be switched off, or somebody has deleted this one.
                Ok(None) => records.is_complete = false,
                Ok(Some(status)) => {
                    records.recorded_volumes.extend(recorded_volume(&name, &status));
                    if name != context.member.name && reports_no_data(&status) {
                        records.members_without_data.insert(name);
                    }
                    statuses.push(status);
                }
                Err(error) => {
                    let error = error_chain(&error);
                    warn!(member = name, error, "failed to read a member's EtcdMember");
                    (records.is_complete, records.is_readable) = (false, false);
                }
            }
        }
        records.clusters = current_clusters(&statuses);
        records.uncovered = uncovered_revisions(&statuses);
        records
    }

    /// Replaces the volumes of members whose stewards don't answer by what they have recorded.
    pub(super) fn with_recorded_volumes(&self, volumes: &[PeerVolume]) -> Vec<PeerVolume> {
        let or_recorded = |volume: &PeerVolume| {
            let mut recorded = self.recorded_volumes.iter();
            let recorded = recorded.find(|recorded| recorded.member == volume.member);
            let recorded = recorded.filter(|_| volume.contents == VolumeContents::Unknown);
            recorded.unwrap_or(volume).clone()
        };
        volumes.iter().map(or_recorded).collect()
    }

    /// Whether this Etcd, with `members` wanted members, has ever formed a cluster. Without the records of
    /// all members, more of them have to report that they have no data, because a silent one may be the only
    /// one that knows of a cluster.
    pub(super) fn formation(&self, members: usize, peer_volumes: &[PeerVolume]) -> ClusterFormation {
        if !self.clusters.is_empty() {
            return ClusterFormation::Formed;
        }
        if !self.is_readable {
            return ClusterFormation::Unknown;
        }
        if peer_volumes
            .iter()
            .any(|volume| volume.contents.cluster_id().is_some())
        {
            return ClusterFormation::Unconfirmed;
        }
        let has_no_data = |volume: &&PeerVolume| {
            let by_record = volume.contents == VolumeContents::Unknown
                && self.members_without_data.contains(&volume.member);
            volume.contents.was_empty() || by_record
        };
        let without_data = peer_volumes.iter().filter(has_no_data).count();
        if self.is_complete {
            ClusterFormation::without_record(members, without_data)
        } else if without_data >= majority_of_others(members.saturating_sub(1)) {
            ClusterFormation::Never
        } else {
            ClusterFormation::Unconfirmed
        }
    }
}

/// The cluster that this member was last in, by the record on its volume.
pub(super) fn recorded_cluster(context: &MemberContext) -> Result<Option<String>, VolumeError> {
    let recorded = context.identity().recorded_cluster(&context.volume);
    recorded.inspect_err(|error| warn!(%error, "failed to read this member's record on the volume"))
}

/// A member's volume according to its status. A member always records its Raft index together with its
/// cluster.
fn recorded_volume(member: &str, status: &EtcdMemberStatus) -> Option<PeerVolume> {
    Some(PeerVolume {
        member: member.to_owned(),
        contents: VolumeContents::Intact(status.cluster_id.clone()?),
        applied_index: status.raft_applied_index?.try_into().ok()?,
        revision: 0,
    })
}

/// Whether a member has reported that it has no usable data. Members that found a cluster or restore one had
/// none.
fn reports_no_data(status: &EtcdMemberStatus) -> bool {
    let waits = find_condition(&status.conditions, condition::INITIALIZED).is_some_and(|condition| {
        let mut reasons = WaitReason::WITHOUT_DATA.iter().map(|reason| reason.reason());
        condition.is_false() && reasons.any(|reason| reason == condition.reason)
    });
    let founds = status.bootstrap.as_ref().is_some_and(|bootstrap| {
        matches!(
            bootstrap.decision,
            BootstrapDecision::NewCluster | BootstrapDecision::Restore
        )
    });
    waits || founds
}

/// The clusters that members are recorded in, without those that a restore has replaced.
fn current_clusters(statuses: &[EtcdMemberStatus]) -> BTreeSet<String> {
    match EtcdMemberStatus::restored_cluster(statuses) {
        Some(restored) => BTreeSet::from([restored.to_owned()]),
        None => statuses
            .iter()
            .filter_map(|status| status.cluster_id.clone())
            .collect(),
    }
}

/// The uncovered revisions according to the member that last reported on backups.
fn uncovered_revisions(statuses: &[EtcdMemberStatus]) -> Option<UncoveredRevisions> {
    let snapshots = statuses.iter().map(|status| &status.snapshots);
    let newest = snapshots.max_by_key(|snapshots| snapshots.covered_until.as_ref().map(|until| until.0))?;
    Some(UncoveredRevisions {
        count: newest.uncovered_revisions,
        covered_until: newest.covered_until.as_ref()?.0.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use api::v1alpha1::{Condition, ConditionStatus, Restoration, RestorationStatus, RestorationType};
    use jiff::Timestamp;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

    use super::*;

    #[test]
    fn only_some_reasons_report_that_there_is_no_data() {
        assert!(!reports_no_data(&EtcdMemberStatus::default()));
        let waits = |reason: &str, status| EtcdMemberStatus {
            conditions: vec![Condition::new(condition::INITIALIZED, status, reason, "")],
            ..EtcdMemberStatus::default()
        };
        for (reason, expected) in [
            ("MembersUnknown", true),
            ("FirstMemberRestoring", true),
            ("StoreUnreachable", true),
            ("DataDirLocked", false),
            ("DataOfOtherCluster", false),
            ("DataUnconfirmed", false),
            ("Validating", false),
            ("WrongVolume", false),
            ("CertificateMissing", false),
        ] {
            assert_eq!(
                reports_no_data(&waits(reason, ConditionStatus::False)),
                expected,
                "{reason}"
            );
        }
        assert!(!reports_no_data(&waits(
            "FirstMemberRestoring",
            ConditionStatus::True
        )));
    }

    fn status(cluster: &str, restored: Option<(i64, &str)>) -> EtcdMemberStatus {
        EtcdMemberStatus {
            cluster_id: Some(cluster.to_owned()).filter(|id| !id.is_empty()),
            last_restoration: restored.map(|(second, cluster)| Restoration {
                status: RestorationStatus::Success,
                cluster_id: Some(cluster.to_owned()),
                ..Restoration::started(
                    RestorationType::FromSnapshot,
                    Time(Timestamp::from_second(second).unwrap()),
                )
            }),
            ..EtcdMemberStatus::default()
        }
    }

    #[test]
    fn a_restored_cluster_replaces_older_records() {
        for (statuses, expected) in [
            (vec![status("", None), status("", None)], ""),
            (vec![status("a", None), status("a", None)], "a"),
            (vec![status("a", None), status("b", None)], "a b"),
            (vec![status("b", Some((1, "b"))), status("a", None)], "b"),
            (
                vec![status("b", Some((1, "b"))), status("c", Some((2, "c")))],
                "c",
            ),
            // A volume from before the restore was mounted again on purpose.
            (vec![status("a", Some((1, "b"))), status("a", None)], "a"),
        ] {
            let found: Vec<_> = current_clusters(&statuses).into_iter().collect();
            assert_eq!(found.join(" "), expected, "{statuses:?}");
        }
    }

    /// The volumes of the other members are letters: `-` unknown, `e` empty, `s` starting without data, `d` damaged,
    /// `a` data.
    #[test]
    fn without_all_records_more_members_have_to_report() {
        let volume = |(n, letter)| PeerVolume {
            member: format!("t1-{n}"),
            applied_index: 0,
            revision: 0,
            contents: match letter {
                'e' => VolumeContents::Empty,
                's' => VolumeContents::Starting,
                'd' => VolumeContents::Damaged,
                'a' => VolumeContents::Intact("a".into()),
                _ => VolumeContents::Unknown,
            },
        };
        for (is_complete, others, expected) in [
            (true, "e-", ClusterFormation::Never),
            (true, "--", ClusterFormation::Unconfirmed),
            (true, "ea", ClusterFormation::Unconfirmed),
            (true, "", ClusterFormation::Never),
            (false, "", ClusterFormation::Never),
            (false, "e-", ClusterFormation::Unconfirmed),
            (false, "ed", ClusterFormation::Unconfirmed),
            (false, "ee", ClusterFormation::Never),
            (false, "es", ClusterFormation::Never),
            (false, "eee-", ClusterFormation::Never),
            (false, "ee--", ClusterFormation::Unconfirmed),
        ] {
            let records = MemberRecords {
                is_complete,
                is_readable: true,
                ..MemberRecords::default()
            };
            let volumes: Vec<_> = others.chars().enumerate().map(volume).collect();
            let found = records.formation(volumes.len() + 1, &volumes);
            assert_eq!(found, expected, "{is_complete} {others}");
        }
    }

    #[test]
    fn the_later_restore_counts_whatever_the_clocks_say() {
        let mut later = status("c", Some((1, "c")));
        later.last_restoration.as_mut().unwrap().replaced_cluster_ids = vec!["b".to_owned()];
        let found = current_clusters(&[status("b", Some((2, "b"))), later]);
        assert_eq!(found, BTreeSet::from(["c".to_owned()]));
    }
}

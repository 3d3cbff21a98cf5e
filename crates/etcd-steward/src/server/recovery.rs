//! Answers `GetRecoveryState`: decides whether this member serves, could vote, has lost its data, or has stopped for a
//! recovery. The opstask-controller bases a recovery or a rewind on these answers. See
//! docs/design/0031-quorum-loss-recovery.md.
//!
//! # Invariants
//!
//! - A member is `Serving` only after a linearizable read, which proves that its cluster has a quorum.
//! - A member is `Stopped` only if its volume has the mark of this very recovery, which keeps etcd stopped after a
//!   restart of the pod too. Otherwise the old cluster could regain its quorum beside the new one: a split brain.
//! - A member whose state isn't known is `Unspecified`, never `Lost` or `Stopped`. Either of those would count as
//!   evidence that the old cluster can't come back.
//!
//! # Example
//!
//! `main-1` and `main-2` have lost their volumes, and answer `Lost`. The etcd of `main-0` runs, but its linearizable
//! read times out, so it answers `Intact`, with revision 4200 from its database file. The task orders all members to
//! stop. `main-0` answers `Stopped` once its etcd has exited and its volume is marked. If that volume is read-only, it
//! answers `Unspecified`, and the recovery doesn't go on.

use std::{sync::Arc, time::Duration};

use api::{
    conditions::member as condition,
    v1alpha1::{Condition, ConditionStatus, EtcdMemberStatus, MemberRole, find_condition},
};
use bootstrap_decision::facts::VolumeContents;
use etcd_backup::{
    etcd::{session::Session, target::OwnMember as _},
    restore::{PinnedPlan, RestorePoint},
};
use etcd_storage::{auth::AuthState, validate::DatabaseSummary};
use jiff::Timestamp;
use process_basics::error_chain;
use reason_codes::Reason;
use steward_proto::v1::{
    self as proto, Availability, Database, GetRecoveryStateRequest, GetRecoveryStateResponse,
    RecoveredCluster, SourceCheck,
};
use tokio::time::timeout;

use super::{Api, members};
use crate::{
    etcd::{self, Fault, hex_id},
    volume::recovery_mark,
};

/// Without a quorum, a linearizable read ends only by a timeout. This one is longer than an election, so that an
/// election isn't mistaken for a lost quorum.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for reading all EtcdMembers. It leaves time for the rest of the call.
const RECORDS_TIMEOUT: Duration = Duration::from_secs(6);

impl Api {
    /// This member's state, with the checks of its database and of the backups that `request` asks for.
    pub(super) async fn recovery_state(&self, request: &GetRecoveryStateRequest) -> GetRecoveryStateResponse {
        let (mut state, backups_check, restored_cluster) = tokio::join!(
            self.own_state(request),
            self.check_backups(request),
            self.restored_cluster(request)
        );
        state.backups_check = backups_check;
        match restored_cluster {
            Ok(cluster) => state.restored_cluster_id = cluster.unwrap_or_default(),
            Err(_) if state.availability() == Availability::Serving => {}
            // Without the EtcdMembers, this steward can't tell whether a restore has replaced its cluster, and the
            // order to stop wouldn't reach it. So its state counts as unknown.
            Err(error) => {
                state.set_availability(Availability::Unspecified);
                let (type_, reason) = (condition::INITIALIZED, Reason::RecordUnreadable);
                let waiting = Condition::new(type_, ConditionStatus::False, reason, error_chain(&*error));
                state.waiting = Some(members::condition(&waiting));
            }
        }
        state
    }

    /// The ID of the cluster that the latest restore has made. It is read from the EtcdMembers, so it covers members
    /// whose stewards don't answer. `None` also if the request doesn't ask for an inspection.
    async fn restored_cluster(&self, request: &GetRecoveryStateRequest) -> anyhow::Result<Option<String>> {
        if !request.inspect {
            return Ok(None);
        }
        let mut statuses = Vec::new();
        for (_, status) in timeout(RECORDS_TIMEOUT, self.context.kubernetes.member_statuses()).await? {
            statuses.extend(status?);
        }
        Ok(EtcdMemberStatus::restored_cluster(&statuses).map(str::to_owned))
    }

    /// Checks the backups: by a trial restore for a rehearsal, and otherwise by reading them. `None` if the request
    /// asks for neither, or there is no store.
    async fn check_backups(&self, request: &GetRecoveryStateRequest) -> Option<SourceCheck> {
        if let Some(point) = &request.rehearse {
            let (context, store) = (self.context.clone(), Arc::clone(&self.backups.as_ref()?.store));
            let pinned = request.plan.clone().map(|plan| PinnedPlan {
                full_snapshot: plan.full_snapshot,
                sha256: plan.sha256,
                revision: plan.revision,
                keys: plan.keys,
            });
            let check = self.source_checks.rehearsal(
                &request.recovery_uid,
                context,
                store,
                restore_point(point)?,
                point.timeline.clone(),
                pinned,
            );
            return Some(check.await);
        }
        let backups = self.backups.as_ref().filter(|_| request.check_backups)?;
        let store = Arc::clone(&backups.store);
        Some(
            self.source_checks
                .backups(
                    &request.recovery_uid,
                    store,
                    &self.context,
                    request.timeline.clone(),
                )
                .await,
        )
    }

    /// Finds out whether the member serves, and if it doesn't, what its volume has.
    async fn own_state(&self, request: &GetRecoveryStateRequest) -> GetRecoveryStateResponse {
        let (context, recovery_uid) = (&self.context, request.recovery_uid.as_str());
        let runs = context.etcd.running().borrow().is_some();
        let revision = if runs {
            self.read_revision().await
        } else {
            Ok(None)
        };
        let status = context.status.read(Clone::clone);
        let waiting = find_condition(&status.conditions, condition::INITIALIZED);
        let waiting = waiting.filter(|waiting| !runs && waiting.is_false());
        let mut state = GetRecoveryStateResponse {
            member: context.member.name.clone(),
            waiting: waiting.map(members::condition),
            progress: status.initialization.clone().unwrap_or_default().message,
            cluster_id: status.cluster_id.clone().unwrap_or_default(),
            configured_members: context.cluster.members.len().try_into().unwrap_or(0),
            ..GetRecoveryStateResponse::default()
        };
        state.auth_revision = AuthState::of_data_dir(&context.data_dir).map_or(0, |auth| auth.revision);
        // With TLS, the certificate is tried after the passwords, and etcd refuses that with another error.
        let has_refused_password = |error: &etcd::EtcdError| {
            error.is(Fault::Unauthenticated)
                || (error.is_login_refused() && context.connector.authenticates())
        };
        if revision.as_ref().is_err_and(has_refused_password) {
            let message = "etcd refuses the password in spec.etcd.authSecretRef: restored data needs the password \
                 that was valid when the backup was taken";
            let refused = Condition::new(
                condition::READY,
                ConditionStatus::False,
                Reason::PasswordRefused.as_str(),
                message.to_owned(),
            );
            state.waiting = Some(members::condition(&refused));
        }
        if let Ok(Some(revision)) = revision {
            state.revision = revision;
            state.set_availability(Availability::Serving);
            state.recovered = self.recovered_cluster(&status, recovery_uid).await;
            return state;
        }
        let mark = recovery_mark::read(&context.volume).ok().flatten();
        let member = MemberWithoutQuorum {
            runs,
            is_learner: status.role == Some(MemberRole::Learner),
            is_marked: mark.as_deref() == Some(recovery_uid),
            waits_for: waiting.map(|waiting| waiting.reason.as_str()),
            contents: context.volume_contents.get(),
        };
        state.set_availability(member.availability());
        if state.availability() == Availability::Stopped {
            state.closed = self.closed_database().ok().flatten();
        }
        let is_known = state.availability() != Availability::Unspecified;
        let is_starting = matches!(
            member.waits_for.and_then(Reason::parse),
            Some(Reason::Validating | Reason::Recovering)
        );
        if is_known || (request.inspect && is_starting) {
            self.add_database(&mut state, request).await;
        }
        state
    }

    /// The cluster's revision by a linearizable read, or `None` if that times out.
    async fn read_revision(&self) -> Result<Option<i64>, etcd::EtcdError> {
        // Connecting doesn't count towards the timeout, because a busy etcd takes seconds to check the password.
        let mut client = self.context.connector.local().await?;
        timeout(READ_TIMEOUT, etcd::revision(&mut client))
            .await
            .ok()
            .transpose()
    }

    /// Describes the new cluster, if this member has restored it for this recovery.
    async fn recovered_cluster(
        &self,
        status: &EtcdMemberStatus,
        recovery_uid: &str,
    ) -> Option<RecoveredCluster> {
        Some(RecoveredCluster {
            cluster_id: status.cluster_of_recovery(recovery_uid)?.to_owned(),
            data_revision: status.last_restoration.as_ref()?.revision?,
            keys: Session::new(&self.context.connector).count_keys(0).await.ok()?,
        })
    }

    /// Adds the summary of the database file to `state`. An inspection also checks its content. After a failed read, the
    /// member's data is unknown: it may be the newest.
    async fn add_database(&self, state: &mut GetRecoveryStateResponse, request: &GetRecoveryStateRequest) {
        let data_dir = self.context.data_dir.clone();
        let read = tokio::task::spawn_blocking(move || DatabaseSummary::find(&data_dir));
        let summary = match read.await {
            Ok(Ok(Some(summary))) => summary,
            Ok(Ok(None)) => return,
            Ok(Err(_)) | Err(_) => return state.set_availability(Availability::Unspecified),
        };
        if request.inspect {
            let data_dir = self.context.data_dir.clone();
            state.database_check = Some(
                self.source_checks
                    .database(&request.recovery_uid, data_dir, summary)
                    .await,
            );
        }
        state.database = Some(Database {
            cluster_id: summary
                .cluster_id
                .map_or_else(|| state.cluster_id.clone(), |id| hex_id(id.0)),
            revision: summary.revision,
            write_time: Some(summary.modified.into()),
            voters: summary
                .voters
                .and_then(|voters| voters.try_into().ok())
                .unwrap_or(0),
        });
    }
}

pub(super) fn restore_point(point: &proto::RestorePoint) -> Option<RestorePoint> {
    Some(match (&point.snapshot, point.revision) {
        (Some(name), _) => RestorePoint::Snapshot(name.clone()),
        (None, Some(revision)) => RestorePoint::Revision(revision),
        (None, None) => RestorePoint::Time(Timestamp::from_second(point.time?.seconds).ok()?),
    })
}

/// What is known about a member that completes no linearizable read.
#[derive(Debug)]
struct MemberWithoutQuorum<'a> {
    /// Whether its etcd runs.
    runs: bool,
    is_learner: bool,
    /// Whether its volume has the mark of the recovery in question.
    is_marked: bool,
    /// The reason why the steward doesn't start etcd, from the condition `Initialized`.
    waits_for: Option<&'a str>,
    contents: VolumeContents,
}

impl MemberWithoutQuorum<'_> {
    /// What the member could contribute to a quorum. The first arm that matches decides.
    fn availability(&self) -> Availability {
        use VolumeContents::{Damaged, Empty, Outdated, Starting};
        match (self.waits_for.map(Reason::parse), &self.contents) {
            (Some(Some(Reason::Recovering)), _) if self.is_marked => Availability::Stopped,
            // The member couldn't write the mark that keeps it stopped, whatever its volume has.
            (Some(Some(Reason::VolumeReadOnly | Reason::VolumeUnwritable)), _) => Availability::Unspecified,
            (Some(Some(Reason::DataStale | Reason::DataOfOtherCluster)), _)
            | (_, Empty | Damaged | Outdated | Starting) => Availability::Lost,
            // A learner may have data, but it has no vote.
            (None, _) if self.runs && self.is_learner => Availability::Lost,
            (None, _) if self.runs => Availability::Intact,
            (Some(Some(Reason::DataUnconfirmed)), _) => Availability::Intact,
            _ => Availability::Unspecified,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_unknown_counts_neither_as_lost_nor_as_stopped() {
        use Availability::{Intact, Lost, Stopped, Unspecified};
        use VolumeContents::{Damaged, Empty, Unknown};
        let data = || VolumeContents::Intact("a".to_owned());
        for (waits_for, is_marked, contents, expected) in [
            (None, false, data(), Intact),
            // The steward has restarted beside an etcd that doesn't answer.
            (None, false, Unknown, Intact),
            (Some("Recovering"), true, data(), Stopped),
            (Some("Recovering"), false, data(), Unspecified),
            (Some("Validating"), true, Unknown, Unspecified),
            (Some("WrongVolume"), false, Unknown, Unspecified),
            (Some("VolumeReadOnly"), false, Empty, Unspecified),
            (Some("PeersUnreachable"), false, Empty, Lost),
            (Some("DataCorrupt"), false, Damaged, Lost),
            (Some("DataStale"), false, data(), Lost),
        ] {
            let member = MemberWithoutQuorum {
                runs: waits_for.is_none(),
                is_learner: false,
                is_marked,
                waits_for,
                contents,
            };
            assert_eq!(member.availability(), expected, "{member:?}");
        }
    }
}

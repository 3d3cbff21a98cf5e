//! What is left of this member, for a recovery from the loss of the quorum.

use std::time::Duration;

use api::{
    conditions::member as condition,
    v1alpha1::{EtcdMemberStatus, MemberRole, find_condition},
};
use etcd_storage::validate::DatabaseSummary;
use steward_proto::v1::{Availability, Database, GetRecoveryStateResponse, RecoveredCluster};
use tokio::time::timeout;

use super::{Api, members};
use crate::{
    etcd::{self, hex_id},
    volume::{contents::VolumeContents, recovery_mark},
};

/// Without a quorum, a linearizable read only ends by a time limit. This one is longer than an election.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

impl Api {
    pub(super) async fn recovery_state(&self, recovery_uid: &str) -> GetRecoveryStateResponse {
        let context = &self.context;
        let runs = context.etcd.running().borrow().is_some();
        let serves = runs && self.completes_read().await;
        let status = context.status.read(Clone::clone);
        let waiting = find_condition(&status.conditions, condition::INITIALIZED);
        let waiting = waiting.filter(|waiting| !runs && waiting.is_false());
        let mut state = GetRecoveryStateResponse {
            member: context.member.name.clone(),
            waiting: waiting.map(members::condition),
            progress: status.initialization.clone().unwrap_or_default().message,
            ..GetRecoveryStateResponse::default()
        };
        if serves {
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
        if state.availability() != Availability::Unspecified {
            state.database = self.database().await;
        }
        state
    }

    async fn completes_read(&self) -> bool {
        // Outside the limit: a busy etcd takes seconds to check the password.
        let Ok(mut client) = self.context.connector.local().await else {
            return false;
        };
        matches!(
            timeout(READ_TIMEOUT, etcd::revision(&mut client)).await,
            Ok(Ok(_))
        )
    }

    async fn recovered_cluster(
        &self,
        status: &EtcdMemberStatus,
        recovery_uid: &str,
    ) -> Option<RecoveredCluster> {
        Some(RecoveredCluster {
            cluster_id: status.cluster_of_recovery(recovery_uid)?.to_owned(),
            data_revision: status.last_restoration.as_ref()?.revision?,
            keys: self.context.connector.count_keys(0).await.ok()?,
        })
    }

    async fn database(&self) -> Option<Database> {
        let data_dir = self.context.data_dir.clone();
        let read = tokio::task::spawn_blocking(move || DatabaseSummary::read(&data_dir));
        let summary = read.await.ok()??;
        Some(Database {
            cluster_id: hex_id(summary.cluster_id.0),
            revision: summary.revision,
            write_time: Some(summary.modified.into()),
            voters: summary
                .voters
                .and_then(|voters| voters.try_into().ok())
                .unwrap_or(0),
        })
    }
}

#[derive(Debug)]
struct MemberWithoutQuorum<'a> {
    /// Whether its etcd runs.
    runs: bool,
    is_learner: bool,
    /// Whether its volume has the mark of the recovery in question.
    is_marked: bool,
    /// Why its etcd isn't started.
    waits_for: Option<&'a str>,
    contents: VolumeContents,
}

impl MemberWithoutQuorum<'_> {
    fn availability(&self) -> Availability {
        use VolumeContents::{Damaged, Empty, Starting};
        match (self.waits_for, &self.contents) {
            (Some(condition::RECOVERING), _) if self.is_marked => Availability::Stopped,
            // It couldn't record that it has to stay stopped.
            (Some(condition::VOLUME_READ_ONLY | condition::VOLUME_UNWRITABLE), _) => {
                Availability::Unspecified
            }
            (Some(condition::DATA_STALE | condition::DATA_OF_OTHER_CLUSTER), _)
            | (_, Empty | Damaged | Starting) => Availability::Lost,
            (None, _) if self.runs && self.is_learner => Availability::Lost,
            (None, _) if self.runs => Availability::Intact,
            (Some(condition::DATA_UNCONFIRMED), _) => Availability::Intact,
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

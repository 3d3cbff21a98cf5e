//! etcd's alarms. NOSPACE is raised when a database has reached its quota: etcd refuses writes then, also
//! after space was freed, until the alarm is disarmed.

use std::collections::BTreeSet;

use api::defragmentation::reason;
use etcd_backup::etcd::quota::has_space;
use etcd_client::{AlarmAction, AlarmOptions, AlarmType, Client};
use steward_proto::v1::DefragmentResult;
use tracing::{info, warn};

use super::{Maintenance, MaintenanceError, Selection, Threshold};
use crate::{
    etcd::{CALL_TIMEOUT, EtcdError, call, hex_id, quorum_call},
    member::view::ConnectedMember,
    operations::ProgressReporter,
};

/// The least that a defragmentation must free under NOSPACE. A smaller gain is only pages that etcd itself keeps free.
const MIN_GAIN: Threshold = Threshold {
    bytes: 1 << 20,
    percent: 0,
    size: 0,
};

/// The IDs of the members for which each alarm is raised. They are sets, because etcd lists them in a random order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Alarms {
    pub(super) no_space: BTreeSet<u64>,
    pub(super) corrupt: BTreeSet<u64>,
}

impl Alarms {
    pub(super) async fn list(mut client: Client) -> Result<Self, EtcdError> {
        let listing = client.alarm(AlarmAction::Get, AlarmType::None, None);
        let response = call(quorum_call::LIST_ALARMS, CALL_TIMEOUT, listing).await?;
        let members = |alarm: AlarmType| {
            let raised = response.alarms().iter();
            let raised = raised.filter(|raised| raised.alarm() == alarm);
            raised.map(etcd_client::AlarmMember::member_id).collect()
        };
        Ok(Self {
            no_space: members(AlarmType::Nospace),
            corrupt: members(AlarmType::Corrupt),
        })
    }
}

impl Maintenance {
    pub(super) async fn alarms(&self) -> Result<Alarms, MaintenanceError> {
        Ok(Alarms::list(self.connector.local().await?).await?)
    }

    /// Compacts the history, defragments all members, and disarms NOSPACE if there is enough space then.
    /// `compact_to` is the revision up to which history isn't needed, `None` if that isn't known.
    pub(super) async fn free_space(
        &self,
        compact_to: Option<i64>,
        progress: &ProgressReporter,
    ) -> Result<DefragmentResult, MaintenanceError> {
        if let Some(revision) = compact_to
            && let Err(error) = self.compact(revision).await
        {
            // Defragmentation may still help.
            info!(%error, revision, "the history can't be compacted any further");
        }
        self.defragment_and_disarm(&Selection::new(MIN_GAIN, reason::NO_SPACE), progress)
            .await
    }

    /// Defragments the selected members, and disarms NOSPACE if every database has enough room then. Otherwise the
    /// alarm stays, and `still_full` in the result says why.
    pub async fn defragment_and_disarm(
        &self,
        selection: &Selection,
        progress: &ProgressReporter,
    ) -> Result<DefragmentResult, MaintenanceError> {
        let mut result = self.defragment(selection, progress).await?;
        let raised = self.alarms().await?.no_space;
        if raised.is_empty() {
            return Ok(result);
        }
        let quota_bytes = self.quota_bytes();
        let databases = self.caught_up_members().await?;
        let size_bytes = databases.iter().map(ConnectedMember::db_size).max().unwrap_or(0);
        if !has_space(size_bytes, quota_bytes) {
            result.still_full = Some(format!(
                "etcd still refuses writes: the database uses {} MiB, and its quota is {} MiB. Raise \
                 spec.etcd.quota, or delete keys, whose space is freed once the history is compacted. The \
                 alarm is cleared when there is room",
                size_bytes >> 20,
                quota_bytes >> 20
            ));
            return Ok(result);
        }
        let mut client = self.connector.local().await?;
        for member in raised {
            disarm(&mut client, member, AlarmType::Nospace).await?;
        }
        Ok(result)
    }

    /// Size of a database at which the running etcd refuses writes.
    pub fn quota_bytes(&self) -> u64 {
        self.running_config.quota_bytes()
    }
}

pub(super) async fn disarm(
    client: &mut Client,
    member: u64,
    alarm: AlarmType,
) -> Result<(), MaintenanceError> {
    let mut options = AlarmOptions::new();
    options.with_member(member);
    let disarming = client.alarm(AlarmAction::Deactivate, alarm, Some(options));
    call("clear an alarm", CALL_TIMEOUT, disarming).await?;
    warn!(member = hex_id(member), ?alarm, "cleared an alarm");
    Ok(())
}

//! etcd's alarms. NOSPACE is raised when a database has reached its quota: etcd refuses writes then, also
//! after space was freed, until the alarm is disarmed.

use api::defragmentation::reason;
use etcd_client::{AlarmAction, AlarmOptions, AlarmType, Client};
use tracing::{info, warn};

use super::{
    Maintenance, MaintenanceError, Selection, Threshold, full_databases::has_space, members::ConnectedMember,
};
use crate::{
    etcd::{CALL_TIMEOUT, call, hex_id},
    operations::ProgressReporter,
};

/// etcd's default for `quota-backend-bytes`.
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;
/// Smaller gains are pages that etcd itself keeps free.
const MIN_GAIN: Threshold = Threshold {
    bytes: 1 << 20,
    percent: 0,
    size: 0,
};

/// The IDs of the members for which each alarm is raised.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Alarms {
    pub(super) no_space: Vec<u64>,
    pub(super) corrupt: Vec<u64>,
}

/// The result of freeing space for a full database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum SpaceRecovery {
    /// There is space, and the alarm is disarmed.
    Recovered,
    /// The live data is too large: size of the largest database, and the quota.
    StillFull { size_bytes: u64, quota_bytes: u64 },
}

impl Maintenance {
    pub(super) async fn alarms(&self) -> Result<Alarms, MaintenanceError> {
        let mut client = self.connector.local().await?;
        let listing = client.alarm(AlarmAction::Get, AlarmType::None, None);
        let response = call("list alarms", CALL_TIMEOUT, listing).await?;
        let members = |alarm: AlarmType| {
            let raised = response.alarms().iter();
            let raised = raised.filter(|raised| raised.alarm() == alarm);
            raised.map(etcd_client::AlarmMember::member_id).collect()
        };
        Ok(Alarms {
            no_space: members(AlarmType::Nospace),
            corrupt: members(AlarmType::Corrupt),
        })
    }

    /// Compacts the history, defragments all members, and disarms NOSPACE for `members` if there is enough
    /// space then. `compact_to` is the revision up to which history isn't needed (0: none is), `None` if that
    /// isn't known.
    pub(super) async fn free_space(
        &self,
        members: &[u64],
        compact_to: Option<i64>,
        progress: &ProgressReporter,
    ) -> Result<SpaceRecovery, MaintenanceError> {
        if let Some(revision) = compact_to
            && let Err(error) = self.compact(revision).await
        {
            // Defragmentation may still help.
            info!(%error, revision, "the history can't be compacted any further");
        }
        self.defragment(&Selection::new(MIN_GAIN, reason::NO_SPACE), progress)
            .await?;
        self.disarm_if_there_is_space(members).await
    }

    /// Disarms NOSPACE, if it is raised and there is enough space now.
    pub async fn accept_writes_again(&self) -> Result<(), MaintenanceError> {
        let raised = self.alarms().await?.no_space;
        if !raised.is_empty() {
            self.disarm_if_there_is_space(&raised).await?;
        }
        Ok(())
    }

    async fn disarm_if_there_is_space(&self, members: &[u64]) -> Result<SpaceRecovery, MaintenanceError> {
        let quota_bytes = self.quota_bytes();
        let databases = self.caught_up_members().await?;
        let size_bytes = databases.iter().map(ConnectedMember::db_size).max().unwrap_or(0);
        if !has_space(size_bytes, quota_bytes) {
            return Ok(SpaceRecovery::StillFull {
                size_bytes,
                quota_bytes,
            });
        }
        let mut client = self.connector.local().await?;
        for member in members {
            disarm(&mut client, *member, AlarmType::Nospace).await?;
        }
        Ok(SpaceRecovery::Recovered)
    }

    /// Size of a database at which the running etcd refuses writes.
    pub fn quota_bytes(&self) -> u64 {
        let configured = self.running_config.option("quota-backend-bytes");
        let configured = configured.and_then(|quota| quota.as_u64());
        configured
            .filter(|quota| *quota > 0)
            .unwrap_or(DEFAULT_QUOTA_BYTES)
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

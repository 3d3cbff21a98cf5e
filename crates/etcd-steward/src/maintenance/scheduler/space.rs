//! Frees space when etcd has raised an alarm because a database has reached its quota.

use jiff::Timestamp;
use steward_proto::v1::{CompactResult, operation};
use tokio::sync::oneshot;
use tracing::{debug, info, warn};

use super::{MaintenanceScheduler, term::TermState};
use crate::{
    maintenance::alarms::{Alarms, SpaceRecovery},
    operations::{OperationFailure, wait},
};

impl MaintenanceScheduler {
    pub(super) async fn handle_alarms(&self, term: &mut TermState) {
        let alarms = match self.maintenance.alarms().await {
            Ok(alarms) => alarms,
            Err(error) => return debug!(%error, "the alarms can't be listed"),
        };
        if !alarms.corrupt.is_empty() && alarms.corrupt != term.alarms.corrupt {
            // A comparison shows which member is to be replaced.
            term.has_unreported_corruption = true;
            term.next_comparison = Some(Timestamp::now());
        }
        let compact_to = self.compactable_revision();
        if alarms.no_space.is_empty() {
            term.space_recovered();
        } else if term.may_recover_space(compact_to.is_some()) {
            if self.recover_space(&alarms, compact_to).await {
                term.space_recovered();
            } else {
                term.space_not_recovered(compact_to.is_some());
            }
        }
        term.alarms = alarms;
    }

    /// Backups still need the history after their last revision, and all of it while that revision isn't known.
    fn compactable_revision(&self) -> Option<i64> {
        match &self.backups {
            None => Some(0),
            Some(backups) => Some(backups.state.borrow().last_stored_revision).filter(|last| *last > 0),
        }
    }

    /// Returns whether writes are accepted again.
    async fn recover_space(&self, alarms: &Alarms, compact_to: Option<i64>) -> bool {
        warn!(members = alarms.no_space.len(), "alarm NOSPACE: making room");
        let (maintenance, members) = (self.maintenance.clone(), alarms.no_space.clone());
        let (sender, recovery) = oneshot::channel();
        let operation = self.operations.start_internal("MakeRoom", |progress| async move {
            let recovery = maintenance.free_space(&members, compact_to, &progress).await;
            let recovery = recovery.map_err(|error| OperationFailure::from(&error))?;
            let _ = sender.send(recovery);
            Ok(operation::Result::Compact(CompactResult {
                revision: compact_to.unwrap_or(0),
            }))
        });
        let operation = wait(operation, None).await;
        if !self.has_succeeded(&operation, "NoSpaceNotCleared").await {
            return false;
        }
        let Ok(recovery) = recovery.await else {
            return false;
        };
        self.report_recovery(&recovery, compact_to.is_some()).await;
        recovery == SpaceRecovery::Recovered
    }

    async fn report_recovery(&self, recovery: &SpaceRecovery, compacted: bool) {
        let work = if compacted {
            "compaction and defragmentation"
        } else {
            "defragmentation (history isn't dropped while it isn't known what the backups hold)"
        };
        match recovery {
            SpaceRecovery::Recovered => {
                let note = format!("{work} made room: writes are accepted again");
                info!(note, "alarm NOSPACE is cleared");
                self.publish("NoSpaceCleared", &note).await;
            }
            SpaceRecovery::StillFull {
                size_bytes,
                quota_bytes,
            } => {
                let note = format!(
                    "the database has {} MiB after {work}, its quota is {} MiB: raise spec.etcd.quota, or \
                     delete data; the alarm is cleared when there is room",
                    size_bytes >> 20,
                    quota_bytes >> 20
                );
                warn!(note, "no room could be made");
                self.publish_warning("NoSpace", &note).await;
            }
        }
    }
}

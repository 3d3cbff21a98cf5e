//! Reacts to etcd's alarms: frees space after NOSPACE, and schedules a comparison of the members' data after CORRUPT.

use std::time::{Duration, Instant};

use etcd_backup::{
    continuous::{BackupError, SnapshotMarks},
    etcd::session::Session,
};
use jiff::Timestamp;
use reason_codes::Reason;
use snapstore::SnapshotKind;
use steward_proto::v1::{CompactResult, operation};
use tokio::{sync::oneshot, time::timeout};
use tracing::{debug, info, warn};

use super::{
    MaintenanceScheduler,
    term::{Revisions, TermState},
};
use crate::{
    etcd,
    maintenance::{MaintenanceError, alarms::Alarms},
    operations::{OperationFailure, wait},
};

/// How long the compaction waits for the delta snapshot. A snapshot that finishes later changes [`Revisions`], which
/// brings the next attempt forward.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);

impl MaintenanceScheduler {
    pub(super) async fn handle_alarms(&self, term: &mut TermState, session: &Session) {
        let alarms = match session.request(Alarms::list).await {
            Ok(alarms) => alarms,
            Err(error) => return debug!(%error, "the alarms can't be listed"),
        };
        if !alarms.corrupt.is_empty() && alarms.corrupt != term.alarms.corrupt {
            // A comparison shows which member is to be replaced.
            term.has_unreported_corruption = true;
            term.next_comparison = Some(Timestamp::now());
        }
        if alarms.no_space.is_empty() {
            term.space_recovered();
        } else if let Err(error) = self.recover_space_if_due(term).await {
            debug!(%error, "the revision can't be read");
        }
        term.alarms = alarms;
    }

    /// Makes one attempt to free space, unless the backoff after the last one still lasts.
    async fn recover_space_if_due(&self, term: &mut TermState) -> Result<(), MaintenanceError> {
        let current = etcd::revision(&mut self.maintenance.connector.local().await?).await?;
        if !term.may_recover_space(self.revisions(current)) {
            return Ok(());
        }
        let start = Instant::now();
        if let Ok(Err(error)) = timeout(SNAPSHOT_TIMEOUT, self.store_up_to(current)).await {
            warn!(%error, "failed to back up the newest revisions, so that part of the history isn't compacted");
        }
        let revisions = self.revisions(current);
        if self.recover_space(revisions.compactable).await {
            term.space_recovered();
        } else {
            term.space_not_recovered(revisions, start.elapsed());
        }
        Ok(())
    }

    /// Finds out how far the history may be compacted. The backups still need the history after their last revision,
    /// and all of it while that revision isn't known.
    fn revisions(&self, current: i64) -> Revisions {
        let compactable = match &self.backups {
            None => Some(current),
            Some(backups) => Some(backups.state.borrow().last_stored_revision).filter(|last| *last > 0),
        };
        Revisions { current, compactable }
    }

    /// Takes a delta snapshot if the backups end before `current`. A deletion can be compacted only once it is in the
    /// backups, and the next scheduled snapshot may be hours away.
    async fn store_up_to(&self, current: i64) -> Result<(), BackupError> {
        let stored = self.revisions(current).compactable;
        if let Some(backups) = &self.backups
            && stored.is_some_and(|stored| stored < current)
        {
            backups
                .take(SnapshotKind::Delta, SnapshotMarks::default())
                .await?;
        }
        Ok(())
    }

    /// Returns whether writes are accepted again.
    async fn recover_space(&self, compact_to: Option<i64>) -> bool {
        warn!("alarm NOSPACE is raised: trying to free space in the database");
        let maintenance = self.maintenance.clone();
        let (sender, recovery) = oneshot::channel();
        let operation = self.operations.start_internal("MakeRoom", |progress| async move {
            let recovery = maintenance.free_space(compact_to, &progress).await;
            let recovery = recovery.map_err(|error| OperationFailure::from(&error))?;
            let _ = sender.send(recovery);
            Ok(operation::Result::Compact(CompactResult {
                revision: compact_to.unwrap_or(0),
            }))
        });
        let operation = wait(operation, None).await;
        if !self.has_succeeded(&operation, Reason::NoSpaceNotCleared).await {
            return false;
        }
        let Ok(recovery) = recovery.await else {
            return false;
        };
        self.report_recovery(recovery.still_full.as_deref(), compact_to.is_some())
            .await;
        recovery.still_full.is_none()
    }

    async fn report_recovery(&self, still_full: Option<&str>, compacted: bool) {
        let work = if compacted {
            "compaction and defragmentation"
        } else {
            "defragmentation (without compaction, because it is unknown which revisions are backed up)"
        };
        if let Some(why) = still_full {
            let note = format!("after {work}, {why}");
            warn!(note, "failed to free enough space in the database");
            self.publish_warning(Reason::NoSpace, &note).await;
            self.context
                .status
                .update(|status| status.still_full = Some(note));
        } else {
            let note = format!("{work} made room: writes are accepted again");
            info!(note, "alarm NOSPACE is cleared");
            self.publish(Reason::NoSpaceCleared, &note).await;
        }
    }
}

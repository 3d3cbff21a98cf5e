//! Reports whether backups work. The backup state, the member's status and the metrics are updated at each failure.
//! The log and Events get each reason only once, so that retries don't flood them.

use std::io;

use file_system::space::is_same_disk;
use jiff::Timestamp;
use process_basics::{HasReason as _, error_chain};
use reason_codes::Reason;
use snapstore::{ErrorKind, SnapshotKind, retention::Rules};
use tokio::time::Instant;
use tracing::{info, warn};

use super::{
    context::BackupContext,
    member::{Check, Report},
};
use crate::continuous::handle::{BackupError, BackupFailure};

impl BackupContext {
    /// Reports a failure that affects all snapshots.
    pub(super) async fn report_failure(&self, error: &BackupError) {
        self.report(None, error).await;
    }

    /// Reports that snapshots of this kind can't be stored.
    pub(super) async fn report_snapshot_failure(&self, kind: SnapshotKind, error: &BackupError) {
        self.report(Some(kind), error).await;
    }

    async fn report(&self, kind: Option<SnapshotKind>, error: &BackupError) {
        let (reason, message) = (error.reason(), error_chain(error));
        // The state is updated first, because callers wait on it, and publishing an Event may take long.
        let failure = BackupFailure {
            reason,
            message: message.clone(),
            at: Instant::now(),
        };
        self.update_state(|state| state.failures.add(kind, failure));
        self.request_room_after(error);
        self.report_remaining().await;
        self.metrics.snapshot_failed(reason);
        if self.reported.is_new_failure(reason) {
            warn!(reason = reason.as_str(), message, "backups are failing, retrying");
            // Each restart of etcd ends the watch, so that is no warning. The custodian warns if the restart wasn't
            // announced, or if the failure lasts.
            self.publish(reason != Reason::EtcdUnreachable, "Backup", reason, &message)
                .await;
        }
    }

    fn request_room_after(&self, error: &BackupError) {
        if !error.lacks_room() {
            return;
        }
        // A proxy's limit for uploads, the pod's limit and another disk must not cost any backups.
        let is_store_full = match error {
            BackupError::Store { source, .. } => source.kind() == ErrorKind::StoreFull,
            BackupError::ScratchFull(cause) if cause.kind() == io::ErrorKind::StorageFull => {
                let folder = self.store.objects().folder();
                folder.is_some_and(|folder| is_same_disk(folder, &self.settings.temp))
            }
            _ => false,
        };
        self.room.request(is_store_full);
    }

    /// Reports that the oldest backups were given up in the store with this `location`.
    pub(super) async fn report_shortened(&self, location: &str, rules: &Rules, oldest: Option<Timestamp>) {
        let reach = oldest.map_or_default(|oldest| {
            let deltas = rules.window_start(Timestamp::now()).max(oldest);
            format!(". Its deltas reach back to {deltas:.0}, and its full snapshots to {oldest:.0}")
        });
        let note = format!(
            "{location} is full, so its oldest backups were deleted early{reach}: enlarge the store, or set a \
             shorter retention"
        );
        warn!(
            reason = Reason::BackupsShortened.as_str(),
            note, "backups continue"
        );
        self.warning_event("Retention", Reason::BackupsShortened, &note)
            .await;
    }

    /// Reports a fault of the mounted Secrets, or its end, if that has changed. A stored snapshot doesn't clear the
    /// fault, because it may have used the earlier credentials.
    pub(super) async fn report_secrets(&self, fault: Option<BackupError>) {
        let failure = fault.map(|error| BackupFailure {
            reason: error.reason(),
            message: format!("{}: correct the Secret", error_chain(&error)),
            at: Instant::now(),
        });
        let reported = self.state().failures.secrets.map(|reported| reported.message);
        if reported.as_ref() == failure.as_ref().map(|failure| &failure.message) {
            return;
        }
        self.update_state(|state| state.failures.secrets.clone_from(&failure));
        self.report_remaining().await;
        if let Some(failure) = failure {
            self.report_warning(failure.reason, &failure.message).await;
        }
    }

    /// Reports a problem that doesn't stop the backups, in the log and by an Event. The reason isn't reported again
    /// until [`Check::Stored`] next passes.
    pub(super) async fn report_warning(&self, reason: Reason, note: &str) {
        if !self.reported.is_new_failure(reason) {
            return;
        }
        warn!(reason = reason.as_str(), note, "backups continue");
        self.warning_event("Backup", reason, note).await;
    }

    /// Like [`Self::report_warning`], but with a normal Event, for an expected effect of a procedure such as a rewind.
    pub(super) async fn report_expected(&self, reason: Reason, note: &str) {
        if !self.reported.is_new_failure(reason) {
            return;
        }
        info!(reason = reason.as_str(), note, "backups continue");
        self.normal_event("Backup", reason, note).await;
    }

    /// Reports that a snapshot of this kind was stored, or that none had to be. A failure of the other kind
    /// stays reported.
    pub(super) async fn report_success(&self, kind: SnapshotKind) {
        self.update_state(|state| state.failures.clear(kind));
        self.report_remaining().await;
    }

    /// Records in the member's status if only one type of snapshots fails. The custodian learns from it that the other
    /// type is still stored.
    fn report_failing_type(&self) {
        let state = self.state();
        self.metrics
            .set_full_failing(state.newest_failure_of(SnapshotKind::Full).is_some());
        let failing =
            match [SnapshotKind::Full, SnapshotKind::Delta].map(|kind| state.newest_failure_of(kind)) {
                [Some(_), None] => Some(SnapshotKind::Full),
                [None, Some(_)] => Some(SnapshotKind::Delta),
                _ => None,
            };
        self.tell_member(Report::OnlyFailing(failing));
    }

    /// Reports the newest remaining failure, or success if there is none.
    async fn report_remaining(&self) {
        self.report_failing_type();
        if let Some(failure) = self.state().failures.newest() {
            self.set_finding(Check::Stored, Some(false), failure.reason, &failure.message);
            return;
        }
        self.set_finding(
            Check::Stored,
            Some(true),
            Reason::BackupSucceeded,
            "the newest snapshots are stored",
        );
        if self.reported.is_recovery() {
            info!("backups work again");
            self.normal_event("Backup", Reason::BackupRecovered, "snapshots are stored again")
                .await;
        }
    }
}

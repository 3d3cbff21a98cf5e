//! `lastRestoration` in the member's status.

use std::fmt::Write as _;

use api::v1alpha1::{BootstrapDecision, EtcdMemberStatus, Restoration, RestorationStatus, RestorationType};
use etcd_backup::restore::{Plan, UnusableSnapshot};
use etcd_storage::restore::Restored;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use reason_codes::Reason;

use super::damaged_data::NewerDatabase;
use crate::member::status::{Status, now};

/// The snapshots that were restored, or the database.
#[derive(Debug, Default)]
pub(super) struct RestoredFrom {
    /// A description of the database, if one was restored instead of snapshots.
    database: Option<String>,
    /// ID of the cluster that the database belongs to.
    pub(super) cluster: Option<String>,
    /// Name of the full snapshot.
    full: Option<String>,
    /// SHA-256 of the full snapshot's object, if there is a manifest.
    sha256: Option<String>,
    /// Number of delta snapshots.
    deltas: usize,
    /// Damaged snapshots that were skipped, because other snapshots cover their revisions.
    left_out: Vec<UnusableSnapshot>,
    /// When the last snapshot was taken, or the database was written. Later writes are lost. `None` for a plain
    /// snapshot file, which may be much older than its upload.
    pub(super) covered_until: Option<Timestamp>,
    /// What is lost if the cluster has lost all its data.
    pub(super) data_loss: Option<String>,
    /// What users have to know about the data, and about sources that weren't used.
    pub(super) warnings: Vec<String>,
}

impl RestoredFrom {
    pub(super) fn database(database: &NewerDatabase) -> Self {
        Self {
            database: Some(format!(
                "the database of the damaged data directory, which is intact and newer than the backups (they end at \
                 revision {})",
                database.backups_end
            )),
            cluster: database.cluster(),
            covered_until: Some(database.covered_until()),
            ..Self::default()
        }
    }

    pub(super) fn survivor(cluster: &str, covered_until: Timestamp) -> Self {
        Self {
            database: Some(format!("this member's data of cluster {cluster}")),
            cluster: Some(cluster.to_owned()).filter(|id| !id.is_empty()),
            covered_until: Some(covered_until),
            ..Self::default()
        }
    }

    pub(super) fn backups(plan: &Plan, warnings: Vec<String>) -> Self {
        Self {
            full: Some(plan.full.stored.file_name().to_owned()),
            sha256: plan
                .full
                .manifest
                .as_ref()
                .map(|manifest| manifest.sha256.clone()),
            deltas: plan.deltas.len(),
            left_out: plan.left_out.clone(),
            covered_until: (!plan.full.stored.is_plain_file()).then(|| plan.covered_until()),
            warnings,
            ..Self::default()
        }
    }

    /// Tells users what was restored, and what is lost.
    pub(super) fn describe(&self, restored: &Restored) -> String {
        let raised = match restored.raised_to() {
            Some(revision) => format!(", raised to {revision}"),
            None => String::new(),
        };
        let end = match self.covered_until {
            Some(time) => time.to_string(),
            None => "that snapshot was taken".to_owned(),
        };
        let full = self.full.as_deref().unwrap_or_default();
        let source = match &self.database {
            Some(database) => database.clone(),
            None => format!("{full} and {}", plain_text::counted(self.deltas, "delta")),
        };
        let mut text = format!(
            "restored to revision {}{raised} from {source}, a database of {} MiB; what was written after {end} is lost",
            restored.data_revision,
            restored.db_size >> 20,
        );
        for snapshot in &self.left_out {
            let _ = write!(text, "; left out {snapshot}");
        }
        // A database never has the checksum that a snapshot ends with.
        if let (Some(warning), None) = (restored.warnings.text(), &self.database) {
            let _ = write!(text, "; {full}: {warning}");
        }
        for warning in restored.leases.warning().iter().chain(&self.warnings) {
            let _ = write!(text, "; {warning}");
        }
        text
    }
}

/// Closes the report of an interrupted restore when etcd is started without another one. The restore counts as a
/// success if it has made the member's cluster.
pub(in crate::bootstrap) fn finish_interrupted_report(status: &mut EtcdMemberStatus) {
    let has_made_cluster = status.restoration_of_cluster().is_some();
    let last = status.last_restoration.as_mut();
    let is_open = |last: &&mut Restoration| match last.status {
        RestorationStatus::InProgress => true,
        // An error in the middle of the swap fails the restore, and the next attempt completes the swap.
        RestorationStatus::Failed => has_made_cluster,
        _ => false,
    };
    let Some(restoration) = last.filter(is_open) else {
        return;
    };
    let decision = status.bootstrap.as_ref().map(|bootstrap| &bootstrap.decision);
    if restoration.type_ == RestorationType::FromLeader && decision != Some(&BootstrapDecision::NewCluster) {
        // The leader sends the data once etcd runs.
        return;
    }
    let (result, message) = if has_made_cluster {
        (
            RestorationStatus::Success,
            "the restore was complete, but was interrupted before its result was reported",
        )
    } else {
        (
            RestorationStatus::Failed,
            "the restore was interrupted, and isn't needed any more",
        )
    };
    (restoration.status, restoration.message, restoration.end_time) =
        (result, Some(message.to_owned()), Some(now()));
}

/// Reports one restore.
pub(super) struct RestoreReport<'a> {
    status: &'a Status,
    start_time: Time,
    recovery_uid: Option<String>,
}

impl<'a> RestoreReport<'a> {
    /// Reports a restore that is in progress.
    pub(super) fn start(status: &'a Status, recovery_uid: Option<String>) -> Self {
        let report = Self {
            status,
            start_time: now(),
            recovery_uid,
        };
        report.update(|restoration| restoration.message = Some("reading the backups".to_owned()));
        report
    }

    /// Sets the reason for the restore, which all further reports keep.
    pub(super) fn set_reason(&self, reason: Reason) {
        self.update(|restoration| restoration.reason = Some(reason.to_string()));
    }

    /// Reports success. If the cluster had lost all its data, the message begins with what is lost.
    pub(super) fn succeeded(&self, restored: &Restored, from: &RestoredFrom, message: &str) {
        self.update(|restoration| {
            restoration.status = RestorationStatus::Success;
            if from.data_loss.is_some() {
                restoration.reason = Some(Reason::AllDataLost.to_string());
            }
            restoration.message = Some(match &from.data_loss {
                Some(data_loss) => format!("{data_loss}; {message}"),
                None => message.to_owned(),
            });
            restoration.end_time = Some(now());
            restoration.snapshot.clone_from(&from.full);
            restoration.snapshot_sha256.clone_from(&from.sha256);
            restoration.deltas = i32::try_from(from.deltas).ok().filter(|_| from.full.is_some());
            restoration.covered_until = from.covered_until.map(Time);
            restoration.revision = Some(restored.data_revision);
            restoration.raised_to = restored.raised_to();
        });
    }

    pub(super) fn failed(&self, message: &str) {
        self.update(|restoration| {
            restoration.status = RestorationStatus::Failed;
            restoration.message = Some(message.to_owned());
            restoration.end_time = Some(now());
        });
    }

    /// Replaces `lastRestoration` by a new report, with `change` applied. The new report keeps the raised revision of
    /// any earlier restore, and the reason, the revision and the cluster IDs of this one.
    fn update(&self, change: impl FnOnce(&mut Restoration)) {
        self.status.update(|status| {
            let last = status.last_restoration.take();
            // Until this restore succeeds, a later one still has to raise the revision above that of the last
            // one.
            let raised_to = last.as_ref().and_then(|last| last.raised_to);
            let this = last.filter(|last| last.start_time.as_ref() == Some(&self.start_time));
            let revision = this.as_ref().and_then(|this| this.revision);
            let (reason, cluster_id, replaced_cluster_ids) =
                this.map_or_default(|this| (this.reason, this.cluster_id, this.replaced_cluster_ids));
            let mut restoration = Restoration {
                reason,
                revision,
                cluster_id,
                replaced_cluster_ids,
                recovery_uid: self.recovery_uid.clone(),
                raised_to,
                ..Restoration::started(RestorationType::FromSnapshot, self.start_time.clone())
            };
            change(&mut restoration);
            status.last_restoration = Some(restoration);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_restore_is_in_progress_once_etcd_is_started() {
        for (made, expected) in [
            (None, RestorationStatus::Failed),
            (Some("other"), RestorationStatus::Failed),
            (Some("own"), RestorationStatus::Success),
        ] {
            let status = Status::new(EtcdMemberStatus {
                cluster_id: Some("own".to_owned()),
                ..EtcdMemberStatus::default()
            });
            RestoreReport::start(&status, None)
                .update(|restoration| restoration.cluster_id = made.map(str::to_owned));
            status.update(finish_interrupted_report);
            let closed = status.read(|status| status.last_restoration.clone()).unwrap();
            assert_eq!(closed.status, expected, "{made:?}");
        }
    }
}

//! Takes snapshots after the member's etcd has stopped: before a hibernation or a rewind, and when the last pod ends.

use std::sync::Arc;

use etcd_backup::{
    continuous::{self, BackupError, SnapshotMarks, StoppedEtcd},
    full::FullError,
};
use futures::future::{join, join_all};
use process_basics::error_chain;
use snapstore::StoredSnapshot;
use tracing::warn;

use crate::{
    etcd::hex_id,
    member::{MemberContext, rewind},
};

const RESTARTING: BackupError = BackupError::Abandoned("etcd is starting again");

#[derive(Debug, Clone)]
pub struct OfflineSnapshots {
    pub snapshots: continuous::OfflineSnapshots,
    pub member: Arc<MemberContext>,
}

impl OfflineSnapshots {
    /// Takes the last snapshot of a cluster while etcd is held, or stopped for a rewind.
    /// The caller has made sure that no other member has newer data.
    pub async fn take_final(&self, marks: SnapshotMarks) -> Result<StoredSnapshot, BackupError> {
        let released = join(self.member.etcd.released(), rewind::released(&self.member));
        let stored = tokio::select! {
            taken = self.snapshots.take_full(self.stopped_etcd()?, marks) => taken,
            _ = released => Err(RESTARTING),
        }?;
        if !marks.is_final() {
            // This is the snapshot before a rewind. Clients are waiting, so the copy to the second store is left to the
            // next backup owner.
            return Ok(stored);
        }
        tokio::select! {
            () = self.snapshots.copy_before_hibernation() => {}
            () = self.member.etcd.released() => return Err(RESTARTING),
        }
        // The pod is deleted next, and the conditions of a hibernated Etcd are judged by this record.
        if let Err(error) = Box::pin(self.member.kubernetes.report_now(&self.member.status)).await {
            warn!(error = error_chain(&error), "failed to record the final snapshot");
        }
        Ok(stored)
    }

    /// Stores the writes that the backups lack when the pod ends. This is possible because the kubelet stops the
    /// steward after etcd. Does nothing while another member still runs.
    pub async fn store_last_writes(&self) {
        let Ok(etcd) = self.stopped_etcd() else { return };
        let urls = self.member.other_members().flat_map(|other| &other.client_urls);
        let others = join_all(urls.map(|url| self.member.connector.is_listening(url))).await;
        if others.contains(&true) {
            return;
        }
        if let Err(error) = self.snapshots.store_last_writes(etcd).await {
            warn!(
                error = error_chain(&error),
                "failed to back up the last writes after etcd had stopped, so they may exist only on the \
                 volume"
            );
        }
    }

    /// Opens and locks the database. Fails unless etcd has closed it cleanly, and it is of this cluster.
    fn stopped_etcd(&self) -> Result<StoppedEtcd, BackupError> {
        let database = self.member.closed_database().map_err(FullError::Database)?;
        let database = database.ok_or(BackupError::Abandoned("etcd hasn't closed its database cleanly"))?;
        if database.cluster_id.map(|id| hex_id(id.0))
            != self.member.status.read(|status| status.cluster_id.clone())
        {
            return Err(BackupError::Abandoned("the database belongs to another cluster"));
        }
        Ok(StoppedEtcd {
            database: Arc::new(database),
            // A rewind that fails needs the older backups for its next attempt.
            needs_older_backups: rewind::is_stopped(&self.member),
        })
    }
}

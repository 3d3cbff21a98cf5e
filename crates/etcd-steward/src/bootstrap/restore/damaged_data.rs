//! The database of the damaged data directory. If only etcd's log is damaged, it may be intact, and have newer writes than
//! the backups. Then it is restored instead of them.

use std::{io, path::Path};

use etcd_backup::restore::{Backups, NewDataDir, Refusal};
use etcd_storage::{assemble, checksum, cluster::Id, full, validate::StoredDatabase};
use jiff::Timestamp;
use service::error_chain;
use tracing::warn;

use super::{
    RestoreError,
    engine::{FirstRevision, Source, write_data_dir},
};
use crate::{
    bootstrap::observation::data_dir_check::LOCK_TIMEOUT,
    etcd::hex_id,
    member::MemberContext,
    volume::{self, VolumeError},
};

/// A database that reaches beyond the backups.
#[derive(Debug)]
pub(super) struct NewerDatabase {
    database: StoredDatabase,
    /// Last revision of the backups.
    pub(super) backups_end: i64,
    /// Whether its log says that it belongs to the cluster that this member has recorded, or to that of the backups.
    is_own_cluster: bool,
}

impl NewerDatabase {
    /// `None` if the data directory has no such database.
    pub(super) async fn find(
        context: &MemberContext,
        backups: &mut Backups,
    ) -> Result<Option<Self>, RestoreError> {
        let database = find_database(&context.data_dir).await?;
        let backups_end = backups.last_revision();
        let Some(database) = database.filter(|database| database.revision > backups_end) else {
            return Ok(None);
        };
        let is_own_cluster = is_recorded(context, database.cluster_id)? || {
            let newest = backups
                .newest_metadata()
                .await?
                .and_then(|newest| newest.cluster_id);
            newest.is_some() && newest == database.cluster_id.map(|id| hex_id(id.0))
        };
        Ok(Some(Self {
            database,
            backups_end,
            is_own_cluster,
        }))
    }

    /// The inner error says how it is damaged, so that the backups have to be restored.
    pub(super) async fn restore(
        &self,
        context: &MemberContext,
        first_revision: FirstRevision,
    ) -> Result<Result<NewDataDir, String>, RestoreError> {
        let revision = self.revision();
        match write_data_dir(context, Source::of_database(&self.database), first_revision).await {
            Err(RestoreError::Refused(error)) if is_damaged_database(&error) => {
                let error = error_chain(&error);
                warn!(error, "the newer database is damaged, too");
                Ok(Err(format!(
                    "the database that was moved aside reaches revision {revision}, but is damaged: {error}"
                )))
            }
            Ok(new) if !self.is_own_cluster => {
                volume::remove(&new.path)?;
                Err(RestoreError::NewerDatabase {
                    revision,
                    backups_end: self.backups_end,
                })
            }
            new => new.map(Ok),
        }
    }

    /// ID of the cluster that it belongs to.
    pub(super) fn cluster(&self) -> Option<String> {
        self.database.cluster_id.map(|id| hex_id(id.0))
    }

    pub(super) fn revision(&self) -> i64 {
        self.database.revision
    }

    /// When etcd last wrote to it.
    pub(super) fn covered_until(&self) -> Timestamp {
        Timestamp::try_from(self.database.modified).unwrap_or_default()
    }
}

pub(super) async fn find_database(data_dir: &Path) -> Result<Option<StoredDatabase>, VolumeError> {
    let path = data_dir.to_owned();
    let found = tokio::task::spawn_blocking(move || StoredDatabase::find(&path, LOCK_TIMEOUT)).await;
    let database = found.map_err(io::Error::other).flatten();
    database.map_err(VolumeError::at("read the database of", data_dir))
}

/// Whether the volume says that this member was last in the cluster, and its EtcdMember doesn't contradict. An earlier restore
/// may have recorded its new cluster, and ended before the data was replaced.
fn is_recorded(context: &MemberContext, cluster: Option<Id>) -> Result<bool, VolumeError> {
    let cluster = cluster.map(|id| hex_id(id.0));
    let on_volume = context.identity().recorded(&context.volume)?;
    let in_status = context.status.read(|status| status.cluster_id.clone());
    let is_current = in_status.is_none() || in_status == cluster || in_status == on_volume.cluster_id;
    let is_on_volume = cluster == on_volume.cluster_id || cluster == on_volume.previous_cluster_id;
    Ok(cluster.is_some() && is_on_volume && is_current)
}

/// A disk that has failed says nothing about the data.
pub(super) fn is_damaged_database(refusal: &Refusal) -> bool {
    refusal.is_damage()
        && !matches!(
            refusal,
            Refusal::Engine(assemble::Error::Base {
                source: full::Error::Damaged(checksum::Error::Read { .. }),
                ..
            })
        )
}

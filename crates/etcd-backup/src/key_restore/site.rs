//! The surroundings of a restore of keys: a member's steward, or the command line.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use backup_cli::KeySource;
use etcd_backup::restore::{Purpose, RestorePoint, Rules};
use snapstore::{SnapshotKind, SnapshotStore};

use super::limits::Limits;
use crate::{
    backup_handle::{BackupError, BackupHandle, SnapshotMarks},
    bootstrap::source_check::rules_for_keys,
    etcd::target::Target,
    member::MemberContext,
    volume,
};

#[derive(Debug, Clone)]
pub struct Site {
    pub(super) etcd: Target,
    pub(super) source: KeySource,
    pub(super) limits: Limits,
    /// The folder for temporary files.
    pub(super) temp: PathBuf,
    member: Option<(Box<MemberContext>, BackupHandle)>,
}

impl Site {
    /// Temporary files go to the data volume, which is sized for a second database, while the scratch space is sized only for a
    /// compressed one.
    pub fn of_member(context: MemberContext, backups: BackupHandle, limits: Limits) -> Self {
        Self {
            etcd: (&context.connector).into(),
            source: KeySource::Store(Arc::clone(&backups.store)),
            limits,
            temp: context.volume.clone(),
            member: Some((Box::new(context), backups)),
        }
    }

    pub fn of_command(etcd: Target, source: KeySource, limits: Limits, temp: &Path) -> Self {
        Self {
            etcd,
            source,
            limits,
            temp: temp.to_owned(),
            member: None,
        }
    }

    /// `None` if the keys come from a file.
    pub fn store(&self) -> Option<&Arc<SnapshotStore>> {
        match &self.source {
            KeySource::Store(store) => Some(store),
            KeySource::File(_) => None,
        }
    }

    /// The rules that choose the snapshots for a point.
    pub(super) async fn rules(&self, point: RestorePoint) -> io::Result<Rules> {
        match &self.member {
            Some((context, _)) => rules_for_keys(context, point).await.map_err(io::Error::other),
            None => Ok(Rules {
                point,
                ..Rules::newest(Purpose::Check, None)
            }),
        }
    }

    /// The bytes that the member's volume can spare. `None` without a member.
    pub(super) fn spare_bytes(&self) -> Option<u64> {
        let (context, _) = self.member.as_ref()?;
        Some(volume::spare_bytes(&context.volume))
    }

    /// Stores the latest writes if this process owns the backups, and returns whether it does.
    pub(super) async fn flush(&self) -> Result<bool, BackupError> {
        let Some((_, backups)) = self
            .member
            .as_ref()
            .filter(|(_, backups)| backups.accepts_requests())
        else {
            return Ok(false);
        };
        backups
            .take(SnapshotKind::Delta, SnapshotMarks::default())
            .await?;
        Ok(true)
    }
}

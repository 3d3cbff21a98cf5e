//! The surroundings of a restore of keys: a member's steward, or the command line.

use std::{
    fmt::Debug,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use snapstore::{SnapshotKind, SnapshotStore};

use super::limits::Limits;
use crate::{
    continuous::{BackupError, BackupHandle, SnapshotMarks},
    etcd::target::Target,
    keys::KeySource,
    restore::{Purpose, RestorePoint, Rules},
};

/// What a member's steward knows beyond the command line.
#[async_trait]
pub trait Host: Debug + Send + Sync {
    /// The rules that choose the Etcd's snapshots for a point.
    async fn rules(&self, point: RestorePoint) -> io::Result<Rules>;

    /// The bytes that the member's volume can spare.
    fn spare_bytes(&self) -> u64;
}

#[derive(Debug, Clone)]
pub struct Site {
    pub(super) etcd: Target,
    pub(super) source: KeySource,
    pub(super) limits: Limits,
    /// The folder for temporary files.
    pub(super) temp: PathBuf,
    member: Option<(Arc<dyn Host>, BackupHandle)>,
}

impl Site {
    pub fn new(etcd: Target, source: KeySource, limits: Limits, temp: &Path) -> Self {
        Self {
            etcd,
            source,
            limits,
            temp: temp.to_owned(),
            member: None,
        }
    }

    /// Makes this the site of a member's steward, which may own the backups.
    pub fn of_member(self, host: Arc<dyn Host>, backups: BackupHandle) -> Self {
        Self {
            member: Some((host, backups)),
            ..self
        }
    }

    pub(super) fn has_member(&self) -> bool {
        self.member.is_some()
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
            Some((host, _)) => host.rules(point).await,
            None => Ok(Rules {
                point,
                ..Rules::newest(Purpose::Check, None)
            }),
        }
    }

    /// The bytes that the member's volume can spare. `None` without a member.
    pub(super) fn spare_bytes(&self) -> Option<u64> {
        self.member.as_ref().map(|(host, _)| host.spare_bytes())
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

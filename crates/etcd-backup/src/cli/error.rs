//! Errors of the commands, and their exit codes.

use std::{
    fs::{File, TryLockError},
    io,
    path::{Path, PathBuf},
};

use etcd_storage::{assemble, dump};
use snapstore::{ErrorKind, SnapshotName};

use super::exit::Exit;
use crate::{
    catalog::{self, Damage, FindError, PlanError},
    etcd::EtcdError,
    full::{FullError, StoreAhead},
    snapshot::setting_at_fault,
};

#[derive(Debug, thiserror::Error)]
pub(super) enum CliError {
    /// Flags contradict each other, or have no meaning.
    #[error("{0}")]
    Usage(String),
    #[error(transparent)]
    Store(#[from] snapstore::Error),
    /// The state can't be restored completely; `advice` says what to do.
    #[error("{damage}{advice}")]
    Damaged { damage: Box<Damage>, advice: String },
    /// The newest chain is damaged, even if a restore could do with older snapshots.
    #[error("{0}")]
    NewestDamaged(String),
    #[error("etcd doesn't start on the restored data: {0}")]
    EtcdNotStarted(String),
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    /// The backups don't have what was asked for.
    #[error(transparent)]
    Plan(PlanError),
    /// Without this snapshot the newest state may be lost; with it, something may be restored that nobody has
    /// signed.
    #[error("snapshot {0} was stored a moment ago, and has no manifest yet: try again in a minute")]
    Unsettled(SnapshotName),
    #[error(
        "authentication was enabled after the full snapshot, so anybody could read the restored data: to restore it all \
         the same, add --without-authentication, and enable it again before clients can connect"
    )]
    AuthenticationLost,
    #[error(transparent)]
    Engine(#[from] assemble::Error),
    #[error("{path}: {source}")]
    Database { path: PathBuf, source: dump::Error },
    /// Another process has the database open for writing.
    #[error("{0} is in use: stop its etcd first")]
    Locked(PathBuf),
    #[error(transparent)]
    Snapshot(#[from] FullError),
    #[error(transparent)]
    StoreAhead(#[from] StoreAhead),
    /// The check of a compacted snapshot found something else than the compaction wrote.
    #[error("the compacted snapshot is not what was computed: {0}")]
    Miscomputed(String),
    #[error("snapshot {name} isn't verified: {reason}")]
    Unverified { name: SnapshotName, reason: String },
    #[error("{} of {total} snapshots could not be copied", failed.len())]
    Copy {
        failed: Vec<(SnapshotName, snapstore::Error)>,
        total: usize,
    },
    #[error("{action}")]
    Io { action: String, source: io::Error },
    #[error("stopped by a signal")]
    Interrupted,
    #[error("the work was given up")]
    Task(#[from] tokio::task::JoinError),
}

impl CliError {
    /// For `map_err`. `action` is what failed: "open /data/db".
    pub(super) fn io(action: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let action = action.into();
        move |source| Self::Io { action, source }
    }

    /// For `map_err`. `advice` says what to do about damaged backups.
    pub(super) fn plan(error: FindError, advice: impl FnOnce(&Damage) -> String) -> Self {
        match error {
            FindError::Plan(PlanError::Damaged(damage)) => Self::Damaged {
                advice: advice(&damage),
                damage,
            },
            FindError::Plan(error) => Self::Plan(error),
            FindError::Store(error) => Self::Store(error),
        }
    }

    pub(super) fn exit(&self) -> Exit {
        match self {
            Self::Usage(_) => Exit::Usage,
            Self::Damaged { .. } | Self::NewestDamaged(_) => Exit::Damaged,
            Self::Store(error) if error.kind() == ErrorKind::InvalidConfig => Exit::Usage,
            Self::Store(error) if error.kind() == ErrorKind::Corrupt => Exit::Damaged,
            Self::Engine(error) if catalog::is_damage(error) => Exit::Damaged,
            Self::Database { source, .. } if is_damage(source) => Exit::Damaged,
            Self::Copy { failed, .. }
                if failed.iter().any(|(_, error)| error.kind() == ErrorKind::Corrupt) =>
            {
                Exit::Damaged
            }
            _ => Exit::Failed,
        }
    }

    /// A CamelCase word that scripts can rely on.
    pub(super) fn reason(&self) -> &'static str {
        if let Self::Engine(error) = self
            && let Some(reason) = setting_at_fault(error)
        {
            return reason;
        }
        match self {
            Self::Store(error) => error.reason(),
            Self::Plan(_) => "NotInBackups",
            Self::AuthenticationLost => "AuthenticationLost",
            Self::EtcdNotStarted(_) => "EtcdNotStarted",
            _ => match self.exit() {
                Exit::Usage => "Usage",
                Exit::Damaged => service::job_report::DAMAGED,
                Exit::Done | Exit::Failed | Exit::FailedPermanently => "Failed",
            },
        }
    }

    /// Whether the same command may succeed later, although nobody has changed anything.
    pub(super) fn is_retryable(&self) -> bool {
        match self {
            Self::Store(error) => error.is_retryable() || error.kind() == ErrorKind::AlreadyExists,
            Self::Engine(error) if setting_at_fault(error).is_some() => false,
            Self::Plan(_) | Self::AuthenticationLost | Self::EtcdNotStarted(_) => false,
            _ => self.exit() == Exit::Failed,
        }
    }

    pub(super) fn damage(&self) -> Option<&Damage> {
        match self {
            Self::Damaged { damage, .. } => Some(damage),
            _ => None,
        }
    }
}

fn is_damage(error: &dump::Error) -> bool {
    match error {
        dump::Error::Database(error) => !matches!(error, etcd_storage::bolt::Error::Io { .. }),
        dump::Error::NoRecord(_) => true,
        dump::Error::Write(_) => false,
    }
}

/// Opens a database that no etcd has open. The lock is held as long as the file.
pub(super) fn open_database(path: &Path) -> Result<File, CliError> {
    let failed = || CliError::io(format!("open {}", path.display()));
    let file = File::open(path).map_err(failed())?;
    match file.try_lock_shared() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(CliError::Locked(path.to_owned())),
        Err(TryLockError::Error(error)) => Err(failed()(error)),
    }
}

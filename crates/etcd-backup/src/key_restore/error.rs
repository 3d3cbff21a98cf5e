//! Why keys aren't restored. No message contains the name or the value of a key: either may be a secret, and messages get
//! into statuses and Events.

use std::io;

use jiff::Timestamp;
use kube_objects::undelete::{Obstacle, Problem};
use process_basics::{HasReason, Retry};
use reason_codes::Reason;

use crate::{
    continuous::BackupError, etcd::EtcdError, restore::Refusal, snapshot::file::Packed,
    stored_state::ComparisonError,
};

#[derive(Debug, thiserror::Error)]
pub enum KeyRestoreError {
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    #[error(
        "failed to find out which keys clients have deleted in the meantime: etcd has ended the watch, or \
         the watch didn't catch up in time"
    )]
    WatchEnded,
    #[error("failed to read the backups: {0}")]
    Backups(#[source] Box<Refusal>),
    #[error("failed to back up the latest deletions: {0}")]
    Flush(#[from] BackupError),
    #[error("etcd has compacted revisions that the backup owner hasn't stored yet")]
    BackupsBehind,
    #[error(
        "the backups don't contain the state of this etcd at revision {0}, so the current values couldn't be \
         brought back after they are overwritten or deleted. Nothing was changed: make sure that a steward \
         backs up this etcd to this store"
    )]
    PresentNotStored(i64),
    /// The members' records or a temporary file can't be read.
    #[error("failed to read the backups: {0}")]
    Unreadable(#[from] io::Error),
    #[error("no key had this prefix at revision {0}: check the prefix, or choose an earlier point")]
    NoKeys(i64),
    #[error("no such object existed at revision {revision}")]
    NoObjects { revision: i64, near_names: String },
    #[error("{searched}: to undo a change, specify a restore point and allow overwriting")]
    NoDeletion { searched: Searched, near_names: String },
    #[error(
        "not all selected objects can be restored ({} can't), so nothing was written: remove the causes that a \
         preview names, or allow a partial restore",
        .0.len()
    )]
    LeftOut(Vec<Problem>),
    #[error(
        "Kubernetes' controllers would undo the restore, and Druid can't pause them by the Lease \
         kube-system/kube-controller-manager, so nothing was written: stop each kube-controller-manager, restore \
         the objects, and start them again"
    )]
    ControllersRun,
    #[error(
        "Druid can't tell whether Kubernetes' controllers run, because kube-controller-manager has no Lease and \
         the API server encrypts ServiceAccounts, so nothing was written: start kube-controller-manager once with \
         --leader-elect, stop it, restore the objects, and start it again"
    )]
    NoElection,
    #[error(
        "Kubernetes' controllers may have run before all objects were written: restart kube-controller-manager, \
         and run the restore again"
    )]
    PauseLost,
    #[error(
        "other clients keep changing the objects, so not all of them were written: stop those clients, and run the restore again"
    )]
    Contended,
    #[error(transparent)]
    File(#[from] Packed),
    #[error(transparent)]
    Obstacle(#[from] Obstacle),
    #[error(
        "the preview was made for another cluster, or a rewind, a recovery or a restore has replaced the \
         data since: make a new preview"
    )]
    OtherCluster,
    #[error(
        "the restore doesn't match the preview that you approved in the field consent: the prefix, the \
         restore point, the setting overwrite or exact, or the keys in the backups have changed; make a new \
         preview"
    )]
    OtherKeys,
    #[error(
        "etcd has compacted the revisions after {0}, and the backups lack them, so it isn't known what \
         clients have deleted since the preview: make a new preview"
    )]
    PreviewExpired(i64),
    #[error("the alarm NOSPACE is raised, so etcd accepts no writes: make room, or raise spec.etcd.quota")]
    NoSpace,
    #[error(
        "with the restored keys, the database would grow to {} MiB, which leaves other clients too little \
         of the quota of {} MiB: raise spec.etcd.quota, compact and defragment, or choose a longer prefix",
        .size.div_ceil(1 << 20), .quota >> 20
    )]
    QuotaTooSmall { size: u64, quota: u64 },
    #[error(
        "a key needs a request of {bytes} bytes, which is more than etcd accepts: raise max-request-bytes \
         in spec.etcd.extraOptions, or choose a prefix that excludes this key"
    )]
    RequestTooLarge { key: String, bytes: usize },
}

/// How far back a search has found no deletion.
#[derive(Debug, Clone, Copy, thiserror::Error)]
pub enum Searched {
    #[error("the backups contain no deletion of such an object")]
    All,
    #[error(
        "the backups contain no deletion of such an object since {0:.0}. The changes before that time have expired, \
         or are missing or damaged, but an older full snapshot may still have the object"
    )]
    Since(Timestamp),
}

impl From<Refusal> for KeyRestoreError {
    fn from(refusal: Refusal) -> Self {
        Self::Backups(Box::new(refusal))
    }
}

impl From<ComparisonError> for KeyRestoreError {
    fn from(error: ComparisonError) -> Self {
        match error {
            ComparisonError::Etcd(error) => Self::Etcd(error),
            ComparisonError::Keys(error) => Self::Unreadable(error),
        }
    }
}

impl HasReason for KeyRestoreError {
    fn reason(&self) -> Reason {
        match self {
            Self::Etcd(_) | Self::WatchEnded => Reason::EtcdUnreachable,
            Self::Backups(refusal) if refusal.is_permanent() => Reason::PointNotRestorable,
            Self::Backups(_)
            | Self::Flush(_)
            | Self::BackupsBehind
            | Self::PresentNotStored(_)
            | Self::File(_)
            | Self::Unreadable(_) => Reason::BackupsUnreadable,
            Self::NoKeys(_)
            | Self::NoObjects { .. }
            | Self::NoDeletion { .. }
            | Self::Obstacle(Obstacle::Gap(_)) => Reason::NoKeys,
            Self::Obstacle(Obstacle::NoNamespace(_) | Obstacle::TerminatingNamespace(_)) => {
                Reason::NamespaceMissing
            }
            Self::Obstacle(Obstacle::TooManyObjects) => Reason::TooManyObjects,
            Self::Obstacle(Obstacle::SeveralAccidents(_)) => Reason::SeveralDeletions,
            Self::LeftOut(_) | Self::Contended => Reason::ObjectsMissing,
            Self::ControllersRun | Self::NoElection | Self::PauseLost => Reason::ControllersNotPaused,
            Self::OtherCluster | Self::OtherKeys => Reason::ConsentMismatch,
            Self::PreviewExpired(_) => Reason::PreviewExpired,
            Self::NoSpace => Reason::NoSpace,
            Self::QuotaTooSmall { .. } => Reason::QuotaTooSmall,
            Self::RequestTooLarge { .. } => Reason::RequestTooLarge,
        }
    }

    fn retry(&self) -> Retry {
        match self {
            Self::Backups(refusal) if !refusal.is_permanent() => Retry::Backoff,
            Self::Etcd(_)
            | Self::WatchEnded
            | Self::Flush(_)
            | Self::BackupsBehind
            | Self::PresentNotStored(_)
            | Self::Unreadable(_) => Retry::Backoff,
            _ => Retry::OnChange,
        }
    }
}

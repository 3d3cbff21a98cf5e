//! Why a snapshot wasn't taken or stored.

use std::time::Duration;

use etcd_storage::delta;
use file_system::space::is_out_of_space;
use process_basics::{HasReason, Retry};
use reason_codes::Reason;

use crate::{
    etcd::{EtcdError, endpoints::NoMember},
    full::{FullError, StoreAhead},
};

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("{location}: {source}")]
    Store {
        location: String,
        #[source]
        source: snapstore::Error,
    },
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    #[error(transparent)]
    NoMember(#[from] NoMember),
    /// The folder for temporary files can't be used.
    #[error("failed to use the scratch space: {0}")]
    Scratch(#[from] std::io::Error),
    /// A full snapshot wasn't taken.
    #[error(transparent)]
    Full(FullError),
    #[error(
        "the scratch space is too small: {0}. Set or enlarge spec.backup.scratchVolume, or raise the limit of \
         ephemeral-storage in spec.backup.resources. Without an Etcd, choose another --temp-dir"
    )]
    ScratchFull(std::io::Error),
    #[error(
        "no final snapshot was stored, because the cluster advanced from revision {snapshot} to {cluster} \
         during the snapshot: stop the clients first, or hibernate the Etcd"
    )]
    /// A client has written after the revision of a snapshot that was to be final.
    StillWritten { snapshot: i64, cluster: i64 },
    #[error("an internal error of the steward interrupted the backups: see the steward's log")]
    Panicked,
    /// The events can't be written as a delta.
    #[error(transparent)]
    Delta(#[from] delta::EncodeError),
    /// The newest chain ends at a higher revision than the cluster has.
    #[error(transparent)]
    StoreAhead(#[from] StoreAhead),
    /// Another cluster, which has precedence, stores its backups below the same prefix.
    #[error(
        "{cluster} stores its backups in the same place, {location} (most recently {newest}, at {at}), so \
         this cluster stores no backups there. Give this cluster another prefix \
         (spec.backup.store.prefix, or --store-prefix), \
         or, if the other cluster is gone for good, move its backups away (in a versioned S3 bucket, delete all their \
         versions)"
    )]
    PrefixInUse {
        cluster: String,
        location: String,
        /// Name of its newest snapshot.
        newest: String,
        /// When that was stored.
        at: jiff::Timestamp,
    },
    #[error(
        "the newest snapshot, {0}, isn't in the store any more, so the steward checks which backups are left"
    )]
    SnapshotMissing(String),
    /// Without the cluster ID, a manifest can't attribute its snapshot to this cluster.
    #[error("the ID of the cluster isn't known: etcd hasn't answered since this member became the leader")]
    ClusterIdUnknown,
    #[error("this member is no longer the leader")]
    NotLeader,
    /// Another steward of a cluster that Druid doesn't run has stored this delta.
    #[error("another steward has stored {0}")]
    Overtaken(String),
    /// etcd has compacted history that no snapshot has.
    #[error("etcd has compacted revisions up to {0}, which no delta contains: a full snapshot is needed")]
    Compacted(i64),
    #[error("the watch on etcd's keys ended: {0}")]
    WatchEnded(String),
    #[error("the backup operation wasn't done within {0:?}")]
    Timeout(Duration),
    /// The backup owner keeps trying, but the caller shouldn't wait any longer.
    #[error("the snapshot is still not stored after {after:?}, despite repeated attempts: {message}")]
    NotYet {
        after: Duration,
        /// Reason and message of the last failure.
        reason: Reason,
        message: String,
    },
    #[error("the snapshot was abandoned: {0}")]
    Abandoned(&'static str),
}

impl BackupError {
    /// Whether a snapshot is too large for the store or for the scratch space.
    pub fn lacks_room(&self) -> bool {
        match self {
            Self::Store { source, .. } => source.kind().lacks_room(),
            Self::ScratchFull(_) => true,
            _ => false,
        }
    }
}

impl From<FullError> for BackupError {
    fn from(error: FullError) -> Self {
        match error {
            FullError::Scratch(cause) if is_out_of_space(&cause) => Self::ScratchFull(cause),
            error => Self::Full(error),
        }
    }
}

impl HasReason for BackupError {
    fn reason(&self) -> Reason {
        match self {
            Self::Store { source, .. } => source.reason(),
            Self::Etcd(error) | Self::Full(FullError::Etcd(error)) if error.is_login_refused() => {
                Reason::LockedOut
            }
            Self::NoMember(error) if error.is_login_refused() => Reason::LockedOut,
            Self::Etcd(_) | Self::NoMember(_) | Self::Full(FullError::Etcd(_)) | Self::WatchEnded(_) => {
                Reason::EtcdUnreachable
            }
            Self::Scratch(_) | Self::ScratchFull(_) | Self::Full(FullError::Scratch(_)) => {
                Reason::ScratchSpace
            }
            Self::Full(FullError::Damaged(_)) => Reason::SnapshotDamaged,
            Self::Full(FullError::Database(_)) => Reason::DatabaseUnreadable,
            Self::StillWritten { .. } => Reason::StillWritten,
            Self::Panicked => Reason::Panicked,
            Self::Delta(_) => Reason::DeltaOutOfOrder,
            Self::StoreAhead(_) => Reason::StoreAhead,
            Self::PrefixInUse { .. } => Reason::PrefixInUse,
            Self::SnapshotMissing(_) => Reason::SnapshotMissing,
            Self::ClusterIdUnknown => Reason::ClusterIdUnknown,
            Self::NotLeader | Self::Overtaken(_) => Reason::NotOwner,
            Self::Compacted(_) => Reason::Compacted,
            Self::Timeout(_) => Reason::Timeout,
            Self::NotYet { reason, .. } => *reason,
            Self::Abandoned(_) => Reason::Abandoned,
        }
    }

    fn retry(&self) -> Retry {
        match self {
            Self::Store { source, .. } if !source.is_retryable() => Retry::OnChange,
            Self::StoreAhead(_) | Self::PrefixInUse { .. } => Retry::OnChange,
            _ => Retry::Backoff,
        }
    }
}

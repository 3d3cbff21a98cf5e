use std::{
    io,
    path::{Path, PathBuf},
};

use jiff::Timestamp;

use crate::{bolt, delta, full, mvcc::MAX_START_REVISION};

/// Why a chain can't be assembled. `object` is the name of the snapshot that is at fault.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The base is no intact full snapshot.
    #[error("full snapshot {object}: {source}")]
    Base { object: String, source: full::Error },
    /// The base's checksum matches, but its database is damaged.
    #[error("full snapshot {object}: {source}")]
    BaseDatabase { object: String, source: bolt::Error },
    /// A delta is damaged or malformed.
    #[error("delta snapshot {object}: {source}")]
    Delta { object: String, source: delta::Error },
    /// Revisions are missing between two snapshots, or within one. `object` is the one that begins too late.
    #[error("revisions {from} to {to} are missing: snapshot {object} continues only after them")]
    Gap { object: String, from: i64, to: i64 },
    /// A snapshot ends at another revision than its name says.
    #[error("snapshot {object} ends at revision {found}, but its name says {stated}")]
    LastRevisionMismatch { object: String, stated: i64, found: i64 },
    /// The target is before the history of the chain, which is compacted up to `compacted`.
    #[error(
        "revision {target} lies before the oldest snapshot that could have it, {object}: its history is compacted, \
         and begins after revision {compacted}"
    )]
    TargetCompacted {
        object: String,
        target: i64,
        compacted: i64,
    },
    /// The chain ends before the target.
    #[error("revision {target} isn't available: the snapshots end at revision {reached}")]
    TargetNotReached { target: i64, reached: i64 },
    /// A restore to a point in time needs to know when each event was received.
    #[error("delta snapshot {object} doesn't record when revision {revision} was received")]
    NoTime { object: String, revision: i64 },
    /// The steward has received the event late.
    #[error(
        "revision {revision} was written between {not_before} and {received}, so the state at the requested \
         time isn't known: instead of a time, choose a revision of the same cluster (--revision), such as \
         {before} for the state before that write", before = .revision - 1
    )]
    TimeUnknown {
        revision: i64,
        not_before: Timestamp,
        received: Timestamp,
    },
    /// The revision can't be raised by so much.
    #[error(
        "revision {revision} can't be raised by {amount}: a restored etcd must start at revision {} or \
         lower, because etcd panics beyond 2^63 - 1",
        MAX_START_REVISION
    )]
    RevisionTooHigh { revision: i64, amount: i64 },
    /// The check of a compacted snapshot found something else than the compaction wrote.
    #[error("the compacted snapshot failed its consistency check: {0}")]
    Miscomputed(String),
    #[error("the database couldn't be written")]
    Write(#[source] bolt::Error),
    /// A file or folder can't be created, written or removed.
    #[error("failed to {action} {path}")]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The caller's [`OnProgress`](super::OnProgress) stopped the work.
    #[error("the operation was stopped before it was complete")]
    Stopped,
}

impl Error {
    pub(crate) fn io(action: &'static str, path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self::Io {
            action,
            path: path.to_owned(),
            source,
        }
    }

    pub(crate) fn write(action: &'static str) -> impl Fn(io::Error) -> Self {
        move |source| Self::Write(bolt::Error::Io { action, source })
    }

    /// The name of the snapshot that is at fault, if one is.
    pub fn object(&self) -> Option<&str> {
        match self {
            Self::Base { object, .. }
            | Self::BaseDatabase { object, .. }
            | Self::Delta { object, .. }
            | Self::Gap { object, .. }
            | Self::LastRevisionMismatch { object, .. }
            | Self::TargetCompacted { object, .. }
            | Self::NoTime { object, .. } => Some(object),
            Self::TargetNotReached { .. }
            | Self::TimeUnknown { .. }
            | Self::RevisionTooHigh { .. }
            | Self::Miscomputed(_)
            | Self::Write(_)
            | Self::Io { .. }
            | Self::Stopped => None,
        }
    }
}

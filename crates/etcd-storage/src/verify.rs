//! Verifies a single snapshot: its checksum, its content, and whether that matches its name. Everything that
//! verifies snapshots uses these functions, so that there is one answer.

use std::io::{self, Read};

use crate::{
    delta,
    full::{self, FullSummary, Scanner},
};

/// Bytes that are read at a time.
const CHUNK: usize = 256 << 10;

/// Why a snapshot isn't intact.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The object can't be read or decompressed.
    #[error("the snapshot can't be read")]
    Read(#[source] io::Error),
    #[error(transparent)]
    Full(#[from] full::Error),
    #[error(transparent)]
    Delta(#[from] delta::Error),
    /// `stated` is the last revision in its name.
    #[error("the snapshot ends at revision {found}, but its name says {stated}")]
    LastRevisionMismatch { found: i64, stated: i64 },
    #[error("revisions {from} to {to} are missing in the snapshot")]
    Gap { from: i64, to: i64 },
}

/// Verifies an uncompressed full snapshot. `last` is the last revision in its name. It may hold later ones,
/// as etcd-backup-restore names it by the revision at which it was requested.
pub fn full(mut source: impl Read, mut scanner: Scanner, last: i64) -> Result<FullSummary, Error> {
    let mut buffer = vec![0; CHUNK];
    while !scanner.is_rejected() {
        match source.read(&mut buffer) {
            Ok(0) => break,
            Ok(count) => scanner.update(&buffer[..count]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(Error::Read(error)),
        }
    }
    let summary = scanner.finish()?;
    if summary.revision < last {
        return Err(Error::LastRevisionMismatch {
            found: summary.revision,
            stated: last,
        });
    }
    Ok(summary)
}

/// Verifies an uncompressed delta. `start` and `last` are the revisions in its name. Returns the last one.
pub fn delta(source: impl Read, start: i64, last: i64) -> Result<i64, Error> {
    let mut decoder = delta::Decoder::without_contents(source);
    let (mut end, mut gap) = (start.saturating_sub(1), None);
    while let Some(positioned) = decoder.next_event()? {
        let revision = positioned.event.mod_revision;
        let next = end.saturating_add(1);
        if revision > next {
            gap.get_or_insert(Error::Gap {
                from: next,
                to: revision - 1,
            });
        }
        end = end.max(revision);
    }
    // The checksum matches only now: a gap in damaged data means nothing.
    if let Some(gap) = gap {
        return Err(gap);
    }
    if end != last {
        return Err(Error::LastRevisionMismatch {
            found: end,
            stated: last,
        });
    }
    Ok(end)
}

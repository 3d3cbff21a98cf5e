//! Writes the full snapshot that a chain begins with, and opens its database for more records.

use std::{
    collections::HashSet,
    fs::File,
    io::{self, BufWriter, Read, Seek, SeekFrom, Write},
    os::unix::fs::FileExt,
};

use super::{
    appender::Appender, error::Error, leases::LeaseTracker, options::AssembleOptions,
    prefetch::PrefetchReader, progress::ProgressReporter,
};
use crate::{
    bolt::{
        self, Db, PageWriter, RightEdge,
        format::{HEADER, META},
    },
    checksum,
    full::{self, FullSummary, Scanner, Warnings},
    mvcc::{RecordKey, Revision},
    object::{Object, RestoreTarget},
    schema::{DbInfo, bucket},
};

/// Bytes that are buffered before they are written to the file.
const BUFFER: usize = 1 << 20;

/// Bytes that are read at a time.
const CHUNK: usize = 256 << 10;

/// The database of the full snapshot, open for more records.
pub(crate) struct Base {
    pub(super) file: File,
    pub(super) appender: Appender,
    /// The database as the snapshot has it.
    pub(crate) db: Db,
    pub(crate) info: DbInfo,
    pub(crate) warnings: Warnings,
}

/// Writes the base as it comes, verifies it, and opens it at its right edge.
pub(super) fn write_base(
    object: &Object,
    reader: PrefetchReader,
    options: AssembleOptions<'_>,
    progress: &mut ProgressReporter<'_, '_>,
) -> Result<Base, Error> {
    let path = &options.file.path();
    let file = options.file.create().map_err(Error::io("write of", path))?;
    let summary = copy_verified(object, reader, &file, options, progress)?;
    if let Some(previous) = summary.warnings.previous {
        // The tree of this meta page is damaged: nothing may use it again.
        let at = previous.lost_meta * summary.page_size as u64;
        file.write_all_at(&[0; HEADER + META], at)
            .map_err(Error::io("write of", path))?;
    }
    let handle = file.try_clone().map_err(Error::io("read of", path))?;
    let db = Db::from_file(handle).map_err(|source| database_error(object, source))?;
    let info = DbInfo::read(&db).map_err(|source| database_error(object, source))?;
    if info.revision < object.last && summary.warnings.previous.is_none() {
        return Err(Error::LastRevisionMismatch {
            object: object.name.clone(),
            stated: object.last,
            found: info.revision,
        });
    }
    let cut_after = cut_in_base(object, &info, options.target)?;
    let appender = open_appender(object, &db, &file, cut_after, info.revision)?;
    progress.object_done(appender.revision())?;
    Ok(Base {
        file,
        appender,
        db,
        info,
        warnings: summary.warnings,
    })
}

fn copy_verified(
    object: &Object,
    mut reader: PrefetchReader,
    mut file: &File,
    options: AssembleOptions<'_>,
    progress: &mut ProgressReporter<'_, '_>,
) -> Result<FullSummary, Error> {
    let damaged = |source: full::Error| Error::Base {
        object: object.name.clone(),
        source,
    };
    let path = &options.file.path();
    let mut scanner = Scanner::with(path.parent(), options.overrides);
    let mut chunk = vec![0; CHUNK];
    while !scanner.is_rejected() {
        let count = match reader.read(&mut chunk) {
            Ok(0) => break,
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(source) => {
                let at = progress.bytes();
                return Err(damaged(checksum::Error::Read { at, source }.into()));
            }
        };
        file.write_all(&chunk[..count])
            .map_err(Error::io("write of", path))?;
        scanner.update(&chunk[..count]);
        progress.add_bytes(count as u64)?;
    }
    scanner.finish().map_err(damaged)
}

fn database_error(object: &Object, source: bolt::Error) -> Error {
    match source {
        bolt::Error::Io { .. } => Error::Write(source),
        source => Error::BaseDatabase {
            object: object.name.clone(),
            source,
        },
    }
}

/// The revision after which the base is cut, when the target lies within it.
fn cut_in_base(object: &Object, info: &DbInfo, target: RestoreTarget) -> Result<Option<i64>, Error> {
    let RestoreTarget::Revision(target) = target else {
        return Ok(None);
    };
    let compacted = info.compact_revision();
    if target < compacted.max(1) {
        return Err(Error::TargetCompacted {
            object: object.name.clone(),
            target,
            compacted,
        });
    }
    Ok((target < info.revision).then_some(target))
}

fn open_appender(
    object: &Object,
    db: &Db,
    file: &File,
    cut_after: Option<i64>,
    revision: i64,
) -> Result<Appender, Error> {
    let in_base = |source| database_error(object, source);
    let bound = cut_after
        .and_then(|revision| revision.checked_add(1))
        .map(|main| RecordKey::put(Revision { main, sub: 0 }).bytes());
    let edge = match &db.bucket(bucket::KEY).map_err(in_base)? {
        Some(records) => {
            let bound = bound.as_ref().map(AsRef::as_ref);
            records.cursor(db).right_edge(bound).map_err(in_base)?
        }
        None => RightEdge::default(),
    };
    let leases = LeaseTracker::new(lease_ids(db).map_err(in_base)?);
    let end = db.page_count() * db.page_size() as u64;
    let sink = file.try_clone().and_then(|mut file| {
        // bbolt may have grown the file ahead of its pages.
        file.set_len(end)?;
        file.seek(SeekFrom::Start(end))?;
        Ok(BufWriter::with_capacity(BUFFER, file))
    });
    let sink = sink.map_err(|source| Error::Write(bolt::Error::io("write of the database")(source)))?;
    let pages = PageWriter::new(sink, db.page_size(), db.page_count());
    Appender::new(pages, edge, cut_after.unwrap_or(revision), leases).map_err(Error::Write)
}

fn lease_ids(db: &Db) -> Result<HashSet<i64>, bolt::Error> {
    let mut ids = HashSet::new();
    if let Some(leases) = db.bucket(bucket::LEASE)? {
        let mut cursor = leases.cursor(db);
        while let Some(entry) = cursor.next_entry()? {
            ids.extend(entry.key.first_chunk().copied().map(i64::from_be_bytes));
        }
    }
    Ok(ids)
}

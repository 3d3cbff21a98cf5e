//! Checks whether etcd can start from a data directory. Nothing is written, and a directory in use isn't
//! read.
//!
//! [`sanity`] checks the database's meta pages and last revision, every record of the log, the `.snap` file that etcd
//! starts from, and that these match each other: even after a clean shutdown, a copy of the volume may have files of
//! different ages. [`full`] also reads every page of the database, as is needed after a crash.

mod database;
mod peer_urls;

use std::{
    fs::{File, TryLockError},
    io,
    path::Path,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

use crate::{
    bolt::{self, Db},
    cluster::Id,
    mvcc::Revision,
    safe_path::SafePath,
    schema::{self, DbInfo, StoredMember},
    snap,
    wal::{self, LogPosition},
};

pub use self::database::{DatabaseSummary, StoredDatabase};

/// Pause between two attempts to take the lock, as `flock` has no timeout.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The file that etcd creates and deletes in each of its folders, to see whether it can write there.
const WRITE_PROBE: &str = ".touch";
/// bbolt begins a database with four pages. A file of this size has no room for any data.
const NEW_DB_SIZE: u64 = 4 * 4096;

/// The result of a validation. `reason` says what is wrong and where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// There is no data directory, or it is empty.
    Missing,
    /// etcd stopped during its first start, before its log had an entry. The directory holds nothing, and has to be
    /// removed: with an empty log, etcd would wait for ever for a cluster whose members it doesn't know.
    Uninitialized,
    /// etcd can start from it.
    Valid(DataDir),
    /// etcd can't start from it, or would lose data.
    Invalid { reason: String },
    /// Another process has it open.
    Locked,
    /// It can't be read, which says nothing about its content.
    Unknown { reason: String },
}

/// A data directory from which etcd can start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DataDir {
    /// Revision of the database. When etcd starts, it may apply newer entries from the log.
    pub revision: i64,
    /// Revision up to which the history is compacted; 0 for none.
    pub compact_revision: i64,
    /// Index of the last raft entry that was applied to the database; 0 when it isn't stored.
    pub consistent_index: u64,
    /// Index of the last raft entry in the log, or of the newest snapshot if that is later.
    pub last_log_index: u64,
    /// Commit index in the log.
    pub commit_index: u64,
    /// The members in the database, with the peer URLs that etcd goes by.
    pub members: Vec<StoredMember>,
    /// IDs of the members whose peer URLs are outdated in the database.
    pub stored_with_old_urls: Vec<u64>,
    /// From the log.
    pub cluster_id: Option<Id>,
    /// From the log.
    pub member_id: Option<Id>,
    /// Length of the database in bytes.
    pub db_size: u64,
    /// Bytes of the pages that hold data. Only after a full validation.
    pub db_size_in_use: Option<u64>,
    /// From etcd 3.6 on.
    pub storage_version: Option<String>,
    pub cluster_version: Option<String>,
    /// Number of voting members; `None` when the database lists no members.
    pub voters: Option<usize>,
    /// Whether etcd has stored nothing but the first members of its cluster. No leader has reached this member
    /// yet, so it has acknowledged no entry.
    pub has_only_founders: bool,
}

/// Checks a data directory without reading all of its database. Waits up to `lock_timeout` for another process
/// to close it.
pub fn sanity(data_dir: &Path, lock_timeout: Duration) -> Verdict {
    verdict(validate(data_dir, lock_timeout, None))
}

/// Reads and checks all of a data directory. Waits up to `lock_timeout` for another process to close it.
pub fn full(data_dir: &Path, lock_timeout: Duration) -> Verdict {
    full_with_progress(data_dir, lock_timeout, &ValidationProgress::default())
}

/// As [`full`]. Another thread can read `progress` meanwhile.
pub fn full_with_progress(data_dir: &Path, lock_timeout: Duration, progress: &ValidationProgress) -> Verdict {
    verdict(validate(data_dir, lock_timeout, Some(progress)))
}

/// How much of the database was read.
#[derive(Debug, Default)]
pub struct ValidationProgress {
    read: AtomicU64,
    size: AtomicU64,
}

impl ValidationProgress {
    /// Bytes that were read, and the size of the database in bytes. Both are 0 until it is open.
    pub fn bytes(&self) -> (u64, u64) {
        (
            self.read.load(Ordering::Relaxed),
            self.size.load(Ordering::Relaxed),
        )
    }
}

/// Every [`Verdict`] but `Valid`, small enough for a `Result`.
enum Rejection {
    Missing,
    Uninitialized,
    Invalid(String),
    Locked,
    Unknown(String),
}

fn verdict(result: Result<DataDir, Rejection>) -> Verdict {
    match result {
        Ok(valid) => Verdict::Valid(valid),
        Err(Rejection::Missing) => Verdict::Missing,
        Err(Rejection::Uninitialized) => Verdict::Uninitialized,
        Err(Rejection::Invalid(reason)) => Verdict::Invalid { reason },
        Err(Rejection::Locked) => Verdict::Locked,
        Err(Rejection::Unknown(reason)) => Verdict::Unknown { reason },
    }
}

/// Validates all of the data directory if there is a `progress`, else all but the pages of the database.
fn validate(
    data_dir: &Path,
    lock_timeout: Duration,
    progress: Option<&ValidationProgress>,
) -> Result<DataDir, Rejection> {
    let member = SafePath::in_trusted_parent(data_dir).join("member");
    if is_absent_or_empty(&member)? {
        return Err(Rejection::Missing);
    }
    let (snap, wal) = (member.join("snap"), member.join("wal"));
    let path = snap.join("db");
    if !exists(&wal)? && is_uninitialized(&member, lock_timeout)? {
        return Err(Rejection::Uninitialized);
    }
    for part in [&snap, &wal, &path] {
        if !exists(part)? {
            return Err(invalid(format!("{} is missing", part.path().display())));
        }
    }
    let (db, db_size) = open(&path, lock_timeout)?;
    let info = DbInfo::read(&db).map_err(from_bolt)?;
    let is_new = info.last_record == Revision::default() && info.term <= wal::FIRST_TERM;
    let mut valid = DataDir {
        revision: info.revision,
        compact_revision: info.compact_revision(),
        consistent_index: info.consistent_index,
        db_size,
        members: schema::members(&db).map_err(from_bolt)?,
        storage_version: info.storage_version,
        cluster_version: info.cluster_version,
        voters: info.voters,
        ..DataDir::default()
    };
    let log = if let Some(progress) = progress {
        progress.size.store(db_size, Ordering::Relaxed);
        let (log, pages) = read_all(&db, &wal, progress)?;
        valid.db_size_in_use = Some(pages.used * db.page_size() as u64);
        log
    } else {
        wal::read(&wal).map_err(from_wal)?
    };
    // From 3.6 on, the database may have applied the founders' entries before the log has them.
    if log.is_blank() && is_new && has_only(&snap, &[WRITE_PROBE, "db"])? {
        return Err(Rejection::Uninitialized);
    }
    let snapshot = snap::find_newest(&snap, &log).map_err(from_snap)?;
    check_raft_index(&snap, &log, info.consistent_index)?;
    if valid.storage_version.is_none() {
        peer_urls::take_from_raft(&mut valid, &snapshot.unwrap_or_default(), &log);
    }
    let snapshots = log.snapshots.iter().map(|snapshot| snapshot.index);
    valid.last_log_index = snapshots.fold(log.last_index, u64::max);
    valid.commit_index = log.commit;
    valid.has_only_founders = is_new && log.has_only_founders();
    (valid.cluster_id, valid.member_id) = (log.cluster_id, log.member_id);
    Ok(valid)
}

/// Opens the database with a shared lock, which is released when the database is dropped.
fn open(path: &SafePath, lock_timeout: Duration) -> Result<(Db, u64), Rejection> {
    let unreadable = |error: io::Error| unreadable(path, &error);
    let file = path.open().map_err(unreadable)?;
    lock(&file, lock_timeout)?;
    let size = file.metadata().map_err(unreadable)?.len();
    Ok((Db::from_file(file).map_err(from_bolt)?, size))
}

/// Whether a data directory without a log was left by a first start that didn't finish. Before the log, etcd creates
/// the folders and then an empty database, and may die in the middle of each.
fn is_uninitialized(member: &SafePath, lock_timeout: Duration) -> Result<bool, Rejection> {
    let (snap, path) = (member.join("snap"), member.join("snap/db"));
    if !exists(&snap)? {
        return has_only(member, &[WRITE_PROBE]);
    }
    if !has_only(&snap, &[WRITE_PROBE, "db"])? {
        return Ok(false);
    }
    if !exists(&path)? {
        return Ok(true);
    }
    let db = match open(&path, lock_timeout) {
        Err(Rejection::Invalid(_)) if file_size(&path)? <= NEW_DB_SIZE => return Ok(true),
        opened => opened?.0,
    };
    let info = DbInfo::read(&db).map_err(from_bolt)?;
    Ok(info.consistent_index == 0 && info.last_record == Revision::default() && info.compact_revision() == 0)
}

/// Reads the database and the log at the same time.
fn read_all(
    db: &Db,
    wal: &SafePath,
    progress: &ValidationProgress,
) -> Result<(wal::WalInfo, bolt::PageCount), Rejection> {
    let checked = AtomicBool::new(false);
    let (log, pages) = thread::scope(|scope| {
        let log = scope.spawn(|| wal::read(wal));
        scope.spawn(|| db.prefetch(&checked, &progress.read));
        let pages = bolt::check(db);
        checked.store(true, Ordering::Relaxed);
        (log.join(), pages)
    });
    let log =
        log.map_err(|_| unknown("the thread that reads the write-ahead log ended unexpectedly".to_owned()))?;
    Ok((log.map_err(from_wal)?, pages.map_err(from_bolt)?))
}

/// Checks that the database is neither behind the newest raft snapshot nor ahead of the log.
fn check_raft_index(snap: &SafePath, log: &wal::WalInfo, consistent_index: u64) -> Result<(), Rejection> {
    let newest = log.snapshots.iter().max().copied().unwrap_or_default();
    // With 0 the index was never stored. A database that the leader sent may wait in its own file, to be used
    // instead.
    if consistent_index != 0 && consistent_index < newest.index && !exists(&received_db(snap, newest))? {
        return Err(invalid(format!(
            "database has applied raft index {consistent_index}, but the newest Raft snapshot is at index {}",
            newest.index
        )));
    }
    let end = log.last_index.max(newest.index);
    if consistent_index > end {
        return Err(invalid(format!(
            "database has applied raft index {consistent_index}, but the write-ahead log ends at index {end}"
        )));
    }
    Ok(())
}

/// The database that a leader has sent with a snapshot.
fn received_db(snap: &SafePath, position: LogPosition) -> SafePath {
    snap.join(format!("{:016x}.snap.db", position.index))
}

/// Takes a shared lock, as bbolt does for reading. A running etcd holds an exclusive one.
fn lock(file: &File, lock_timeout: Duration) -> Result<(), Rejection> {
    let deadline = Instant::now() + lock_timeout;
    loop {
        match file.try_lock_shared() {
            Ok(()) => return Ok(()),
            Err(TryLockError::Error(error)) => return Err(unknown(error.to_string())),
            Err(TryLockError::WouldBlock) => {
                let left = deadline.saturating_duration_since(Instant::now());
                if left.is_zero() {
                    return Err(Rejection::Locked);
                }
                thread::sleep(LOCK_RETRY_INTERVAL.min(left));
            }
        }
    }
}

fn is_absent_or_empty(dir: &SafePath) -> Result<bool, Rejection> {
    match dir.names() {
        Ok(names) => Ok(names.is_empty()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            Err(invalid(format!("{} isn't a folder", dir.path().display())))
        }
        Err(error) => Err(unreadable(dir, &error)),
    }
}

fn has_only(dir: &SafePath, allowed: &[&str]) -> Result<bool, Rejection> {
    let names = dir.names().map_err(|error| unreadable(dir, &error))?;
    Ok(names
        .iter()
        .all(|name| allowed.iter().any(|allowed| name == allowed)))
}

fn file_size(path: &SafePath) -> Result<u64, Rejection> {
    let metadata = path.open().and_then(|file| file.metadata());
    Ok(metadata.map_err(|error| unreadable(path, &error))?.len())
}

fn exists(path: &SafePath) -> Result<bool, Rejection> {
    path.exists().map_err(|error| unreadable(path, &error))
}

fn unreadable(path: &SafePath, error: &io::Error) -> Rejection {
    unknown(format!("{} {error}", path.path().display()))
}

fn invalid(reason: String) -> Rejection {
    Rejection::Invalid(reason)
}

fn unknown(reason: String) -> Rejection {
    Rejection::Unknown(reason)
}

fn from_bolt(error: bolt::Error) -> Rejection {
    match error {
        bolt::Error::Io { action, source } => unknown(format!("failed to {action}: {source}")),
        other => invalid(other.to_string()),
    }
}

fn from_snap(error: snap::Error) -> Rejection {
    match error {
        snap::Error::Io { source, .. } => unknown(source.to_string()),
        damaged @ snap::Error::Damaged { .. } => invalid(damaged.to_string()),
    }
}

fn from_wal(error: wal::Error) -> Rejection {
    match error {
        wal::Error::Io(source) => unknown(format!("failed to read the write-ahead log: {source}")),
        other => invalid(other.to_string()),
    }
}

#[cfg(test)]
mod tests;

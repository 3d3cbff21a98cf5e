//! The database of a data directory whose etcd has stopped, or can't start because its log or its `.snap` file is
//! damaged. The database may have newer writes than any backup.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

use super::{Rejection, exists, open, unreadable};
use crate::{
    bolt::{self, Db},
    checksum::Sha256,
    cluster::Id,
    compression::Compression,
    delta::Event,
    full::{self, IntegrityOverrides, Scanner},
    history,
    object::{Chain, Object},
    safe_path::{SafePath, is_absent},
    schema::DbInfo,
    verify, wal,
};

/// What a data directory has, as read without its lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DatabaseSummary {
    pub revision: i64,
    /// From what is left of the log.
    pub cluster_id: Option<Id>,
    /// When etcd last wrote to it.
    pub modified: SystemTime,
    /// `None` when the database lists no members.
    pub voters: Option<usize>,
}

impl DatabaseSummary {
    /// `None` if there is no database, or if it is damaged. An error says nothing about the database. An etcd may have
    /// it open, and isn't disturbed. If that writes meanwhile, the summary may be outdated or missing.
    pub fn find(data_dir: &Path) -> io::Result<Option<Self>> {
        let member = SafePath::in_trusted_parent(data_dir).join("member");
        let file = match member.join("snap/db").open() {
            Err(error) if is_absent(&error) => return Ok(None),
            opened => opened?,
        };
        let modified = file.metadata()?.modified()?;
        let info = match Db::from_file(file).and_then(|db| DbInfo::read(&db)) {
            Ok(info) => info,
            Err(bolt::Error::Io { source, .. }) => return Err(source),
            Err(_) => return Ok(None),
        };
        Ok(Some(Self {
            revision: info.revision,
            cluster_id: wal::find_cluster(&member.join("wal"))?,
            modified,
            voters: info.voters,
        }))
    }

    /// Reads every page of the summarized database, as a restore of it would. Returns what is wrong with it, if
    /// anything. An error says nothing about the database.
    pub fn find_damage(&self, data_dir: &Path) -> io::Result<Option<verify::Error>> {
        let file = SafePath::in_trusted_parent(data_dir)
            .join("member/snap/db")
            .open()?;
        // Only snapshots end with a checksum.
        let overrides = IntegrityOverrides {
            skip_hash_check: true,
            ..IntegrityOverrides::default()
        };
        match verify::full(&file, Scanner::with(None, overrides), self.revision) {
            Ok(_) => Ok(None),
            Err(verify::Error::Read(error)) => Err(error),
            Err(verify::Error::Full(error @ full::Error::TemporaryFile(_))) => Err(io::Error::other(error)),
            Err(_) if file.metadata()?.modified()? != self.modified => Err(io::Error::other(
                "etcd has written to the database while it was checked",
            )),
            Err(damage) => Ok(Some(damage)),
        }
    }
}

/// A database with a last revision. Its pages aren't checked yet: a restore does that. No etcd can open it meanwhile.
#[derive(Debug)]
pub struct StoredDatabase {
    pub revision: i64,
    /// From what is left of the log.
    pub cluster_id: Option<Id>,
    /// When etcd last wrote to it.
    pub modified: SystemTime,
    /// In bytes.
    pub size: u64,
    path: SafePath,
    lock: Arc<File>,
}

impl StoredDatabase {
    /// `None` if there is no database, or if it is damaged. Waits up to `lock_timeout` for another process to close it.
    pub fn find(data_dir: &Path, lock_timeout: Duration) -> io::Result<Option<Self>> {
        match Self::read(data_dir, lock_timeout) {
            Ok(database) => Ok(Some(database)),
            Err(Rejection::Missing | Rejection::Uninitialized | Rejection::Invalid(_)) => Ok(None),
            Err(Rejection::Locked) => Err(io::Error::other("another process uses the database")),
            Err(Rejection::Unknown(reason)) => Err(io::Error::other(reason)),
        }
    }

    fn read(data_dir: &Path, lock_timeout: Duration) -> Result<Self, Rejection> {
        let member = SafePath::in_trusted_parent(data_dir).join("member");
        let (path, log) = (member.join("snap/db"), member.join("wal"));
        if !exists(&path)? {
            return Err(Rejection::Missing);
        }
        let (db, size) = open(&path, lock_timeout)?;
        let info = DbInfo::read(&db).map_err(super::from_bolt)?;
        let lock = db.into_file();
        let modified = lock.metadata().and_then(|file| file.modified());
        Ok(Self {
            revision: info.revision,
            cluster_id: wal::find_cluster(&log).map_err(|error| unreadable(&log, &error))?,
            modified: modified.map_err(|error| unreadable(&path, &error))?,
            size,
            path,
            lock: Arc::new(lock),
        })
    }

    pub fn info(&self) -> io::Result<DbInfo> {
        DbInfo::read(&self.db()?).map_err(io::Error::other)
    }

    /// Calls `each` with the events from revision `first` on, as far as they aren't compacted. They have no times.
    pub fn for_each_event<E: From<io::Error>>(
        &self,
        first: i64,
        each: impl FnMut(Event) -> Result<(), E>,
    ) -> Result<(), E> {
        history::for_each_event(&self.db()?, first, each)
    }

    /// Calls `each` with the chunks of a full snapshot as etcd sends it: the pages, and then their SHA-256.
    pub fn for_each_chunk(&self, mut each: impl FnMut(Vec<u8>) -> io::Result<()>) -> io::Result<()> {
        const CHUNK_BYTES: u64 = 256 << 10;
        let db = self.db()?;
        let mut pages = self.path.open()?.take(db.page_count() * db.page_size() as u64);
        let mut hash = Sha256::default();
        loop {
            let mut chunk = Vec::new();
            if pages.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk)? == 0 {
                return each(hash.finish().0.to_vec());
            }
            hash.update(&chunk);
            each(chunk)?;
        }
    }

    fn db(&self) -> io::Result<Db> {
        Db::from_file(self.path.open()?).map_err(io::Error::other)
    }

    /// The database as a chain of its own. `read` counts the bytes that are read. It has no checksum, so a restore has to
    /// [skip its check](crate::full::IntegrityOverrides::skip_hash_check).
    pub fn chain(&self, read: &Arc<AtomicU64>) -> Chain {
        let (path, lock, read) = (self.path.clone(), Arc::clone(&self.lock), Arc::clone(read));
        let open = move || {
            let counted = CountedReader {
                file: path.open()?,
                read: Arc::clone(&read),
                _lock: Arc::clone(&lock),
            };
            Ok(Box::new(counted) as Box<dyn Read + Send>)
        };
        let base = Object {
            name: self.path.path().display().to_string(),
            compression: Compression::None,
            start: 0,
            last: self.revision,
            is_pinned: false,
            open: Box::new(open),
        };
        Chain {
            base,
            deltas: Vec::new(),
        }
    }
}

struct CountedReader {
    file: File,
    read: Arc<AtomicU64>,
    _lock: Arc<File>,
}

impl Read for CountedReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read(buffer)?;
        self.read.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}

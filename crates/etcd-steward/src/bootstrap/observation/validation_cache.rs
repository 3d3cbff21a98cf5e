//! Remembers the last check of the data directory as long as no file there changes: a member that waits for
//! others must not read a large database again and again.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use etcd_storage::validate::Verdict;

/// The most files of a data directory whose check is cached. etcd never creates as many.
const MAX_FILES: usize = 10_000;

#[derive(Debug, Default)]
pub(in crate::bootstrap) struct ValidationCache {
    last: Option<(DataDirState, Verdict)>,
    /// The revision of the database in a damaged data directory, once the database has been checked too.
    pub(super) intact_revision: Option<i64>,
}

/// Everything that the check of a data directory depends on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::bootstrap) struct DataDirState {
    /// Whether etcd had ended cleanly, which decides how thorough the check is.
    clean_exit: bool,
    files: BTreeMap<PathBuf, FileState>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct FileState {
    inode: u64,
    size: u64,
    /// The change time in seconds and nanoseconds. Unlike the modification time, programs can't set it.
    ctime: (i64, i64),
}

impl DataDirState {
    /// Reads the state of all files in a data directory. `None` if the directory can't be read.
    pub(in crate::bootstrap) fn read(data_dir: &Path, clean_exit: bool) -> Option<Self> {
        let mut files = BTreeMap::new();
        if !fs::symlink_metadata(data_dir).ok()?.is_dir() {
            return None;
        }
        add_files(data_dir, &mut files).ok()?;
        Some(Self { clean_exit, files })
    }
}

fn add_files(folder: &Path, files: &mut BTreeMap<PathBuf, FileState>) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let metadata = fs::symlink_metadata(&path)?;
        if metadata.is_dir() {
            add_files(&path, files)?;
        }
        let state = FileState {
            inode: metadata.ino(),
            size: metadata.size(),
            ctime: (metadata.ctime(), metadata.ctime_nsec()),
        };
        files.insert(path, state);
        if files.len() > MAX_FILES {
            return Err(io::Error::other(
                "the data directory contains more files than etcd creates",
            ));
        }
    }
    Ok(())
}

impl ValidationCache {
    /// The result of the last check, if it was made in the same state.
    pub(in crate::bootstrap) fn get(&self, state: Option<&DataDirState>) -> Option<Verdict> {
        let (checked, verdict) = self.last.as_ref()?;
        (state == Some(checked)).then(|| verdict.clone())
    }

    /// Stores a result with the state from before the check. Results that don't depend on the files aren't
    /// stored.
    pub(in crate::bootstrap) fn set(&mut self, state: Option<DataDirState>, verdict: &Verdict) {
        let depends_on_files = match verdict {
            Verdict::Valid(_) | Verdict::Invalid { .. } | Verdict::Uninitialized => true,
            Verdict::Missing | Verdict::Locked | Verdict::Unknown { .. } => false,
        };
        self.intact_revision = None;
        self.last = state
            .filter(|_| depends_on_files)
            .map(|state| (state, verdict.clone()));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_result_is_valid_until_a_file_changes() {
        let dir = tempfile::tempdir().unwrap();
        let wal = dir.path().join("member/wal");
        fs::create_dir_all(&wal).unwrap();
        fs::write(wal.join("0.wal"), "log").unwrap();
        let damaged = Verdict::Invalid {
            reason: "byte 1".to_owned(),
        };
        let state = |clean_exit| DataDirState::read(dir.path(), clean_exit);
        let mut cache = ValidationCache::default();
        cache.set(state(false), &damaged);
        assert_eq!(cache.get(state(false).as_ref()), Some(damaged.clone()));
        assert_eq!(cache.get(state(true).as_ref()), None, "another kind of check");
        // File times advance in steps of some milliseconds.
        std::thread::sleep(Duration::from_millis(50));
        fs::write(wal.join("0.wal"), "goo").unwrap();
        assert_eq!(
            cache.get(state(false).as_ref()),
            None,
            "other content of the same size"
        );
        cache.set(state(false), &damaged);
        fs::write(wal.join("1.wal"), "").unwrap();
        assert_eq!(cache.get(state(false).as_ref()), None, "a new file");
        cache.set(state(false), &Verdict::Locked);
        assert_eq!(cache.get(state(false).as_ref()), None, "a lock is temporary");
        cache.set(DataDirState::read(&dir.path().join("none"), false), &damaged);
        assert_eq!(cache.get(None), None, "the state is unknown");
    }
}

//! A folder for temporary files in a place that other programs and stewards use too, such as `/tmp`.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

use tempfile::TempDir;

const PREFIX: &str = "etcd-steward-scratch-";
/// A file that a folder gets once it is locked. Without it, the folder may be that of a steward which starts at this moment.
const MARK: &str = "locked";

/// Removed when it is dropped. If the process is killed instead, its lock ends, and the next steward removes the folder.
#[derive(Debug)]
pub(super) struct Scratch {
    folder: TempDir,
    _lock: File,
}

impl Scratch {
    pub(super) fn new(parent: &Path) -> io::Result<Self> {
        fs::create_dir_all(parent)?;
        for entry in fs::read_dir(parent)?.flatten() {
            let is_scratch =
                entry.file_name().to_string_lossy().starts_with(PREFIX) && entry.path().join(MARK).exists();
            if is_scratch && File::open(entry.path()).is_ok_and(|folder| folder.try_lock().is_ok()) {
                // The folder of another user stays.
                let _ = fs::remove_dir_all(entry.path());
            }
        }
        let mut builder = tempfile::Builder::new();
        builder.prefix(PREFIX).permissions(Permissions::from_mode(0o700));
        let folder = builder.tempdir_in(parent)?;
        let lock = File::open(folder.path())?;
        // On a mount without locks, the folder stays unmarked, so that no other steward removes it.
        if lock.lock().is_ok() {
            File::create(folder.path().join(MARK))?;
        }
        Ok(Self { folder, _lock: lock })
    }

    pub(super) fn path(&self) -> &Path {
        self.folder.path()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_folders_of_dead_stewards_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let (dead, foreign) = (
            parent.path().join(format!("{PREFIX}x")),
            parent.path().join("full-1"),
        );
        let running = Scratch::new(parent.path()).unwrap();
        for folder in [&dead, &foreign] {
            fs::create_dir(folder).unwrap();
            File::create(folder.join(MARK)).unwrap();
        }
        let _next = Scratch::new(parent.path()).unwrap();
        assert!(!dead.exists());
        assert!(foreign.exists() && running.path().exists());
    }
}

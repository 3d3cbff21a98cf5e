//! `--wal-dir`: moves the write-ahead logs out of restored data directories, for an etcd that runs with that flag.
//!
//! The folder is often on another disk, so the logs are copied to a temporary folder beside it and compared with the
//! originals, and that folder is then renamed. A rename never replaces a folder that contains files. Until the rename
//! has succeeded, each data directory is complete with its own log.

use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{self, Path, PathBuf},
};

use etcd_storage::cluster::NewCluster;
use file_system::sync_folder;

use super::product::{Product, parent, work_folder_in};
use crate::cli::error::CliError;

/// Where a data directory has its log, unless etcd is told otherwise.
pub(super) const DEFAULT_WAL_DIR: &str = "member/wal";

/// The folder that `--wal-dir` names.
pub(super) struct WalDir(PathBuf);

impl WalDir {
    /// Fails if the folder can't take the logs. Creates nothing, because it may lie in `data_dir`, which must stay empty.
    pub(super) fn check(folder: &Path, data_dir: &Path) -> Result<Self, CliError> {
        let failed = || CliError::io(format!("restore the write-ahead log into {}", folder.display()));
        let folder = resolve(folder).map_err(failed())?;
        if resolve(data_dir).map_err(failed())?.starts_with(&folder) {
            return Err(CliError::Usage(
                "--wal-dir must neither be --data-dir, nor contain it".to_owned(),
            ));
        }
        check_free(&folder).map_err(failed())?;
        Ok(Self(folder))
    }

    /// Moves the logs of the restored data directories here. Blocks.
    pub(super) fn take_logs(&self, logs: &[Log]) -> Result<(), CliError> {
        let action = format!(
            "move the write-ahead log from {DEFAULT_WAL_DIR} to {} (the data is restored, but the log must \
             still be moved)",
            self.0.display()
        );
        self.move_logs(logs).map_err(CliError::io(action))
    }

    fn move_logs(&self, logs: &[Log]) -> io::Result<()> {
        if let [log] = logs
            && resolve(&log.source)? == resolve(&self.0.join(&log.subfolder))?
        {
            return Ok(());
        }
        fs::create_dir_all(parent(&self.0))?;
        let work = work_folder_in(parent(&self.0))?;
        for log in logs {
            copy_verified(&log.source, &work.path().join(&log.subfolder))?;
        }
        sync_folder(&File::open(&work)?)?;
        fs::rename(&work, &self.0)?;
        sync_folder(&File::open(parent(&self.0))?)?;
        logs.iter().try_for_each(|log| fs::remove_dir_all(&log.source))
    }
}

/// The log of a restored member.
pub(super) struct Log {
    source: PathBuf,
    /// Its place in the [`WalDir`]. Empty if it is the only log.
    subfolder: PathBuf,
}

impl Log {
    pub(super) fn all_of(product: Product<'_>, cluster: &NewCluster) -> Vec<Self> {
        let log = |folder: &Path, member: &str| Self {
            source: folder.join(member).join(DEFAULT_WAL_DIR),
            subfolder: member.into(),
        };
        match product {
            Product::Member(data_dir) => vec![log(data_dir, "")],
            Product::AllMembers(folder) => cluster
                .members()
                .iter()
                .map(|member| log(folder, member.name()))
                .collect(),
            Product::Snapshot(_) => Vec::new(),
        }
    }
}

/// Follows the links of a path that exists, because a rename wouldn't.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    fs::canonicalize(path).or_else(|_| path::absolute(path))
}

/// Checks that `folder` is empty or missing, and that it can be created.
fn check_free(folder: &Path) -> io::Result<()> {
    match fs::read_dir(folder).map(Iterator::count) {
        Ok(1..) => return Err(io::ErrorKind::DirectoryNotEmpty.into()),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let existing = parent(folder).ancestors().find(|path| path.exists());
    work_folder_in(existing.unwrap_or(folder))?.close()
}

fn copy_verified(source: &Path, target: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(target)?;
    for entry in fs::read_dir(source)? {
        let name = entry?.file_name();
        let (original, copy) = (source.join(&name), target.join(&name));
        // `fs::copy` would also set the mode, which some mounts refuse.
        let mut file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&copy)?;
        io::copy(&mut File::open(&original)?, &mut file)?;
        file.sync_all()?;
        if fs::read(&copy)? != fs::read(&original)? {
            return Err(io::Error::other("the copy of the log differs from the original"));
        }
    }
    sync_folder(&File::open(target)?)
}

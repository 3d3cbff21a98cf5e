//! A real file system on a loop device, which can lose power, fail, or fill up. Needs root, xfsprogs and e2fsprogs.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Write as _},
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use tempfile::NamedTempFile;

/// The image is sparse, so only what is written takes space.
const SIZE: u64 = 2 << 30;
const FILLER: &str = "filler";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileSystem {
    Ext4,
    Xfs,
}

/// What becomes of the changes that nobody has synced. The contents of files are lost either way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Journal {
    /// Renames and deletions are lost too.
    Lost,
    /// Renames and deletions survive, as after the file system's periodic commit.
    Committed,
}

/// A mounted file system. It is unmounted when this is dropped.
#[derive(Debug)]
pub struct Disk {
    image: NamedTempFile,
    mount_point: PathBuf,
}

impl Disk {
    pub fn mount(file_system: FileSystem, mount_point: &Path) -> Result<Self> {
        let image = NamedTempFile::with_prefix("druid-disk-")?;
        image.as_file().set_len(SIZE)?;
        match file_system {
            FileSystem::Ext4 => run("mkfs.ext4", &["-q", "-m", "0"], &[image.path()])?,
            FileSystem::Xfs => run("mkfs.xfs", &["-q"], &[image.path()])?,
        }
        let disk = Self {
            image,
            mount_point: mount_point.to_owned(),
        };
        disk.attach()?;
        Ok(disk)
    }

    pub fn path(&self) -> &Path {
        &self.mount_point
    }

    /// Makes all earlier changes durable.
    pub fn sync(&self) -> Result<()> {
        run("sync", &["--file-system"], &[self.path()])
    }

    /// Stops all writes to the device. Calls fail with `EIO` until [`Disk::reboot`].
    pub fn shut_down(&self, journal: Journal) -> Result<()> {
        // Without the mount, the command would shut down the machine's own file system.
        run("mountpoint", &[], &[self.path()])?;
        let command = match journal {
            Journal::Lost => "shutdown",
            Journal::Committed => "shutdown -f",
        };
        run("xfs_io", &["-x", "-c", command], &[self.path()])
    }

    /// Mounts the file system again, which drops the page cache and replays the journal. Its users must have been killed.
    pub fn reboot(&self) -> Result<()> {
        // The threads of a killed process may still be closing its files.
        retry(|| run("umount", &[], &[self.path()]))?;
        // A container that starts has a copy of each mount for a moment. Until that is gone, a mount would return the old
        // file system with its page cache.
        retry(|| {
            let devices = Command::new("losetup")
                .arg("--associated")
                .arg(self.image.path())
                .output()?;
            ensure!(
                devices.stdout.is_empty(),
                "another mount namespace still has the disk"
            );
            Ok(())
        })?;
        self.attach()
    }

    /// Takes all free space, until [`Disk::free`].
    pub fn fill(&self) -> Result<()> {
        let path = self.path().join(FILLER);
        let mut filler = File::options().create(true).append(true).open(&path)?;
        // Allocating is quicker than writing, but doesn't reach the last blocks.
        for length in ["512M", "64M", "8M", "1M"] {
            loop {
                let offset = filler.metadata()?.len().to_string();
                if run("fallocate", &["--offset", &offset, "--length", length], &[&path]).is_err() {
                    break;
                }
            }
        }
        Ok(write_until_full(&mut filler)?)
    }

    pub fn free(&self) -> Result<()> {
        Ok(fs::remove_file(self.path().join(FILLER))?)
    }

    /// Unmounts the file system, and leaves its files in the folder.
    pub fn keep_files(self) -> Result<()> {
        let (folder, copy) = (self.mount_point.clone(), self.mount_point.with_extension("kept"));
        run("cp", &["-a"], &[&folder, &copy])?;
        drop(self);
        Ok(fs::rename(copy, folder)?)
    }

    fn attach(&self) -> Result<()> {
        run("mount", &["-o", "loop"], &[self.image.path(), self.path()])
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = run("umount", &["--lazy"], &[self.path()]);
    }
}

fn retry(attempt: impl Fn() -> Result<()>) -> Result<()> {
    for _ in 0..300 {
        if attempt().is_ok() {
            return Ok(());
        }
        thread::sleep(Duration::from_millis(100));
    }
    attempt()
}

fn run(program: &str, options: &[&str], paths: &[&Path]) -> Result<()> {
    let output = Command::new(program).args(options).args(paths).output();
    let output = output.with_context(|| format!("start {program}"))?;
    ensure!(
        output.status.success(),
        "{program} {options:?} {paths:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

/// Writes to `filler` until its file system has no space left.
pub(crate) fn write_until_full(filler: &mut File) -> io::Result<()> {
    loop {
        match filler.write_all(&[1; 4096]) {
            Err(error) if error.kind() == ErrorKind::StorageFull => return Ok(()),
            written => written?,
        }
    }
}

//! A volume that can run out of space: a tmpfs, if this process may mount one.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, bail, ensure};
use nix::{sys::statvfs::statvfs, unistd::Uid};

use crate::volume;

/// More than a member needs. A tmpfs only takes as much memory as is used.
const SIZE: &str = "2g";

/// A tmpfs that is unmounted when this is dropped.
#[derive(Debug)]
pub(crate) struct Disk(PathBuf);

impl Disk {
    /// Mounts a tmpfs on a folder. Returns `None` if this process may not mount.
    pub(crate) fn mount(at: &Path) -> anyhow::Result<Option<Self>> {
        if !Uid::effective().is_root() {
            return Ok(None);
        }
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("mode=755,size={SIZE}"), "shaker"])
            .arg(at)
            .output()
            .context("mount")?;
        Ok(mounted.status.success().then(|| Self(at.to_owned())))
    }

    /// Shrinks the file system to what is used.
    pub(crate) fn fill(&self) -> anyhow::Result<()> {
        // More may be used before the new size applies: etcd allocates 64 MiB at once for a file of its log.
        for more in [0, 16, 256, 4096, 65536] {
            let stat = statvfs(&self.0)?;
            let used = stat.blocks() - stat.blocks_free() + more;
            if self.resize(&(used * stat.fragment_size()).to_string()).is_ok() {
                return Ok(());
            }
        }
        bail!("{} grows too fast to be full", self.0.display())
    }

    /// Gives the file system its first size again.
    pub(crate) fn restore_size(&self) -> anyhow::Result<()> {
        self.resize(SIZE)
    }

    fn resize(&self, size: &str) -> anyhow::Result<()> {
        let done = Command::new("mount")
            .args(["-o", &format!("remount,size={size}")])
            .arg(&self.0)
            .output()?;
        ensure!(
            done.status.success(),
            "remount of {} with {size}: {}",
            self.0.display(),
            String::from_utf8_lossy(&done.stderr)
        );
        Ok(())
    }

    /// Unmounts the file system, and leaves its files in the folder.
    pub(crate) fn keep_files(self) -> anyhow::Result<()> {
        let (at, aside) = (self.0.clone(), self.0.with_extension("kept"));
        volume::copy(&at, &aside)?;
        drop(self);
        fs::remove_dir(&at)?;
        Ok(fs::rename(aside, at)?)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // A killed etcd may still be exiting.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

//! A volume whose size is enforced.

use std::{fs::File, path::Path, process::Command};

use crate::disk::write_until_full;

/// A small tmpfs, which is unmounted when this is dropped.
pub struct SmallVolume(tempfile::TempDir);

impl SmallVolume {
    /// Needs root. The stage `unit` doesn't have that, so name a library's test `…_on_a_small_volume`.
    pub fn mount(bytes: u64) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mount = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={bytes}"), "test"])
            .arg(folder.path())
            .status();
        assert!(mount.unwrap().success(), "this process may not mount a volume");
        Self(folder)
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Writes a file that takes all space that is left.
    pub fn fill(file: &Path) {
        let mut file = File::create(file).unwrap();
        write_until_full(&mut file).unwrap();
    }
}

impl Drop for SmallVolume {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(self.path()).status();
    }
}

//! A volume that Linux has made read-only, as after an error of the disk.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::ensure;
use testkit::rig::{Rig, Setup};

/// A read-only view of a folder in its own place. It ends when this is dropped.
struct ReadOnly(PathBuf);

impl ReadOnly {
    fn mount(folder: &Path) -> anyhow::Result<Self> {
        let mount = |options: &str| {
            let mut mount = Command::new("mount");
            let status = mount.args(["-o", options]).args([folder, folder]).status()?;
            ensure!(status.success(), "mount with {options}: {status}");
            Ok(())
        };
        mount("bind")?;
        let mounted = Self(folder.to_owned());
        mount("remount,bind,ro")?;
        Ok(mounted)
    }
}

impl Drop for ReadOnly {
    fn drop(&mut self) {
        // A killed process may still be exiting.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[tokio::test]
async fn a_member_with_a_read_only_volume_waits() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::default()).await?;
    rig.members[2].kill();
    let volume = ReadOnly::mount(&rig.members[2].volume())?;
    rig.members[2].start()?;
    rig.wait_until("it reports the volume", async || {
        ensure!(rig.members[2].steward_log().contains("VolumeReadOnly"));
        Ok(())
    })
    .await?;
    rig.members[2].kill();
    drop(volume);
    rig.start_all()?;
    rig.wait_until_ready().await
}

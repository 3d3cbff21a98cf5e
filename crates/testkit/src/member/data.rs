//! Files of a member: its volume, its scratch space and its logs.

use std::{fs, path::PathBuf};

use serde_json::Value;

use super::Member;

impl Member {
    /// The data volume.
    pub fn volume(&self) -> PathBuf {
        self.folder.join("data")
    }

    /// etcd's data directory on the volume.
    pub fn data_dir(&self) -> PathBuf {
        self.volume().join("new.etcd")
    }

    /// The steward's scratch space.
    pub fn temp(&self) -> PathBuf {
        self.folder.join("temp")
    }

    /// Deletes everything on the volume, but not its folder, which may be a mount point.
    pub fn wipe_volume(&self) -> anyhow::Result<()> {
        for entry in fs::read_dir(self.volume())? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                fs::remove_dir_all(entry.path())?;
            } else {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    /// Deletes etcd's data directory, and keeps what else is on the volume.
    pub fn delete_data_dir(&self) -> anyhow::Result<()> {
        Ok(fs::remove_dir_all(self.data_dir())?)
    }

    /// Data directories that the steward has set aside on the volume.
    pub fn set_aside(&self) -> anyhow::Result<Vec<PathBuf>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(self.volume())? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with("new.aside-") {
                found.push(entry.path());
            }
        }
        Ok(found)
    }

    /// The launcher's record on the volume of how etcd last ended.
    pub fn exit_record(&self) -> anyhow::Result<Value> {
        let text = fs::read(self.volume().join("exit-record.json"))?;
        Ok(serde_json::from_slice(&text)?)
    }

    pub fn steward_log(&self) -> String {
        fs::read_to_string(self.folder.join("steward.log")).unwrap_or_default()
    }

    /// The log of the launcher and of etcd.
    pub fn launcher_log(&self) -> String {
        fs::read_to_string(self.folder.join("launcher.log")).unwrap_or_default()
    }

    /// The last lines of both logs, for error messages.
    pub fn log_tail(&self) -> String {
        let tail = |text: String| {
            let lines: Vec<_> = text.lines().collect();
            lines[lines.len().saturating_sub(12)..].join("\n")
        };
        let (steward, launcher) = (tail(self.steward_log()), tail(self.launcher_log()));
        format!(
            "--- {} steward:\n{steward}\n--- launcher and etcd:\n{launcher}\n",
            self.name
        )
    }
}

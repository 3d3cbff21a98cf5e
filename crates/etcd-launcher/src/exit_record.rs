//! How etcd last ended, recorded on the data volume. The launcher writes it, and the steward reads it.
//!
//! There are two files: `exit-record.json` is Druid's; `exit_code` is what etcd-wrapper wrote and read, kept
//! up to date so that a cluster can go back to it.

use std::{
    fs::{self, File},
    io,
    path::Path,
};

use file_system::space::is_out_of_space;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::files::replace;

/// Name of the record on the data volume, in JSON.
pub const FILE: &str = "exit-record.json";
/// Name of etcd-wrapper's record; it is there only after a clean exit.
pub const WRAPPER_FILE: &str = "exit_code";
/// What etcd-wrapper writes after a clean exit.
const WRAPPER_CLEAN: [&str; 2] = ["terminated", "interrupt"];

/// The state of etcd's last run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ExitRecord {
    pub state: ExitState,
    /// When the record was written.
    pub time: Timestamp,
    /// Exit code, unless a signal ended it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// Number of the signal that ended it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<i32>,
}

/// How etcd's last run ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExitState {
    /// It was started; if it doesn't run any more, its launcher was killed too.
    Running,
    /// It was asked to stop and did.
    Clean,
    /// It ended by itself, crashed, or was killed, before or after it was asked to stop.
    Unclean,
}

impl ExitRecord {
    /// A record with the current time, without exit code and signal.
    pub fn now(state: ExitState) -> Self {
        Self {
            state,
            time: Timestamp::now(),
            exit_code: None,
            signal: None,
        }
    }

    /// The record that etcd-wrapper's file stands for; `None` unless the exit was clean.
    pub fn from_wrapper(text: &str) -> Option<Self> {
        WRAPPER_CLEAN
            .contains(&text.trim())
            .then(|| Self::now(ExitState::Clean))
    }

    /// Records that etcd is being started. On a full volume, the old record is removed instead: etcd can still start on
    /// its data, and no record counts as an unclean exit.
    pub fn write_running(volume: &Path) -> io::Result<()> {
        match Self::now(ExitState::Running).write(volume) {
            Err(error) if is_out_of_space(&error) => {
                remove(&volume.join(FILE))?;
                file_system::sync_folder(&File::open(volume)?)
            }
            written => written,
        }
    }

    /// Writes both files durably.
    pub fn write(&self, volume: &Path) -> io::Result<()> {
        if self.state == ExitState::Clean {
            replace(&volume.join(WRAPPER_FILE), WRAPPER_CLEAN[0].as_bytes())?;
        } else {
            remove(&volume.join(WRAPPER_FILE))?;
        }
        replace(&volume.join(FILE), &serde_json::to_vec(self)?)
    }

    /// Whether etcd closed its database before it ended.
    pub fn is_clean(&self) -> bool {
        self.state == ExitState::Clean
    }
}

fn remove(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

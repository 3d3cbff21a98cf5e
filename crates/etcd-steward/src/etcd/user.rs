//! The stewards' own user in etcd, whose password comes from a Secret.
//!
//! The volume keeps the password that its database accepts. So whatever becomes of the Secret or the Etcd, the steward
//! can still log in, and set the new password. That password is Druid's own, and opens only this database. One that a user
//! has given may open more, so it is never written there.

use std::{fs, io, path::PathBuf};

use api::steward::auth::{STEWARD, STEWARD_PASSWORD};
use etcd_backup::etcd::Login;
use etcd_launcher::files;
use etcd_storage::{auth::WantedAuth, safe_path::SafePath};
use tokio::sync::watch;

use crate::volume::{self, VolumeError};

/// The bcrypt cost that etcd uses by default.
const BCRYPT_COST: u32 = 10;
/// The file on the volume in which 0.4.0 has kept the login of `spec.etcd.authSecretRef`: the user name and, after a line
/// end, the password.
const COPIED_LOGIN: &str = "etcd-login";
const MAX_FILE_BYTES: u64 = 4096;

#[derive(Debug, Clone, Default)]
pub struct StewardUser {
    /// `spec.etcd.authentication`.
    pub authentication: Option<bool>,
    /// Whether the administrator forbids making this user without a login.
    pub stays_locked_out: bool,
    /// The folder of the Secret.
    pub secret: PathBuf,
    pub volume: Option<PathBuf>,
    /// See [`Self::proven()`]. Clones share it.
    pub proven: watch::Sender<Option<Login>>,
}

impl StewardUser {
    /// The password that the user is to have. `None` unless authentication is to be on, and until it has reached the pod.
    pub fn wanted_password(&self) -> Option<String> {
        let read = || fs::read_to_string(self.secret.join(STEWARD_PASSWORD)).ok();
        self.authentication.filter(|is_on| *is_on).and_then(|_| read())
    }

    /// Whether restores set the authentication of the data.
    pub fn sets_auth(&self) -> bool {
        self.authentication == Some(false) || self.wanted_password().is_some()
    }

    /// The login that the member's database accepts now. `None` without authentication, and while etcd doesn't run.
    pub fn proven(&self) -> Option<Login> {
        self.proven.borrow().clone()
    }

    /// The logins on the volume.
    pub(super) fn kept_logins(&self) -> Vec<Login> {
        let own = self
            .read(STEWARD_PASSWORD)
            .map(|password| Login::password(STEWARD, password));
        own.into_iter().chain(self.copied_login()).collect()
    }

    /// The login of `spec.etcd.authSecretRef` that 0.4.0 has left on the volume.
    pub fn copied_login(&self) -> Option<Login> {
        let text = self.read(COPIED_LOGIN)?;
        let (user, password) = text.split_once('\n')?;
        Some(Login::password(user, password))
    }

    /// Removes that login, and the temporary files of writes that were interrupted. Their names begin the same.
    pub fn remove_copied_login(&self) -> Result<(), VolumeError> {
        let Some(folder) = &self.volume else {
            return Ok(());
        };
        for entry in fs::read_dir(folder).map_err(VolumeError::at("read", folder))? {
            let entry = entry.map_err(VolumeError::at("read", folder))?;
            if entry.file_name().to_string_lossy().starts_with(COPIED_LOGIN) {
                volume::remove(&entry.path())?;
            }
        }
        Ok(())
    }

    /// Records the password that the database accepts, or that none is needed.
    pub fn record(&self, password: Option<&str>) -> Result<(), VolumeError> {
        let is_new = self.read(STEWARD_PASSWORD).as_deref() != password;
        let Some(volume) = self.volume.as_ref().filter(|_| is_new) else {
            return Ok(());
        };
        let file = volume.join(STEWARD_PASSWORD);
        match password {
            Some(text) => files::replace(&file, text.as_bytes()).map_err(VolumeError::at("write", &file)),
            None => volume::remove(&file),
        }
    }

    fn read(&self, name: &str) -> Option<String> {
        SafePath::new(self.volume.as_ref()?, name)
            .read_text(MAX_FILE_BYTES)
            .ok()
    }

    /// The bcrypt hash of a password, as etcd stores it.
    pub fn hash(&self, password: &str) -> Result<String, VolumeError> {
        let hash = bcrypt::hash(password, BCRYPT_COST).map_err(io::Error::other);
        hash.map_err(VolumeError::at("hash the password in", &self.secret))
    }

    /// The authentication that a restore writes into the database, or `None` to keep that of the backup. A backup may
    /// be from before a change of `spec.etcd.authentication`, or of another Etcd.
    pub fn wanted_auth(&self) -> Result<Option<WantedAuth>, VolumeError> {
        let Some(password) = self.wanted_password() else {
            return Ok(self.sets_auth().then_some(WantedAuth::Off));
        };
        Ok(Some(WantedAuth::On {
            user: STEWARD.to_owned(),
            password: self.hash(&password)?,
        }))
    }
}

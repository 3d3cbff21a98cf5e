//! The file `recovery` on the data volume, with the UID of the recovery that the member has stopped for.
//!
//! A member with intact data usually starts even if the Kubernetes API is down. With this mark it waits for the API,
//! because the recovery may have replaced its cluster, and starting the old one would risk a split brain.

use std::{io, path::Path};

use etcd_launcher::files;
use etcd_storage::safe_path::SafePath;

use super::VolumeError;

const FILE: &str = "recovery";
/// In bytes.
const MAX_SIZE: u64 = 128;

/// The UID in the mark. Any container of the pod may have written the file, so its content must not be shown to users.
pub fn read(volume: &Path) -> Result<Option<String>, VolumeError> {
    match SafePath::new(volume, FILE).read_text(MAX_SIZE) {
        Ok(uid) => Ok(Some(uid)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(VolumeError::at("read", &volume.join(FILE))(error)),
    }
}

/// Whether the member has stopped for a recovery. A mark that can't be read counts too.
pub fn is_set(volume: &Path) -> bool {
    !matches!(read(volume), Ok(None))
}

pub fn write(volume: &Path, uid: &str) -> Result<(), VolumeError> {
    if read(volume).is_ok_and(|found| found.as_deref() == Some(uid)) {
        return Ok(());
    }
    let file = volume.join(FILE);
    files::replace(&file, uid.as_bytes()).map_err(VolumeError::at("write", &file))
}

pub fn remove(volume: &Path) -> Result<(), VolumeError> {
    super::remove(&volume.join(FILE))
}

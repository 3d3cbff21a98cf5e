//! Keeps full snapshots within the scratch space that the pod may use. The steward has to enforce the limit itself: an
//! `emptyDir` accepts writes beyond it, and the kubelet then evicts the pod.

use std::{fs, path::Path};

use crate::full::SPOOL_PREFIX;
pub use etcd_storage::scratch::pod_limit;
use etcd_storage::scratch::room_in_pod;
use tracing::warn;

use super::settings::BackupSettings;

/// The bytes that a full snapshot may take of the pod's limit. `None` if the volume has a size of its own.
pub(super) fn limit(settings: &BackupSettings) -> Option<u64> {
    settings.ephemeral_storage_limit.map(room_in_pod)
}

/// Removes the snapshots that a killed steward has left. The volume outlives its container.
pub fn remove_leftovers(folder: &Path) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(SPOOL_PREFIX)
            && let Err(error) = fs::remove_file(entry.path())
        {
            warn!(%error, file = %entry.path().display(), "failed to remove a temporary file");
        }
    }
}

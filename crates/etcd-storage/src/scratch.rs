//! How much temporary files may take. An `emptyDir` refuses no write: the kubelet evicts pods afterwards.

use std::{ops::ControlFlow, path::Path};

use file_system::space::{Disk, Files, Reserve};

use crate::assemble::{Error, OnProgress};

/// The launcher and the logs of both containers count as ephemeral storage too.
const RESERVED_BYTES: u64 = 128 << 20;

/// The lower of the two limits at which the kubelet evicts the pod. `None` for a scratch volume, which has
/// no limit of `ephemeral_storage`.
pub fn pod_limit(ephemeral_storage: Option<u64>, size_limit: Option<u64>) -> Option<u64> {
    // A kubelet that doesn't account for ephemeral storage reports 0.
    std::iter::once(ephemeral_storage?)
        .chain(size_limit)
        .filter(|limit| *limit > 0)
        .min()
}

/// What temporary files may take of a [`pod_limit`].
pub fn room_in_pod(limit: u64) -> u64 {
    limit - RESERVED_BYTES.min(limit / 2)
}

/// The bytes that may be added to a folder now, beside the [`Reserve`] of its disk.
pub fn room(folder: &Path) -> u64 {
    Disk::of(folder).map_or(u64::MAX, |disk| disk.room(Files::Temporary))
}

/// Runs work that writes temporary files into `folder`, and stops it when they reach the reserve of the disk.
pub fn within_reserve<T>(
    folder: &Path,
    on_progress: OnProgress<'_>,
    work: impl FnOnce(OnProgress<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    let reserve = Reserve::for_temporary_files(folder);
    let check = || {
        reserve
            .check(Disk::of(folder), 0)
            .map_err(Error::io("use temporary files in", folder))
    };
    check()?;
    let mut room = Ok(());
    let done = work(&mut |progress| match check() {
        Ok(()) => on_progress(progress),
        Err(error) => {
            room = Err(error);
            ControlFlow::Break(())
        }
    });
    room.and(done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_leave_room_for_the_rest_of_the_pod() {
        assert_eq!([1024, 16].map(|limit| room_in_pod(limit << 20) >> 20), [896, 8]);
    }
}

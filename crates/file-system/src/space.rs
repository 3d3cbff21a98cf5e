//! How much of a disk backups and temporary files leave free. They often share it with etcd, which exits if it can't
//! allocate its log, and with a kubelet, which evicts pods when a share of it is left.
//!
//! # Invariants
//!
//! - No write takes a disk across one of the usual thresholds of evictions, or into the room for etcd's log.
//! - The reserve never exceeds a quarter of the disk, so that a small volume of its own stays usable.
//! - A threshold that other data has already crossed refuses nothing: the next lower one applies.
//! - Temporary files have the lower reserve, so that backups can be read when their store is full.
//!
//! # Example
//!
//! On a disk of 100 GiB, a store stops at 16 GiB of free space, and temporary files at 11 GiB. If other data has left
//! only 8 GiB, both go on until 6 GiB are left.

use std::{error::Error, fs::File, io, iter, os::unix::fs::MetadataExt as _, path::Path, sync::OnceLock};

use nix::sys::statvfs::{Statvfs, fstatvfs, statvfs};

const GIB: u64 = 1 << 30;

/// The reserve that the user has chosen for this process, in place of the computed one.
static CHOSEN: OnceLock<u64> = OnceLock::new();

/// Makes all writes of this process leave `bytes` free, whatever the size of the disk. Only the first call counts.
pub fn choose_reserve(bytes: u64) {
    CHOSEN.get_or_init(|| bytes);
}

/// What is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Files {
    /// The objects of a store, which takes `own` bytes of the disk already.
    Stored {
        own: u64,
    },
    Temporary,
}

impl Files {
    /// The objects of a store. `own` measures the store, and is only called on a disk where that matters.
    pub fn stored(disk: Option<Disk>, own: impl FnOnce() -> io::Result<u64>) -> io::Result<Self> {
        let empty = Self::Stored { own: 0 };
        let is_tight = disk.is_some_and(|disk| {
            disk.thresholds(empty)
                .any(|threshold| threshold + 2 * disk.margin() > disk.available)
        });
        Ok(if is_tight {
            Self::Stored { own: own()? }
        } else {
            empty
        })
    }

    /// The kubelet's defaults for `imagefs.available` and `nodefs.available`, and what k3s and Gardener set for both. The
    /// kubelet deletes images only at 15 %, so healthy nodes come close to that, and must still take temporary files.
    fn eviction_percents(self) -> &'static [u64] {
        match self {
            Self::Stored { .. } => &[15, 10, 5, 0],
            Self::Temporary => &[10, 5, 0],
        }
    }
}

/// The bytes of a file system at one moment.
#[derive(Debug, Clone, Copy)]
pub struct Disk {
    pub size: u64,
    pub available: u64,
}

impl Disk {
    /// `None` if the file system doesn't tell its size, like some mounts of buckets.
    pub fn of(path: &Path) -> Option<Self> {
        Self::new(&statvfs(path).ok()?)
    }

    pub fn of_file(file: &File) -> Option<Self> {
        Self::new(&fstatvfs(file).ok()?)
    }

    fn new(disk: &Statvfs) -> Option<Self> {
        let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
        (disk.blocks() > 0).then(|| Self {
            size: bytes(disk.blocks()),
            available: bytes(disk.blocks_available()),
        })
    }

    /// The bytes that such files may add.
    pub fn room(self, files: Files) -> u64 {
        self.available.saturating_sub(self.reserve(files))
    }

    /// In bytes, the highest first.
    fn thresholds(self, files: Files) -> impl Iterator<Item = u64> {
        let percents = files.eviction_percents().iter();
        percents.map(move |percent| self.size / 100 * percent)
    }

    /// How far writes stay above a threshold, so that a little growth of other data causes no eviction.
    fn margin(self) -> u64 {
        (self.size / 50).min(GIB)
    }

    fn reserve(self, files: Files) -> u64 {
        CHOSEN
            .get()
            .copied()
            .unwrap_or_else(|| self.default_reserve(files))
    }

    fn default_reserve(self, files: Files) -> u64 {
        // A threshold only stops counting if the disk would be below it without the store too. Otherwise, a little growth
        // of other data would let a full store go on to the next threshold, and refill what evictions free.
        let without_store = match files {
            Files::Stored { own } => self.available.saturating_add(own),
            Files::Temporary => self.available,
        };
        let margin = self.margin();
        // Image garbage collection keeps healthy nodes just above a threshold. The whole margin would leave no room there.
        let above_next = self
            .thresholds(files)
            .find(|threshold| *threshold <= without_store)
            .map(|threshold| threshold + margin.min((without_store - threshold) / 2));
        above_next.unwrap_or(0).max(reserve_for_log(self.size))
    }
}

/// etcd allocates its log in files of 64 MB. A large disk keeps room for four.
pub fn reserve_for_log(disk_size: u64) -> u64 {
    (disk_size / 4).min(256 << 20)
}

/// The bytes that one piece of work leaves free. The reserve is set when the work starts: if it were derived again from
/// the disk that the work is filling, it would give way to each write.
#[derive(Debug, Clone, Copy)]
pub struct Reserve(u64);

impl Reserve {
    /// A disk of unknown size has no reserve: only a write can tell that it is full.
    pub fn new(disk: Option<Disk>, files: Files) -> Self {
        Self(disk.map_or(0, |disk| disk.reserve(files)))
    }

    pub fn for_temporary_files(folder: &Path) -> Self {
        Self::new(Disk::of(folder), Files::Temporary)
    }

    /// Fails with [`io::ErrorKind::StorageFull`] if so many more bytes would reach into the reserve.
    pub fn check(self, disk: Option<Disk>, bytes: u64) -> io::Result<()> {
        if disk.is_none_or(|disk| disk.available.saturating_sub(self.0) >= bytes.max(1)) {
            return Ok(());
        }
        let reserve = self.0.div_ceil(1 << 20);
        let cause = format!(
            "No space left apart from the {reserve} MiB that are reserved for etcd and the node (to change the \
             reserve, use --disk-reserve, or the variable DISK_RESERVE in spec.backup.env)"
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, cause))
    }
}

/// Whether two paths are known to be in one file system.
pub fn is_same_disk(one: &Path, other: &Path) -> bool {
    let device = |path: &Path| Some(path.metadata().ok()?.dev());
    device(one).is_some_and(|own| Some(own) == device(other))
}

/// Whether a write failed because the volume, or what may be used of it, is full.
pub fn is_out_of_space(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded)
}

/// Whether an error has come about because a disk has no space left.
pub fn ran_out_of_space(error: &(dyn Error + 'static)) -> bool {
    let mut causes = iter::successors(Some(error), |&error| error.source());
    causes.any(|cause| cause.downcast_ref().is_some_and(is_out_of_space))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_suits_small_and_large_disks() {
        // In MiB: size, available, and the room for a store and for temporary files.
        for (size, available, expected) in [
            (16, 16, [12, 12]),
            (260, 100, [35, 35]),
            (260, 20, [0, 0]),
            (10_000, 9_000, [7_300, 7_800]),
            (10_000, 1_600, [50, 400]),
            (10_000, 1_100, [50, 50]),
            (100_000, 14_000, [2_976, 2_976]),
            // A node of k3s.
            (100_000, 8_000, [1_976, 1_976]),
            (100_000, 1_000, [500, 500]),
            (100_000, 200, [0, 0]),
            (4_000_000, 600_500, [250, 199_476]),
            (4_000_000, 400_500, [250, 250]),
            (4_000_000, 320_000, [118_976, 118_976]),
            (4_000_000, 20_000, [18_976, 18_976]),
        ] {
            let disk = Disk {
                size: size << 20,
                available: available << 20,
            };
            let room = [Files::Stored { own: 0 }, Files::Temporary].map(|files| disk.room(files) >> 20);
            assert_eq!(room, expected, "{available} of {size}");
        }
    }

    #[test]
    fn a_large_disk_takes_small_files_wherever_other_data_has_left_it() {
        let size = 250 * GIB;
        for available in (GIB..size).step_by(100 << 20) {
            let disk = Disk { size, available };
            for files in [Files::Stored { own: 0 }, Files::Temporary] {
                let room = disk.room(files);
                assert!(room > 0, "{files:?} with {available} bytes");
                let is_crossed = |threshold| available > threshold && available - room < threshold;
                assert!(
                    !disk.thresholds(files).any(is_crossed),
                    "{files:?} with {available} bytes"
                );
            }
        }
    }

    #[test]
    fn the_reserve_does_not_give_way_to_the_work_that_fills_the_disk() {
        let disk = |available| {
            Some(Disk {
                size: 250 * GIB,
                available,
            })
        };
        let reserve = Reserve::new(disk(26 * GIB), Files::Temporary);
        assert!(reserve.check(disk(26 * GIB), 1 << 20).is_ok());
        assert!(reserve.check(disk(24 * GIB), 1 << 20).is_err());
    }

    #[test]
    fn a_store_that_has_filled_a_large_disk_stays_full_below_the_threshold() {
        let disk = Disk {
            size: 500 * GIB,
            available: 74 * GIB,
        };
        for (own, has_room) in [(0, true), (2 * GIB, false), (300 * GIB, false)] {
            let files = Files::stored(Some(disk), || Ok(own)).unwrap();
            assert_eq!(disk.room(files) > 0, has_room, "{own}");
        }
    }
}

//! The data volume: replaces etcd's data directory, and decides how long old data is kept.
//!
//! # Invariants
//!
//! - Old data is renamed, never overwritten, so that a person can still use it if the new data turns out to be worse.
//! - A swap is atomic: after a crash at any point, [`settle_swap`] leaves either the old data in place, or the new.
//! - The first copy that is moved aside is *protected* by a marker file until the member votes on its new data. Later
//!   copies come from failed attempts, and must not displace the only data that the member has voted on.
//! - Besides the protected copy, only the newest one is kept. Otherwise repeated failures would fill the volume.
//! - Links on the volume aren't followed. etcd's container can write to it, and must not be able to make the steward
//!   disclose or delete files in the steward's container.
//!
//! # Example
//!
//! A member rejoins. Its `new.etcd` becomes `new.aside-100`, which the marker `new.kept` names. Two attempts to join
//! fail, and their remains become `new.aside-160` and then `new.aside-220`, which deletes `new.aside-160`. The third
//! attempt succeeds, and the promotion to a voter removes the marker. Both copies stay until data is moved aside again,
//! or a restore needs the room.

pub mod contents;
pub mod exit_record;
pub mod identity;
pub mod recovery_mark;

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use etcd_launcher::files;
use etcd_storage::safe_path::SafePath;
use file_system::space::{self, Disk};
use jiff::Timestamp;
use process_basics::Backoff;
use reason_codes::Reason;
use tokio::time::sleep;
use tracing::{info, warn};

/// Size limit in bytes of the marker file, which contains a file name.
const MAX_MARKER_SIZE: u64 = 1024;

/// The bytes that a rehearsal or other work beside a running etcd has to leave free for etcd's WAL.
pub fn reserved_bytes(volume: &Path) -> u64 {
    reserve_of(Disk::of(volume).map_or(u64::MAX, |disk| disk.size))
}

/// This volume has a log however small it is, and etcd panics if it can't allocate the next file.
fn reserve_of(volume_size: u64) -> u64 {
    space::reserve_for_log(volume_size).max(64 << 20)
}

/// The free bytes beyond [`reserved_bytes`]; 0 if they aren't known.
pub fn spare_bytes(volume: &Path) -> u64 {
    let free = Disk::of(volume).map_or(0, |disk| disk.available);
    free.saturating_sub(reserved_bytes(volume))
}

/// Why an operation on the volume failed.
#[derive(Debug, thiserror::Error)]
#[error("failed to {action} {path}: {source}")]
pub struct VolumeError {
    /// A verb, such as `read`.
    pub action: &'static str,
    pub path: PathBuf,
    pub source: io::Error,
}

impl VolumeError {
    /// For `map_err`.
    pub(crate) fn at(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self {
            action,
            path: path.to_owned(),
            source,
        }
    }

    /// The reason in the member's condition.
    pub(crate) fn reason(&self) -> Reason {
        match self.source.kind() {
            io::ErrorKind::ReadOnlyFilesystem => Reason::VolumeReadOnly,
            _ => Reason::VolumeUnwritable,
        }
    }
}

/// Repeats a write until it succeeds. It is for records on which the next start relies, and which etcd doesn't wait
/// for: a disk that is full for a moment must not lose them.
pub(crate) async fn write_eventually(purpose: &str, mut write: impl FnMut() -> Result<(), VolumeError>) {
    let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(1));
    while let Err(error) = write() {
        warn!(%error, "failed to {purpose}, trying again");
        sleep(backoff.next_wait()).await;
    }
}

/// Moves the data directory aside as `<name>.aside-<seconds>`, unless it is empty. Deletes all earlier copies except
/// the protected one.
pub fn move_aside(data_dir: &Path) -> Result<(), VolumeError> {
    if let Some(kept) = rename_aside(data_dir)? {
        sync(volume_of(data_dir))?;
        remove_older_copies(data_dir, &kept);
    }
    Ok(())
}

/// The folder into which a restore writes, beside the data directory.
pub fn restored_path(data_dir: &Path) -> PathBuf {
    data_dir.with_extension("restored")
}

/// The name that restored data has during a swap.
fn incoming_path(data_dir: &Path) -> PathBuf {
    data_dir.with_extension("incoming")
}

/// Puts `new` in the place of the data directory, which is moved aside.
///
/// That takes two renames, and between them there is no data directory. So `new` first gets a name that announces the
/// swap, by which [`settle_swap`] tells a crash in between from lost data.
pub fn replace(data_dir: &Path, new: &Path) -> Result<(), VolumeError> {
    let incoming = incoming_path(data_dir);
    fs::rename(new, &incoming).map_err(VolumeError::at("rename", new))?;
    sync(volume_of(data_dir))?;
    let kept = rename_aside(data_dir)?;
    fs::rename(&incoming, data_dir).map_err(VolumeError::at("activate the restored data in", &incoming))?;
    sync(volume_of(data_dir))?;
    if let Some(kept) = kept {
        remove_older_copies(data_dir, &kept);
    }
    Ok(())
}

/// Completes an interrupted [`replace`] if the old data has left its place, and rolls it back otherwise. Idempotent.
///
/// Older copies stay until data is moved aside again, or a restore needs the room. Their names don't tell which one the
/// swap has made: the clock may have been set back, and a free name is used again.
pub fn settle_swap(data_dir: &Path) -> Result<(), VolumeError> {
    let incoming = incoming_path(data_dir);
    let is_interrupted = SafePath::in_trusted_parent(&incoming).exists();
    if !is_interrupted.map_err(VolumeError::at("look for", &incoming))? {
        return Ok(());
    }
    let place = if is_empty(data_dir)? {
        data_dir.to_owned()
    } else {
        restored_path(data_dir)
    };
    info!(to = %place.display(), "moving restored data into place after an interruption");
    remove(&place)?;
    fs::rename(&incoming, &place).map_err(VolumeError::at("rename", &incoming))?;
    sync(volume_of(data_dir))
}

/// Renames the data directory, and protects it unless another copy is protected. Returns the two copies to keep, the
/// protected one and the new one, which may be the same. `None` if there was no data.
fn rename_aside(data_dir: &Path) -> Result<Option<[PathBuf; 2]>, VolumeError> {
    if is_empty(data_dir)? {
        return Ok(None);
    }
    let aside = new_copy(data_dir);
    let protected = match protected_copy(data_dir)? {
        Some(protected) => protected,
        None => write_marker(data_dir, &aside)?,
    };
    info!(from = %data_dir.display(), to = %aside.display(), "moving old data aside");
    fs::rename(data_dir, &aside).map_err(VolumeError::at("move aside", data_dir))?;
    Ok(Some([protected, aside]))
}

/// An unused name for the next copy: with the current second, or the next one that is free.
fn new_copy(data_dir: &Path) -> PathBuf {
    let mut second = Timestamp::now().as_second();
    loop {
        let copy = data_dir.with_extension(format!("aside-{second}"));
        if fs::symlink_metadata(&copy).is_err() {
            return copy;
        }
        second += 1;
    }
}

fn remove_older_copies(data_dir: &Path, kept: &[PathBuf]) {
    if let Err(error) = remove_copies_except(data_dir, kept) {
        warn!(%error, "failed to delete older data that was moved aside");
    }
}

/// Deletes all copies that were moved aside, except the protected one. Returns whether it has deleted any.
pub fn make_room(data_dir: &Path) -> Result<bool, VolumeError> {
    let protected = protected_copy(data_dir)?;
    remove_copies_except(data_dir, protected.as_slice())
}

/// Ends the protection of the data that was moved aside. To be called once the member votes on its new data.
pub fn remove_marker(data_dir: &Path) -> Result<(), VolumeError> {
    remove(&marker_path(data_dir))
}

fn sync(folder: &Path) -> Result<(), VolumeError> {
    let synced = File::open(folder).and_then(|folder| file_system::sync_folder(&folder));
    synced.map_err(VolumeError::at("sync", folder))
}

/// The marker file, which names the copy that is kept until the member votes.
fn marker_path(data_dir: &Path) -> PathBuf {
    data_dir.with_extension("kept")
}

fn volume_of(data_dir: &Path) -> &Path {
    data_dir.parent().unwrap_or_else(|| Path::new("."))
}

/// The copy that the marker names. The marker is written before the data is moved, so the copy may not exist.
pub fn protected_copy(data_dir: &Path) -> Result<Option<PathBuf>, VolumeError> {
    let marker = marker_path(data_dir);
    match SafePath::in_trusted_parent(&marker).read_text(MAX_MARKER_SIZE) {
        Ok(name) => {
            let copy = data_dir.with_file_name(name.trim());
            if !is_copy(data_dir, &copy) || copy.parent() != data_dir.parent() {
                return Ok(None);
            }
            let exists = SafePath::in_trusted_parent(&copy).exists();
            let exists = exists.map_err(VolumeError::at("look for", &copy))?;
            Ok(exists.then_some(copy))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(VolumeError::at("read", &marker)(error)),
    }
}

fn write_marker(data_dir: &Path, copy: &Path) -> Result<PathBuf, VolumeError> {
    let marker = marker_path(data_dir);
    let name = copy.file_name().unwrap_or_default().as_encoded_bytes();
    files::replace(&marker, name).map_err(VolumeError::at("write", &marker))?;
    Ok(copy.to_owned())
}

pub fn is_empty(data_dir: &Path) -> Result<bool, VolumeError> {
    // A link isn't followed: it counts as data.
    match fs::symlink_metadata(data_dir) {
        Ok(found) if !found.is_dir() => return Ok(false),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
        _ => {}
    }
    let mut entries = fs::read_dir(data_dir).map_err(VolumeError::at("read", data_dir))?;
    Ok(entries.next().is_none())
}

/// Whether a path is named like data that was moved aside.
fn is_copy(data_dir: &Path, path: &Path) -> bool {
    let stem = data_dir.file_stem().unwrap_or_default().to_string_lossy();
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let seconds = name
        .strip_prefix(&*stem)
        .and_then(|rest| rest.strip_prefix(".aside-"));
    matches!(seconds.map(str::parse::<i64>), Some(Ok(_)))
}

/// Replaces a file in one step, without following a link at `path`. It isn't synced: this is for files that end with the pod.
pub(crate) fn replace_file(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = tempfile::NamedTempFile::new_in(path.parent().unwrap_or_else(|| Path::new(".")))?;
    io::Write::write_all(&mut file, content)?;
    Ok(file.persist(path).map(drop)?)
}

/// Removes a file, a link, or a folder with its content, if it exists. Links aren't followed.
pub(crate) fn remove(path: &Path) -> Result<(), VolumeError> {
    let removed = match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(VolumeError::at("remove", path)(error)),
        _ => Ok(()),
    }
}

/// Deletes all copies that aren't in `kept`. Returns whether it has deleted any.
fn remove_copies_except(data_dir: &Path, kept: &[PathBuf]) -> Result<bool, VolumeError> {
    let volume = volume_of(data_dir);
    let mut has_removed = false;
    for entry in fs::read_dir(volume).map_err(VolumeError::at("read", volume))? {
        let path = entry.map_err(VolumeError::at("read", volume))?.path();
        if is_copy(data_dir, &path) && !kept.contains(&path) {
            info!(path = %path.display(), "deleting old data that was moved aside before");
            remove(&path)?;
            has_removed = true;
        }
    }
    Ok(has_removed)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A volume whose data directories contain one file each, which says where they came from.
    struct Volume(tempfile::TempDir);

    impl Volume {
        fn data_dir(&self) -> PathBuf {
            self.0.path().join("new.etcd")
        }

        fn write_data(&self, content: &str) {
            fs::create_dir_all(self.data_dir()).unwrap();
            fs::write(self.data_dir().join("content"), content).unwrap();
        }

        /// Writes data, and moves it aside.
        fn move_aside(&self, content: &str) {
            self.write_data(content);
            move_aside(&self.data_dir()).unwrap();
        }

        fn copies(&self) -> Vec<PathBuf> {
            let entries = fs::read_dir(self.0.path()).unwrap();
            let paths = entries.map(|entry| entry.unwrap().path());
            paths
                .filter(|path| path.to_string_lossy().contains("new.aside-"))
                .collect()
        }

        fn copied_contents(&self) -> Vec<String> {
            let copies = self.copies();
            let contents = copies
                .iter()
                .map(|copy| fs::read_to_string(copy.join("content")).unwrap());
            let mut contents: Vec<_> = contents.collect();
            contents.sort();
            contents
        }
    }

    /// What failed starts leave behind must neither replace the data of the last voter nor fill the volume.
    #[test]
    fn keeps_the_last_voters_data_until_the_member_votes_again() {
        let volume = Volume(tempfile::tempdir().unwrap());
        move_aside(&volume.data_dir()).unwrap();
        for content in ["voted", "left a", "left b", "left c"] {
            volume.move_aside(content);
        }
        assert_eq!(volume.copied_contents(), ["left c", "voted"]);
        remove_marker(&volume.data_dir()).unwrap();
        remove_marker(&volume.data_dir()).unwrap();
        assert_eq!(
            volume.copied_contents(),
            ["left c", "voted"],
            "nothing newer has come"
        );
        volume.move_aside("voted later");
        assert_eq!(volume.copied_contents(), ["voted later"]);
    }

    #[test]
    fn replaces_data_several_times_within_a_second() {
        let volume = Volume(tempfile::tempdir().unwrap());
        let new = volume.0.path().join("new.restored");
        for content in ["voted", "restored a", "restored b", "restored c"] {
            fs::create_dir(&new).unwrap();
            fs::write(new.join("content"), content).unwrap();
            replace(&volume.data_dir(), &new).unwrap();
            let replaced = fs::read_to_string(volume.data_dir().join("content"));
            assert_eq!(replaced.unwrap(), content);
        }
        assert_eq!(volume.copied_contents(), ["restored b", "voted"]);
    }

    #[test]
    fn an_interrupted_swap_ends_with_the_old_data_or_the_new() {
        for (was_moved_aside, expected) in [(false, "old"), (true, "new")] {
            let volume = Volume(tempfile::tempdir().unwrap());
            let data_dir = volume.data_dir();
            for (folder, content) in [(&data_dir, "old"), (&incoming_path(&data_dir), "new")] {
                fs::create_dir(folder).unwrap();
                fs::write(folder.join("content"), content).unwrap();
            }
            if was_moved_aside {
                move_aside(&data_dir).unwrap();
            }
            for _ in 0..2 {
                settle_swap(&data_dir).unwrap();
                assert_eq!(fs::read_to_string(data_dir.join("content")).unwrap(), expected);
                assert_eq!(restored_path(&data_dir).exists(), !was_moved_aside);
            }
        }
    }

    /// The marker is written before the rename, so a crash in between leaves a marker that names no copy.
    #[test]
    fn ignores_a_marker_without_data() {
        let volume = Volume(tempfile::tempdir().unwrap());
        fs::write(marker_path(&volume.data_dir()), "new.aside-1").unwrap();
        for content in ["voted", "left a", "left b"] {
            volume.move_aside(content);
        }
        assert_eq!(volume.copied_contents(), ["left b", "voted"]);
    }

    #[test]
    fn follows_no_links_and_ignores_invalid_markers() {
        let (volume, other) = (Volume(tempfile::tempdir().unwrap()), tempfile::tempdir().unwrap());
        fs::write(other.path().join("content"), "others").unwrap();
        std::os::unix::fs::symlink(other.path(), volume.data_dir()).unwrap();
        for name in ["../../x", "new.etcd", "/etc", "new.aside-1/.."] {
            fs::write(marker_path(&volume.data_dir()), name).unwrap();
            assert_eq!(protected_copy(&volume.data_dir()).unwrap(), None, "{name}");
        }
        move_aside(&volume.data_dir()).unwrap();
        assert!(
            fs::symlink_metadata(volume.data_dir())
                .is_err_and(|error| error.kind() == io::ErrorKind::NotFound),
            "it is still there"
        );
        for copy in volume.copies() {
            remove(&copy).unwrap();
        }
        assert!(volume.copies().is_empty() && other.path().join("content").exists());
        let marker = marker_path(&volume.data_dir());
        fs::remove_file(&marker).unwrap();
        std::os::unix::fs::symlink(other.path().join("content"), &marker).unwrap();
        let error = protected_copy(&volume.data_dir()).unwrap_err().to_string();
        assert!(error.contains("is a link"), "{error}");
    }

    #[test]
    fn the_reserve_leaves_room_for_work_on_a_small_volume() {
        let reserves = [200, 256, 512, 1024, 16_384].map(|size| reserve_of(size << 20) >> 20);
        assert_eq!(reserves, [64, 64, 128, 256, 256]);
    }

    #[test]
    fn leaves_other_files_and_empty_data_directories_alone() {
        let volume = Volume(tempfile::tempdir().unwrap());
        let others = ["new.aside-by-hand", "other.aside-1", "new.restored"];
        for name in others {
            fs::create_dir(volume.0.path().join(name)).unwrap();
        }
        fs::create_dir(volume.data_dir()).unwrap();
        move_aside(&volume.data_dir()).unwrap();
        assert!(volume.data_dir().exists(), "an empty directory isn't moved");
        volume.write_data("voted");
        move_aside(&volume.data_dir()).unwrap();
        assert!(others.iter().all(|name| volume.0.path().join(name).exists()));
    }
}

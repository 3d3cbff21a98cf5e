//! Reads how etcd last ended, to choose between a quick and a complete check of the data directory. The
//! launcher writes it to the data volume.

use std::{io, path::Path};

use etcd_launcher::exit_record::{ExitRecord, FILE, WRAPPER_FILE};
use etcd_storage::safe_path::SafePath;

/// Bytes that are read at the most; a record has about 100.
const MAX_SIZE: u64 = 4096;

/// The record; `None` when there is none or it can't be parsed, which counts as an unclean exit.
pub fn read(volume: &Path) -> Option<ExitRecord> {
    match SafePath::new(volume, FILE).read(MAX_SIZE) {
        Ok(text) => return serde_json::from_slice(&text).ok(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(_) => return None,
    }
    let text = SafePath::new(volume, WRAPPER_FILE).read_text(MAX_SIZE).ok()?;
    ExitRecord::from_wrapper(&text)
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use etcd_launcher::exit_record::ExitState;
    use testkit::small_volume::SmallVolume;

    use super::*;

    /// etcd can run on a full volume: it may only have to be compacted.
    #[test]
    fn a_start_without_room_leaves_no_clean_exit_on_a_small_volume() {
        let volume = SmallVolume::mount(4 << 20);
        ExitRecord::now(ExitState::Clean).write(volume.path()).unwrap();
        assert!(read(volume.path()).unwrap().is_clean());
        // Otherwise deleting this file would free the space for the new record.
        fs::remove_file(volume.path().join(WRAPPER_FILE)).unwrap();
        SmallVolume::fill(&volume.path().join("data"));
        ExitRecord::write_running(volume.path()).unwrap();
        assert_eq!(read(volume.path()), None);
    }

    #[test]
    fn only_a_recorded_clean_exit_is_clean() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(read(dir.path()), None);
        for (state, clean) in [
            (ExitState::Clean, true),
            (ExitState::Running, false),
            (ExitState::Unclean, false),
        ] {
            ExitRecord::now(state).write(dir.path()).unwrap();
            assert_eq!(read(dir.path()).unwrap().is_clean(), clean, "{state:?}");
            assert_eq!(dir.path().join(WRAPPER_FILE).exists(), clean);
        }
        fs::write(dir.path().join(FILE), "{").unwrap();
        assert_eq!(read(dir.path()), None);
    }

    /// The etcd container can write to the volume too: a pipe must not block the steward, nor a link lead it
    /// elsewhere.
    #[test]
    fn links_and_pipes_are_not_read() {
        let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        ExitRecord::now(ExitState::Clean).write(other.path()).unwrap();
        for file in [FILE, WRAPPER_FILE] {
            symlink(other.path().join(file), dir.path().join(file)).unwrap();
            assert_eq!(read(dir.path()), None, "{file}");
            fs::remove_file(dir.path().join(file)).unwrap();
            nix::unistd::mkfifo(&dir.path().join(file), nix::sys::stat::Mode::S_IRWXU).unwrap();
            assert_eq!(read(dir.path()), None, "{file}");
            fs::remove_file(dir.path().join(file)).unwrap();
        }
        fs::write(dir.path().join(FILE), vec![b' '; 5000]).unwrap();
        assert_eq!(read(dir.path()), None);
        symlink(other.path(), dir.path().join(WRAPPER_FILE)).unwrap();
        ExitRecord::now(ExitState::Running).write(dir.path()).unwrap();
        assert!(read(dir.path()).is_some() && other.path().join(FILE).exists());
    }

    #[test]
    fn reads_the_file_of_etcd_wrapper() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(WRAPPER_FILE), "interrupt\n").unwrap();
        assert!(read(dir.path()).unwrap().is_clean());
        fs::write(dir.path().join(WRAPPER_FILE), "exit status 1").unwrap();
        assert_eq!(read(dir.path()), None);
    }
}

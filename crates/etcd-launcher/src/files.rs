//! Durable writes.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
    time::Duration,
};

/// Ends the names of temporary files.
const TEMPORARY_SUFFIX: &str = ".tmp";
/// A temporary file of this age has no writer any more. A younger one may be that of a concurrent write.
const LEFTOVER_AGE: Duration = Duration::from_hours(1);

/// Writes a file beside its final name, syncs it and renames it, so that a crash leaves either the old or the
/// new content.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    use io::ErrorKind::{PermissionDenied, ReadOnlyFilesystem, StorageFull};
    replace_with_temporary(path, content).map_err(|error| match error.kind() {
        // The error names the temporary file, which has another name each time.
        kind @ (PermissionDenied | ReadOnlyFilesystem | StorageFull) => kind.into(),
        _ => error,
    })
}

fn replace_with_temporary(path: &Path, content: &[u8]) -> io::Result<()> {
    let folder = path.parent().unwrap_or_else(|| Path::new("."));
    let prefix = path.file_name().unwrap_or_default();
    // A leftover that stays is no reason to fail the write.
    let _ = remove_leftovers(folder, prefix);
    let mut file = tempfile::Builder::new()
        .prefix(prefix)
        .suffix(TEMPORARY_SUFFIX)
        .tempfile_in(folder)?;
    file.write_all(content)?;
    file.as_file().sync_all()?;
    file.persist(path).map_err(|error| error.error)?;
    file_system::sync_folder(&File::open(folder)?)
}

/// Removes the temporary files of writers that were killed. Each has another name, so they would add up.
fn remove_leftovers(folder: &Path, prefix: &OsStr) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().into_encoded_bytes();
        if name.starts_with(prefix.as_encoded_bytes())
            && name.ends_with(TEMPORARY_SUFFIX.as_bytes())
            && entry
                .metadata()?
                .modified()?
                .elapsed()
                .is_ok_and(|age| age > LEFTOVER_AGE)
        {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn a_write_removes_what_a_year_of_killed_writers_has_left() {
        let folder = tempfile::tempdir().unwrap();
        let leave = |name: &str, days: u64| {
            let file = File::create(folder.path().join(name)).unwrap();
            file.set_modified(SystemTime::now() - Duration::from_hours(days * 24))
                .unwrap();
        };
        for days in 0..365 {
            leave(&format!("record{days:06}.tmp"), days);
        }
        leave("other.tmp", 365);
        leave("record.copy", 365);
        replace(&folder.path().join("record"), b"new").unwrap();
        let entries = fs::read_dir(folder.path()).unwrap();
        let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(names, ["other.tmp", "record", "record.copy", "record000000.tmp"]);
    }
}

//! Copies and damages the volumes of members that don't run.

use std::{
    fs::File,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, ensure};

use crate::schedule::DataPart;

/// Copies a folder with all that is in it.
pub(crate) fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    let status = Command::new("cp").arg("-a").arg(from).arg(to).status()?;
    ensure!(status.success(), "cp -a {} {}", from.display(), to.display());
    Ok(())
}

/// Overwrites 512 bytes in the data directory. Fails if the file doesn't exist.
pub(crate) fn corrupt(data_dir: &Path, part: DataPart) -> anyhow::Result<()> {
    let db = data_dir.join("member/snap/db");
    let (file, offset) = match part {
        DataPart::Page => {
            let size = db.metadata()?.len();
            (db, size / 2 / 4096 * 4096)
        }
        // The first of two meta pages. Either may be the valid one.
        DataPart::MetaPage => (db, 0),
        DataPart::WriteAheadLog => {
            let log = newest_log(&data_dir.join("member/wal"))?;
            (log, 4096)
        }
    };
    let file = File::options().write(true).open(file)?;
    Ok(file.write_all_at(&[0xA5; 512], offset)?)
}

fn newest_log(folder: &Path) -> anyhow::Result<PathBuf> {
    let mut logs: Vec<_> = folder
        .read_dir()?
        .map(|entry| Ok(entry?.path()))
        .collect::<anyhow::Result<_>>()?;
    logs.retain(|path| path.extension().is_some_and(|extension| extension == "wal"));
    logs.sort();
    logs.pop().context("a write-ahead log")
}

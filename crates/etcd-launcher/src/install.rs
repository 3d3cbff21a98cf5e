//! `install`: copies this program to a folder that the etcd container shares. etcd's image is the user's
//! choice, and has no launcher.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use anyhow::Context as _;

/// Flags of `install`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Folder to copy the program to.
    folder: PathBuf,
}

/// Copies the program beside its final name first, so that a truncated one is never run.
pub fn run(args: &Args, name: &str) -> anyhow::Result<()> {
    copy_to(&args.folder.join(name))
        .with_context(|| format!("install the launcher in {}", args.folder.display()))
}

fn copy_to(program: &Path) -> io::Result<()> {
    let new = program.with_extension("new");
    fs::copy("/proc/self/exe", &new)?;
    fs::set_permissions(&new, fs::Permissions::from_mode(0o755))?;
    File::open(&new)?.sync_all()?;
    fs::rename(&new, program)
}

//! `install`: copies this program to a folder that the etcd container shares. etcd's image is the user's
//! choice, and has no launcher.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use anyhow::Context as _;

use crate::HOSTS_MARKER;

const CA_BUNDLE: &str = "/etc/ssl/certs/ca-certificates.crt";

/// Flags of `install`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Folder to copy the program to.
    folder: PathBuf,
    /// Also copy this image's trusted CAs, if it has any, to this folder.
    #[arg(long, value_name = "FOLDER")]
    ca_folder: Option<PathBuf>,
    /// Also copy this hosts file to `hosts` in the folder, so that the steward can add entries.
    #[arg(long, value_name = "FILE")]
    hosts: Option<PathBuf>,
}

/// Copies the program beside its final name first, so that a truncated one is never run.
pub fn run(args: &Args, name: &str) -> anyhow::Result<()> {
    if let Some(folder) = args.ca_folder.as_ref().filter(|_| Path::new(CA_BUNDLE).exists()) {
        fs::create_dir_all(folder)
            .and_then(|()| copy(CA_BUNDLE, &folder.join("ca-certificates.crt"), 0o644))
            .with_context(|| format!("failed to copy {CA_BUNDLE} to {}", folder.display()))?;
    }
    if let Some(hosts) = &args.hosts {
        // The file is written in place and not renamed, because the kubelet keeps its mounts of it when a pod's sandbox
        // is created again.
        fs::read_to_string(hosts)
            .and_then(|text| fs::write(args.folder.join("hosts"), text + HOSTS_MARKER))
            .with_context(|| format!("failed to copy {} to {}", hosts.display(), args.folder.display()))?;
    }
    copy_to(&args.folder.join(name))
        .with_context(|| format!("failed to install {name} in {}", args.folder.display()))
}

fn copy_to(program: &Path) -> io::Result<()> {
    let new = program.with_extension("new");
    copy("/proc/self/exe", &new, 0o755)?;
    fs::rename(&new, program)
}

/// Copies and syncs a file. `fs::copy` would fail on a mount that refuses `chmod`.
fn copy(from: &str, to: &Path, mode: u32) -> io::Result<()> {
    let mut file = File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(mode)
        .open(to)?;
    io::copy(&mut File::open(from)?, &mut file)?;
    // The umask may have removed rights that etcd's user needs.
    file_system::unless_fixed_by_mount(file.set_permissions(fs::Permissions::from_mode(mode)))?;
    file.sync_all()
}

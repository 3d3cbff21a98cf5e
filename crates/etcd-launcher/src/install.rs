//! `install`: copies this program to a folder that the etcd container shares. etcd's image is the user's
//! choice, and has no launcher.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::PermissionsExt as _,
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
    /// Also copy this hosts file to `hosts` in the folder, for the steward to add to.
    #[arg(long, value_name = "FILE")]
    hosts: Option<PathBuf>,
}

/// Copies the program beside its final name first, so that a truncated one is never run.
pub fn run(args: &Args, name: &str) -> anyhow::Result<()> {
    if let Some(folder) = args.ca_folder.as_ref().filter(|_| Path::new(CA_BUNDLE).exists()) {
        fs::create_dir_all(folder)
            .and_then(|()| fs::copy(CA_BUNDLE, folder.join("ca-certificates.crt")))
            .with_context(|| format!("copy {CA_BUNDLE} to {}", folder.display()))?;
    }
    if let Some(hosts) = &args.hosts {
        // The file is written in place and not renamed, because the kubelet keeps its mounts of it when a pod's sandbox
        // is created again.
        fs::read_to_string(hosts)
            .and_then(|text| fs::write(args.folder.join("hosts"), text + HOSTS_MARKER))
            .with_context(|| format!("copy {} to {}", hosts.display(), args.folder.display()))?;
    }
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

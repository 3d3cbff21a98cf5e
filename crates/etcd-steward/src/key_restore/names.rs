//! Keeps the names of keys from the last restore in a file of the pod, for `druidctl keys restore`. They may be secrets,
//! so the task's status has only their numbers.

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use api::steward::{KeyNames, path};
use etcd_storage::safe_path::SafePath;
use restore_preview::Preview;

use crate::volume::replace_file;

/// Enough for the names of all objects of a restore.
const MAX_BYTES: u64 = 32 << 20;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The steward's socket for the launcher.
    #[arg(long, default_value = path::SOCKET)]
    socket: PathBuf,
}

/// The file lies beside the launcher's socket.
pub fn file(socket: &Path) -> PathBuf {
    socket.with_file_name("key-names.json")
}

pub(crate) fn keep(file: &Path, request_id: String, keys: &Preview) -> io::Result<()> {
    let names = KeyNames {
        request_id,
        created: keys.created.names.clone(),
        overwritten: keys.overwritten.names.clone(),
        repaired: keys.repaired.names.clone(),
        deleted: keys.deleted.names.clone(),
        different: keys.different.names.clone(),
        leased: keys.leased.names.clone(),
        changed: keys.changed.names.clone(),
        problems: keys.problems.names.clone(),
    };
    replace_file(file, &serde_json::to_vec(&names)?)
}

/// Prints the [`KeyNames`], or nothing if the steward has restored no keys.
pub fn print(args: &Args) -> io::Result<()> {
    match SafePath::in_trusted_parent(&file(&args.socket)).read(MAX_BYTES) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        names => io::stdout().write_all(&[&names?[..], b"\n"].concat()),
    }
}

//! What `restore` makes: the data directory of a member, those of all members, or a snapshot file.
//!
//! The source is read once, into one data directory. The other products are made of its database, so all members begin with
//! the same state. They are written beside their place, and get their name only when they are complete.

use std::{
    fs::{self, File, Permissions},
    io::{self, Read as _, Write as _},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use etcd_storage::{
    assemble::History,
    checksum::Sha256,
    full::IntegrityOverrides,
    object::RestoreTarget,
    restore::{Options, restore},
};
use snapstore::Encryption;
use tempfile::{TempDir, TempPath};

use crate::cli::{error::CliError, interrupt::Interrupt, packing};

const DATABASE: &str = "member/snap/db";

#[derive(Debug, Clone, Copy)]
pub(super) enum Product<'a> {
    Member(&'a Path),
    /// A folder with a data directory for each member.
    AllMembers(&'a Path),
    Snapshot(&'a Path),
}

/// The place of a product while it is made.
pub(super) enum Workspace {
    /// The engine itself writes a single data directory beside its place.
    Member(PathBuf),
    AllMembers {
        work: TempDir,
        folder: PathBuf,
    },
    Snapshot {
        work: TempDir,
        file: PathBuf,
    },
}

impl Product<'_> {
    /// Fails at once if the place is taken.
    pub(super) fn prepare(self) -> Result<Workspace, CliError> {
        let prepare = |path: &Path, is_free: bool| {
            let failed = CliError::io(format!("restore into {}", path.display()));
            if !is_free {
                return Err(failed(io::ErrorKind::AlreadyExists.into()));
            }
            fs::create_dir_all(parent(path))
                .and_then(|()| work_folder_in(parent(path)))
                .map_err(failed)
        };
        Ok(match self {
            Self::Member(path) => Workspace::Member(path.to_owned()),
            Self::AllMembers(path) => Workspace::AllMembers {
                work: prepare(path, !path.exists() || is_empty_folder(path))?,
                folder: path.to_owned(),
            },
            Self::Snapshot(path) => Workspace::Snapshot {
                work: prepare(path, !path.exists())?,
                file: path.to_owned(),
            },
        })
    }
}

impl Workspace {
    /// Where the source is restored to, for this member.
    pub(super) fn data_dir(&self, member: &str) -> PathBuf {
        match self {
            Self::Member(path) => path.clone(),
            Self::AllMembers { work, .. } | Self::Snapshot { work, .. } => work.path().join(member),
        }
    }

    /// Makes the product of the data directory that was restored with `options`. Blocks.
    pub(super) fn finish(self, options: &Options, interrupt: &Interrupt) -> Result<(), CliError> {
        let database = options.data_dir.join(DATABASE);
        let (place, renamed) = match &self {
            Self::Member(_) => return Ok(()),
            Self::AllMembers { work, folder } => {
                let members = options.cluster.members().iter();
                for member in members.filter(|member| member.name() != options.member) {
                    let copy = copy_options(options, member.name(), self.data_dir(member.name()));
                    let chain = packing::chain_of(&database, Encryption::Off)?;
                    restore(&chain, &copy, &mut |_| interrupt.control_flow())?;
                }
                (folder, fs::rename(work.path(), folder))
            }
            Self::Snapshot { file, .. } => {
                let persist = |()| file_system::rename_new(TempPath::try_from_path(&database)?, file);
                (file, append_hash(&database).and_then(persist))
            }
        };
        renamed
            .and_then(|()| file_system::sync_folder(&File::open(parent(place))?))
            .map_err(CliError::io(format!("write {}", place.display())))
    }
}

/// The options that restore the first member's database unchanged, for another member.
fn copy_options(first: &Options, member: &str, data_dir: PathBuf) -> Options {
    Options {
        data_dir,
        member: member.to_owned(),
        target: RestoreTarget::Latest,
        history: History::Kept,
        bump_revision: None,
        overrides: IntegrityOverrides {
            skip_hash_check: true,
            ..IntegrityOverrides::default()
        },
        ..first.clone()
    }
}

/// Turns a database into a snapshot as etcd sends it, which ends with the SHA-256 of the database.
fn append_hash(database: &Path) -> io::Result<()> {
    let mut file = File::options().read(true).append(true).open(database)?;
    let (mut hasher, mut buffer) = (Sha256::default(), vec![0; 1 << 20]);
    while let read @ 1.. = file.read(&mut buffer)? {
        hasher.update(&buffer[..read]);
    }
    file.write_all(&hasher.finish().0)?;
    file.sync_all()
}

/// A temporary folder that only its owner can read, as etcd expects of a data directory.
pub(super) fn work_folder_in(parent: &Path) -> io::Result<TempDir> {
    tempfile::Builder::new()
        .prefix(".restore-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(parent)
}

fn is_empty_folder(path: &Path) -> bool {
    fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none())
}

pub(super) fn parent(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or_else(|| Path::new("."))
}

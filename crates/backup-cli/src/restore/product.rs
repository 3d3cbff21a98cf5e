//! What `restore` makes: the data directory of a member, those of all members, or a snapshot file.
//!
//! The source is read once, into one data directory. The other products are made of its database, so all members begin with
//! the same state. They get their names only when they are complete.

use std::{
    collections::BTreeMap,
    fs::{self, File, Permissions},
    io::{self, Read as _, Write as _},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use etcd_backup::snapshot::file;
use etcd_storage::{
    WAL_SEGMENT,
    assemble::History,
    checksum::Sha256,
    cluster::{Member, NewCluster},
    full::IntegrityOverrides,
    object::RestoreTarget,
    restore::{Options, restore},
};
use file_system::{NewFolder, space::Disk};
use indicatif::HumanBytes;
use snapstore::Encryption;
use tempfile::{TempDir, TempPath};

use super::wal_dir;
use crate::{error::CliError, interrupt::Interrupt};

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
    /// The last member comes first, because the first has created the parent folders, and removes them only if they are empty.
    DataDirs(Vec<MemberFolders>),
    Snapshot {
        work: TempDir,
        file: PathBuf,
    },
}

/// Each of these may be on a disk of its own.
pub(super) struct MemberFolders {
    member: String,
    data: NewFolder,
    /// `None` if the log stays in the data directory.
    log: Option<NewFolder>,
}

impl Product<'_> {
    /// Fails at once if the place is taken, or can't be written.
    pub(super) fn prepare(
        self,
        wal_dir: Option<&Path>,
        cluster: &NewCluster,
        member: &str,
    ) -> Result<Workspace, CliError> {
        let mut all = Vec::new();
        match self {
            Self::Snapshot(file) => {
                let work = work_folder_for(file).map_err(failed_to_restore_into(file))?;
                let file = file.to_owned();
                return Ok(Workspace::Snapshot { work, file });
            }
            Self::Member(data) => all.push(MemberFolders::begin(member, data, wal_dir)?),
            Self::AllMembers(parent) => {
                for name in cluster.members().iter().map(Member::name) {
                    let log = wal_dir.map(|logs| logs.join(name));
                    all.insert(0, MemberFolders::begin(name, &parent.join(name), log.as_deref())?);
                }
            }
        }
        let logs = all
            .iter()
            .flat_map(|folders| &folders.log)
            .map(NewFolder::content);
        require_room(
            logs,
            |count| count * WAL_SEGMENT.unsigned_abs(),
            "the log in --wal-dir",
        )?;
        Ok(Workspace::DataDirs(all))
    }
}

impl MemberFolders {
    fn begin(member: &str, data: &Path, log: Option<&Path>) -> Result<Self, CliError> {
        let log = log.map(|log| wal_dir::begin(log, data)).transpose()?;
        Ok(Self {
            member: member.to_owned(),
            data: NewFolder::begin(data, log.as_ref()).map_err(failed_to_restore_into(data))?,
            log,
        })
    }
}

fn failed_to_restore_into(path: &Path) -> impl FnOnce(io::Error) -> CliError {
    CliError::io(format!("restore into {}", path.display()))
}

impl Workspace {
    /// Where the source is restored to, for this member.
    pub(super) fn data_dir(&self, member: &str) -> PathBuf {
        match self {
            Self::DataDirs(all) => {
                let own = all.iter().find(|folders| folders.member == member);
                own.map_or_default(|folders| folders.data.content())
            }
            Self::Snapshot { work, .. } => work.path().join(member),
        }
    }

    /// Fails if a disk can't even take the full snapshot in the form in which it is stored, for each data directory.
    pub(super) fn require_room(&self, stored_bytes: u64) -> Result<(), CliError> {
        let (folders, keeps_logs) = match self {
            Self::DataDirs(all) => (
                all.iter().map(|folders| folders.data.content()).collect(),
                all.iter().all(|folders| folders.log.is_none()),
            ),
            Self::Snapshot { work, .. } => (vec![work.path().to_owned()], false),
        };
        // Each log is preallocated. Only the last one on a disk can do without.
        let log = if keeps_logs { WAL_SEGMENT.unsigned_abs() } else { 0 };
        let what = match folders.len() {
            1 => "the full snapshot alone",
            _ => "the data of its members",
        };
        require_room(folders, |count| count * stored_bytes + (count - 1) * log, what)
    }

    /// Makes the product of the data directory that was restored with `options`. Blocks.
    pub(super) fn finish(self, options: &Options, interrupt: &Interrupt) -> Result<(), CliError> {
        let database = options.data_dir.join(DATABASE);
        let mut all = match self {
            Self::DataDirs(all) => all,
            Self::Snapshot { file, work: _work } => {
                return append_hash(&database)
                    .and_then(|()| file_system::rename_new(TempPath::try_from_path(&database)?, &file))
                    .and_then(|()| file_system::sync_folder(&File::open(parent(&file))?))
                    .map_err(CliError::io(format!("write {}", file.display())));
            }
        };
        for other in all.iter().filter(|folders| folders.member != options.member) {
            let chain = file::chain_of(&database, Encryption::Off)?;
            let copy = copy_options(options, &other.member, other.data.content());
            restore(&chain, &copy, &mut |_| interrupt.control_flow())?;
        }
        for folders in &mut all {
            if let Some(log) = folders.log.take() {
                wal_dir::move_log(&folders.data.content(), log)
                    .map_err(CliError::io("move the write-ahead log to --wal-dir"))?;
            }
        }
        let published = all.into_iter().try_for_each(|folders| folders.data.publish());
        published.map_err(CliError::io("move the restored data to --data-dir"))
    }
}

/// Fails if a disk has less room than `what` takes. `bytes` gets the number of `folders` that will be on that disk.
fn require_room(
    folders: impl IntoIterator<Item = PathBuf>,
    bytes: impl Fn(u64) -> u64,
    what: &str,
) -> Result<(), CliError> {
    let mut disks = BTreeMap::new();
    for folder in folders {
        let disk = |path| Some((fs::metadata(path).ok()?.dev(), Disk::of(path)?));
        if let Some((device, disk)) = folder.ancestors().find_map(disk) {
            disks.entry(device).or_insert((disk, 0)).1 += 1;
        }
    }
    let mut needs = disks
        .into_values()
        .map(|(disk, count)| [disk.available, bytes(count)]);
    let Some(shortage) = needs.find(|[free, needed]| free < needed) else {
        return Ok(());
    };
    let [free, needed] = shortage.map(HumanBytes);
    let cause = format!("No space left: the disk has {free} free, but {what} takes {needed}");
    Err(CliError::io("restore")(io::Error::new(
        io::ErrorKind::StorageFull,
        cause,
    )))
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

/// A temporary folder beside a new file, which only its owner can read.
fn work_folder_for(file: &Path) -> io::Result<TempDir> {
    if file.exists() {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    fs::create_dir_all(parent(file))?;
    tempfile::Builder::new()
        .prefix(".restore-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(parent(file))
}

fn parent(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or_else(|| Path::new("."))
}

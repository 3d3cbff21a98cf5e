//! Reads and creates files in folders that others can write to, such as the data volume, on which etcd's container has
//! the same rights. Whoever creates a link there must not choose what is opened, and no file there may block
//! the reader or exhaust its memory. So below a trusted folder no symbolic link is followed, only regular
//! files are opened, without waiting, and every read has a limit.

use std::{
    ffi::{OsStr, OsString},
    fs::{self, File},
    io::{self, Read},
    os::fd::{AsRawFd, OwnedFd},
    path::{Component, Path, PathBuf},
};

use nix::{
    fcntl::{AtFlags, OFlag, openat},
    sys::stat::{Mode, SFlag, fstatat, mkdirat},
};

/// Most names that are listed of one folder. etcd creates a few dozen.
const MAX_NAMES: usize = 100_000;

const IS_LINK: &str = "is a link, and symbolic links aren't followed in this folder";

/// Path of a file or folder below a trusted folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SafePath {
    trusted: PathBuf,
    relative: PathBuf,
}

impl SafePath {
    /// The path `relative` below `trusted`, a folder whose own path nobody else can change, such as the mount
    /// point of a volume.
    pub fn new(trusted: impl Into<PathBuf>, relative: impl Into<PathBuf>) -> Self {
        Self {
            trusted: trusted.into(),
            relative: relative.into(),
        }
    }

    /// A path of which others can change only the last component.
    pub fn in_trusted_parent(path: &Path) -> Self {
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        match path.file_name() {
            Some(name) => Self::new(parent.unwrap_or_else(|| Path::new(".")), name),
            None => Self::new(path, ""),
        }
    }

    #[must_use]
    pub fn join(&self, name: impl AsRef<Path>) -> Self {
        Self::new(self.trusted.clone(), self.relative.join(name))
    }

    /// The full path, for messages.
    pub fn path(&self) -> PathBuf {
        self.trusted.join(&self.relative)
    }

    /// Opens the file for reading. Fails if a component of the path is a link, or if it isn't a regular file.
    pub fn open(&self) -> io::Result<File> {
        let (folder, name) = self.parent()?;
        let name = name.ok_or_else(|| invalid("is a folder"))?;
        let flags =
            OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_NOCTTY | OFlag::O_CLOEXEC;
        let opened = openat(&folder, name, flags, Mode::empty());
        let file = File::from(opened.map_err(|error| match error {
            nix::Error::ELOOP => invalid(IS_LINK),
            // A socket.
            nix::Error::ENXIO => invalid("isn't a regular file"),
            error => error.into(),
        })?);
        if file.metadata()?.is_file() {
            Ok(file)
        } else {
            Err(invalid("isn't a regular file"))
        }
    }

    /// Creates a file that only its owner can read and write. Fails if there is anything at this path.
    pub fn create(&self) -> io::Result<File> {
        let (folder, name) = self.parent()?;
        let name = name.ok_or(io::ErrorKind::AlreadyExists)?;
        let flags = OFlag::O_RDWR | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
        Ok(openat(&folder, name, flags, Mode::S_IRUSR | Mode::S_IWUSR)?.into())
    }

    /// As [`create`](Self::create), for a folder.
    pub fn create_folder(&self) -> io::Result<()> {
        let (folder, name) = self.parent()?;
        Ok(mkdirat(
            &folder,
            name.ok_or(io::ErrorKind::AlreadyExists)?,
            Mode::S_IRWXU,
        )?)
    }

    /// Makes the names in the folder durable.
    pub fn sync_folder(&self) -> io::Result<()> {
        file_system::sync_folder(&self.folder()?.into())
    }

    /// Reads the whole file. Fails if it has more than `max_len` bytes.
    pub fn read(&self, max_len: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        // Its size isn't asked for first, as it may grow.
        self.open()?
            .take(max_len.saturating_add(1))
            .read_to_end(&mut bytes)?;
        if bytes.len() as u64 > max_len {
            return Err(io::Error::new(
                io::ErrorKind::FileTooLarge,
                format!("is larger than the limit of {max_len} bytes"),
            ));
        }
        Ok(bytes)
    }

    /// As [`read`](Self::read), for UTF-8.
    pub fn read_text(&self, max_len: u64) -> io::Result<String> {
        let text = String::from_utf8(self.read(max_len)?);
        text.map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "isn't UTF-8"))
    }

    /// The names in the folder. Fails if a component of the path is a link, or if there are too many.
    pub fn names(&self) -> io::Result<Vec<OsString>> {
        let folder = self.folder()?;
        // By its descriptor, as its path may lead to another folder by now.
        let entries = fs::read_dir(format!("/proc/self/fd/{}", folder.as_raw_fd()))?;
        let mut names = Vec::new();
        for entry in entries {
            if names.len() == MAX_NAMES {
                return Err(invalid("contains too many files"));
            }
            names.push(entry?.file_name());
        }
        Ok(names)
    }

    /// Whether there is anything at this path, even a dangling link.
    pub fn exists(&self) -> io::Result<bool> {
        let found = match self.parent() {
            Ok((folder, Some(name))) => {
                fstatat(&folder, name, AtFlags::AT_SYMLINK_NOFOLLOW).map_err(io::Error::from)
            }
            Ok((_, None)) => return Ok(true),
            Err(error) => Err(error),
        };
        match found {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Size in bytes. A link isn't followed, but has a size of its own.
    pub fn size(&self) -> io::Result<u64> {
        let (folder, name) = self.parent()?;
        let name = name.ok_or_else(|| invalid("is a folder"))?;
        let found = fstatat(&folder, name, AtFlags::AT_SYMLINK_NOFOLLOW)?;
        Ok(u64::try_from(found.st_size).unwrap_or(0))
    }

    fn folder(&self) -> io::Result<OwnedFd> {
        match self.parent()? {
            (parent, Some(name)) => open_folder(&parent, name),
            (trusted, None) => Ok(trusted),
        }
    }

    /// Opens the parent folder, component by component, and returns it with the last component. That is
    /// `None` for the trusted folder itself.
    fn parent(&self) -> io::Result<(OwnedFd, Option<&OsStr>)> {
        let mut folder = OwnedFd::from(File::open(&self.trusted)?);
        let mut name = None;
        for component in self.relative.components() {
            let Component::Normal(next) = component else {
                return Err(invalid("leads out of its folder"));
            };
            if let Some(previous) = name.replace(next) {
                folder = open_folder(&folder, previous)?;
            }
        }
        Ok((folder, name))
    }
}

/// Whether an error shows that there is no such file. Any other error leaves that unknown.
pub(crate) fn is_absent(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
    )
}

fn open_folder(folder: &OwnedFd, name: &OsStr) -> io::Result<OwnedFd> {
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    openat(folder, name, flags, Mode::empty()).map_err(|error| {
        let found = fstatat(folder, name, AtFlags::AT_SYMLINK_NOFOLLOW);
        if found.is_ok_and(|found| SFlag::from_bits_truncate(found.st_mode) & SFlag::S_IFMT == SFlag::S_IFLNK)
        {
            invalid(IS_LINK)
        } else {
            error.into()
        }
    })
}

fn invalid(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, what)
}

#[cfg(test)]
mod tests {
    use std::os::unix::{fs::symlink, net::UnixListener};

    use nix::{sys::stat::Mode, unistd::mkfifo};

    use super::*;

    #[test]
    fn reads_files_and_folders() {
        let volume = tempfile::tempdir().unwrap();
        fs::create_dir_all(volume.path().join("a/b")).unwrap();
        fs::write(volume.path().join("a/b/c"), "text").unwrap();
        let file = SafePath::new(volume.path(), "a").join("b").join("c");
        assert_eq!(file.read_text(4).unwrap(), "text");
        assert!(file.exists().unwrap() && !file.join("d").exists().is_ok_and(|exists| exists));
        assert_eq!(file.size().unwrap(), 4);
        assert_eq!(file.path(), volume.path().join("a/b/c"));
        assert_eq!(
            SafePath::in_trusted_parent(&volume.path().join("a"))
                .names()
                .unwrap(),
            ["b"]
        );
        assert_eq!(SafePath::new(volume.path(), "").names().unwrap(), ["a"]);
        let none = SafePath::new(volume.path(), "a/none");
        assert_eq!(none.open().unwrap_err().kind(), io::ErrorKind::NotFound);
        assert!(!none.exists().unwrap());
        assert!(!SafePath::new(volume.path(), "none/x").exists().unwrap());
        let large = file.read(3).unwrap_err();
        assert_eq!(large.kind(), io::ErrorKind::FileTooLarge, "{large}");
        assert!(file.open().is_ok() && SafePath::in_trusted_parent(&file.path()).open().is_ok());
    }

    /// It neither follows them, nor waits for them, nor reads them without end.
    #[test]
    fn rejects_links_and_special_files() {
        let volume = tempfile::tempdir().unwrap();
        let outside = tempfile::tempdir().unwrap();
        fs::write(outside.path().join("key"), "secret").unwrap();
        let at = |name: &str| volume.path().join(name);
        symlink(outside.path().join("key"), at("link")).unwrap();
        symlink(outside.path(), at("folder-link")).unwrap();
        symlink("/dev/zero", at("zero")).unwrap();
        symlink("nowhere", at("dangling")).unwrap();
        mkfifo(&at("fifo"), Mode::S_IRWXU).unwrap();
        let _socket = UnixListener::bind(at("socket")).unwrap();
        fs::create_dir(at("folder")).unwrap();
        for name in [
            "link",
            "folder-link/key",
            "zero",
            "dangling",
            "fifo",
            "socket",
            "folder",
            "folder/../folder-link/key",
            "..",
        ] {
            let error = SafePath::new(volume.path(), name).read(1 << 20).unwrap_err();
            assert_ne!(error.kind(), io::ErrorKind::NotFound, "{name}: {error}");
        }
        let outside = outside.path().join("key");
        let absolute = SafePath::new(volume.path(), outside).read(1 << 20).unwrap_err();
        assert_eq!(absolute.to_string(), "leads out of its folder");
        let listed = SafePath::new(volume.path(), "folder-link").names();
        assert_eq!(listed.unwrap_err().to_string(), IS_LINK);
        assert!(
            SafePath::new(volume.path(), "dangling").exists().unwrap(),
            "it is there"
        );
    }
}

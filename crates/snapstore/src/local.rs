//! A store in a folder: `<container>/<prefix>/v2/<name>`. Files are written and synced under temporary names
//! before they get theirs, so that a file with the name of a snapshot is complete even after a crash. No write reaches into the
//! disk's [reserve](file_system::space).

use std::{
    fs::{self, File},
    io::{self, Write as _},
    ops::Range,
    os::unix::fs::{DirBuilderExt as _, FileExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use async_trait::async_trait;
use bytes::Bytes;
use file_system::space::{Disk, Files, Reserve};
use futures::{StreamExt as _, stream};
use jiff::Timestamp;
use tempfile::NamedTempFile;
use tokio::runtime::Handle;

use crate::{
    blocking::Blocking,
    body::{Body, Content, READ_SIZE},
    config::StoreConfig,
    error::{Error, ErrorKind, Result},
    paths::Paths,
    store::{ByteStream, Immutability, ListedObject, Object, ObjectStore},
};

/// Prefix of temporary names.
const UPLOAD_PREFIX: &str = ".upload-";

/// Syncing more bytes at once could exceed the timeout of an operation.
const MAX_UNSYNCED_BYTES: u64 = 4 << 20;

/// A store in the file system.
#[derive(Debug)]
pub(crate) struct LocalStore {
    container: PathBuf,
    /// `<container>/<prefix>`.
    root: PathBuf,
    /// See [`StoreConfig::file`].
    file: Option<String>,
    location: String,
    blocking: Blocking,
}

impl LocalStore {
    /// The container is an absolute path or relative to `$HOME`. It must exist when the store is used: a
    /// missing mount must not look like an empty store.
    pub(crate) fn open(config: &StoreConfig) -> Result<Self> {
        let container = config.container().unwrap_or("default.bkp");
        let container = if Path::new(container).is_absolute() {
            PathBuf::from(container)
        } else {
            let home = config.environment.get("HOME").ok_or_else(|| {
                crate::error::invalid(format!(
                    "container {container:?} is a relative path, but HOME isn't set: use an absolute path"
                ))
            })?;
            Path::new(home).join(container)
        };
        let prefix = config.key_prefix()?;
        // Collecting the components removes a slash at the end.
        let root: PathBuf = container.join(prefix).components().collect();
        let shown = config
            .file
            .as_ref()
            .map_or_else(|| root.clone(), |file| root.join(file));
        Ok(Self {
            location: format!("file://{}", shown.display()),
            container,
            root,
            file: config.file.clone(),
            blocking: Blocking::default(),
        })
    }

    /// Runs a blocking operation, see [`Blocking::run`].
    async fn run<T: Send + 'static>(
        &self,
        action: &str,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let name = action.to_owned();
        let work = move || work().map_err(|e| from_io(&e, &name));
        self.blocking.run(action, work).await
    }

    async fn check_container(&self, action: &str) -> Result<()> {
        let (container, name) = (self.container.clone(), action.to_owned());
        let check = move || check_container(&container, &name);
        self.blocking.run(action, check).await
    }

    /// Writes the content to a temporary file.
    async fn write(&self, folder: &Path, content: &mut Content, action: &str) -> Result<TempFile> {
        let (root, folder) = (self.root.clone(), folder.to_owned());
        let length = content.length.unwrap_or(0);
        let create = move || {
            let disk = Disk::of(&folder);
            // The temporary copy of the object may be on this disk too.
            let files = Files::stored(disk, || Ok(stored_bytes(&root)?.saturating_add(length)))?;
            let reserve = Reserve::new(disk, files);
            // An object that can't fit must not take the room of smaller ones while it is written.
            reserve.check(disk, length)?;
            TempFile::create(&folder, reserve)
        };
        let mut file = self.run(action, create).await?;
        while let Some(bytes) = content.next(action).await? {
            file = self.run(action, move || file.write(&bytes)).await?;
        }
        self.run(action, move || file.sync()).await
    }
}

/// An incomplete file, which is deleted when it is dropped.
struct TempFile {
    file: Option<NamedTempFile>,
    reserve: Reserve,
    written: u64,
    /// Bytes since the last sync.
    unsynced: u64,
}

impl TempFile {
    fn create(folder: &Path, reserve: Reserve) -> io::Result<Self> {
        let file = tempfile::Builder::new()
            .prefix(UPLOAD_PREFIX)
            .tempfile_in(folder)?;
        Ok(Self {
            file: Some(file),
            reserve,
            written: 0,
            unsynced: 0,
        })
    }

    fn file(&mut self) -> io::Result<&mut NamedTempFile> {
        self.file
            .as_mut()
            .ok_or_else(|| io::Error::other("the file was renamed before"))
    }

    fn write(mut self, bytes: &[u8]) -> io::Result<Self> {
        let reserve = self.reserve;
        let file = self.file()?;
        reserve.check(Disk::of_file(file.as_file()), bytes.len() as u64)?;
        file.write_all(bytes)?;
        self.written += bytes.len() as u64;
        self.unsynced += bytes.len() as u64;
        if self.unsynced >= MAX_UNSYNCED_BYTES {
            return self.sync();
        }
        Ok(self)
    }

    fn sync(mut self) -> io::Result<Self> {
        self.file()?.as_file().sync_all()?;
        self.unsynced = 0;
        Ok(self)
    }

    /// Renames the file to `path`, unless that exists. Closes it first, because mounts of buckets upload a file only then.
    fn persist(mut self, path: &Path) -> io::Result<()> {
        let file = self.file.take();
        let file = file.ok_or_else(|| io::Error::other("the file was renamed before"))?;
        file_system::rename_new(file.into_temp_path(), path)
    }
}

impl Drop for TempFile {
    /// Deletes the file on another thread, since that may block.
    fn drop(&mut self) {
        if let (Some(file), Ok(runtime)) = (self.file.take(), Handle::try_current()) {
            drop(runtime.spawn_blocking(|| drop(file)));
        }
    }
}

#[async_trait]
impl ObjectStore for LocalStore {
    fn location(&self) -> &str {
        &self.location
    }

    async fn list_paths(&self, paths: &Paths) -> Result<Vec<ListedObject>> {
        let action = format!("list {}", self.location);
        self.check_container(&action).await?;
        let (root, file, wanted) = (self.root.clone(), self.file.clone(), paths.clone());
        let walk = move || {
            if let Some(file) = file {
                return match describe(&root.join(file)) {
                    Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
                    described => Ok(vec![ListedObject::of_file(described?)]),
                };
            }
            let mut found = Vec::new();
            for layout in ["v1", "v2"] {
                walk(&root, layout, &wanted, &mut found)?;
            }
            Ok(found)
        };
        let found = self.run(&action, walk).await?;
        if found.len() > paths.limit {
            return Err(Error::too_many(&action, paths.limit));
        }
        Ok(found)
    }

    async fn put(&self, path: &str, body: Body) -> Result<Object> {
        let path = self.root.join(path);
        let folder = path.parent().unwrap_or(&self.root).to_owned();
        let action = format!("write {}", path.display());
        self.check_container(&action).await?;
        let (parent, target) = (folder.clone(), path.clone());
        let exists = self.run(&action, move || {
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&parent)?;
            Ok(target.exists())
        });
        if exists.await? {
            return Err(Error::new(ErrorKind::AlreadyExists, action, ""));
        }
        let (mut content, commit) = body.split();
        let file = self.write(&folder, &mut content, &action).await?;
        let written = file.written;
        commit.check(written, &action).await?;
        let finish = move || {
            file.persist(&path)?;
            sync_folder(&folder)?;
            describe(&path)
        };
        let object = self.run(&action, finish).await?;
        if object.size != written {
            let state = match self.delete(&object).await {
                Ok(()) => "the file was removed".to_owned(),
                Err(error) => format!("the file can't be removed ({error}), so remove it by hand"),
            };
            let detail = format!("wrote {written} bytes, but the file has {}; {state}", object.size);
            return Err(Error::new(ErrorKind::Corrupt, action, detail));
        }
        Ok(object)
    }

    async fn get(&self, object: &Object, range: Option<Range<u64>>) -> Result<ByteStream> {
        let action = format!("read {}", object.key);
        let path = object.key.clone();
        let open = move || {
            let file = File::open(&path)?;
            let size = file.metadata()?.len();
            Ok((file, size))
        };
        let (file, size) = self.run(&action, open).await?;
        let range = range.unwrap_or(0..size);
        let range = range.start.min(size)..range.end.min(size);
        let (file, blocking) = (Arc::new(file), self.blocking.clone());
        let read = move |range: Range<u64>| {
            let (file, blocking, action) = (Arc::clone(&file), blocking.clone(), action.clone());
            async move {
                if range.is_empty() {
                    return Ok(None);
                }
                let (from, name) = (range.clone(), action.clone());
                let read = move || read_at(&file, &from).map_err(|e| from_io(&e, &name));
                let chunk = blocking.run(&action, read).await?;
                let next = range.start + chunk.len() as u64..range.end;
                Ok((!chunk.is_empty()).then_some((chunk, next)))
            }
        };
        Ok(stream::try_unfold(range, read).boxed())
    }

    async fn delete(&self, object: &Object) -> Result<()> {
        let path = PathBuf::from(&object.key);
        let action = format!("delete {}", object.key);
        if !path.starts_with(&self.root) {
            return Err(Error::new(
                ErrorKind::InvalidConfig,
                action,
                "the file is not in this store",
            ));
        }
        let remove = move || match fs::remove_file(&path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            Ok(()) => path.parent().map_or(Ok(()), sync_folder),
            Err(e) => Err(e),
        };
        self.run(&action, remove).await
    }

    fn folder(&self) -> Option<&Path> {
        Some(&self.container)
    }

    async fn immutability(&self) -> Result<Immutability> {
        Ok(Immutability::default())
    }

    async fn abort_stale_uploads(&self, started_before: Timestamp) -> Result<u64> {
        let folder = self.root.join("v2");
        let action = format!("remove unfinished files from {}", self.location);
        self.check_container(&action).await?;
        self.run(&action, move || remove_stale(&folder, started_before))
            .await
    }
}

fn check_container(container: &Path, action: &str) -> Result<()> {
    match fs::metadata(container) {
        Ok(meta) if meta.is_dir() => Ok(()),
        Ok(_) => Err(Error::new(
            ErrorKind::InvalidConfig,
            action,
            "the path given as the store's container is not a folder",
        )),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let hint = format!("{} doesn't exist; mount or create it", container.display());
            Err(Error::new(ErrorKind::BucketNotFound, action, hint))
        }
        Err(error) => Err(from_io(&error, action)),
    }
}

/// The first bytes of a range, or none at the end of the file.
fn read_at(file: &File, range: &Range<u64>) -> io::Result<Bytes> {
    let count = usize::try_from(range.end - range.start).map_or(READ_SIZE, |left| left.min(READ_SIZE));
    let mut chunk = vec![0; count];
    let count = file.read_at(&mut chunk, range.start)?;
    chunk.truncate(count);
    Ok(chunk.into())
}

fn stored_bytes(root: &Path) -> io::Result<u64> {
    let mut found = Vec::new();
    walk(root, "v2", &Paths::all(), &mut found)?;
    Ok(found.iter().map(|listed| listed.object.size).sum())
}

/// Adds the files below `root/folder` that have one of the `paths`, until they are more than the limit.
fn walk(root: &Path, folder: &str, paths: &Paths, found: &mut Vec<ListedObject>) -> io::Result<()> {
    let entries = match fs::read_dir(root.join(folder)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        if found.len() > paths.limit {
            break;
        }
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = format!("{folder}/{name}");
        if entry.file_type()?.is_dir() {
            walk(root, &path, paths, found)?;
        } else if !name.starts_with(UPLOAD_PREFIX) && paths.contains(&path) {
            match describe(&entry.path()) {
                Ok(object) => found.push(ListedObject {
                    path,
                    object,
                    excluded: false,
                }),
                // Deleted since the folder was read.
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(e) => return Err(e),
            }
        }
    }
    Ok(())
}

fn describe(path: &Path) -> io::Result<Object> {
    let meta = fs::metadata(path)?;
    Ok(Object {
        key: path.to_string_lossy().into_owned(),
        size: meta.len(),
        etag: None,
        last_modified: timestamp(meta.modified()?),
        version: None,
        immutable_until: None,
    })
}

fn timestamp(time: SystemTime) -> Option<Timestamp> {
    Timestamp::try_from(time).ok()
}

fn remove_stale(folder: &Path, started_before: Timestamp) -> io::Result<u64> {
    let entries = match fs::read_dir(folder) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(0),
        entries => entries?,
    };
    let mut removed = 0;
    for entry in entries {
        let entry = entry?;
        let is_upload = entry.file_name().to_string_lossy().starts_with(UPLOAD_PREFIX);
        // The time of the last write, since a slow upload may have started long ago.
        let touched = entry
            .metadata()
            .and_then(|meta| meta.modified())
            .ok()
            .and_then(timestamp);
        if is_upload && touched.is_some_and(|touched| touched < started_before) {
            fs::remove_file(entry.path())?;
            removed += 1;
        }
    }
    Ok(removed)
}

fn sync_folder(folder: &Path) -> io::Result<()> {
    file_system::sync_folder(&File::open(folder)?)
}

fn from_io(error: &io::Error, action: &str) -> Error {
    let kind = match error.kind() {
        io::ErrorKind::NotFound => ErrorKind::NotFound,
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => ErrorKind::AccessDenied,
        io::ErrorKind::AlreadyExists => ErrorKind::AlreadyExists,
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => ErrorKind::StoreFull,
        io::ErrorKind::FileTooLarge => ErrorKind::PayloadRejected,
        io::ErrorKind::TimedOut | io::ErrorKind::StaleNetworkFileHandle => ErrorKind::Unreachable,
        _ => ErrorKind::Other,
    };
    Error::new(kind, action, error.to_string())
}

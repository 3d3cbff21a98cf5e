//! The interface that each provider implements: list, read, write and delete objects.
//! [`SnapshotStore`](crate::SnapshotStore) interprets their names and contents.

use std::{collections::HashSet, fmt, ops::Range, path::Path};

use async_trait::async_trait;
use bytes::Bytes;
use etcd_storage::compression::Compression;
use futures::stream::BoxStream;
use jiff::{SignedDuration, Timestamp};

use crate::{body::Body, error::Result, name::SnapshotName, paths::Paths};

/// Bytes read from a store.
pub type ByteStream = BoxStream<'static, Result<Bytes>>;

/// The most objects for [`ObjectStore::delete_batch`].
pub(crate) const MAX_BATCH: usize = 1000;

/// Objects below one prefix of one bucket.
///
/// Calls retry temporary failures (see [`ErrorKind::is_retryable`](crate::ErrorKind::is_retryable)) for a
/// bounded time, and read credential files again when these have changed. Any call may be dropped at any
/// point.
#[async_trait]
pub trait ObjectStore: fmt::Debug + Send + Sync {
    /// The store's address for messages, such as `s3://bucket/prefix`. It contains no secret.
    fn location(&self) -> &str;

    /// Fails if the credential files can't be used as they are now. Calls may still work with earlier ones.
    fn check_credentials(&self) -> Result<()> {
        Ok(())
    }

    /// All objects below `v1/` and `v2/` of the prefix, and none of neighboring prefixes. An error says
    /// nothing about what is there: *unknown* is not *empty*.
    async fn list(&self) -> Result<Vec<ListedObject>> {
        self.list_paths(&Paths::all()).await
    }

    /// Those objects of [`Self::list`] that have one of the `paths`.
    async fn list_paths(&self, paths: &Paths) -> Result<Vec<ListedObject>>;

    /// Uploads an object to `path` below the prefix. It becomes visible only when it is complete, and its
    /// size and its checksum or etag are compared with what was sent before the call returns. Fails with
    /// [`ErrorKind::AlreadyExists`](crate::ErrorKind::AlreadyExists) if there is an object at `path`, and
    /// leaves that as it is.
    async fn put(&self, path: &str, body: Body) -> Result<Object>;

    /// Reads an object, or `range` of its bytes. A broken connection is resumed; the stream ends without an
    /// error only after the last byte.
    async fn get(&self, object: &Object, range: Option<Range<u64>>) -> Result<ByteStream>;

    /// Deletes an object. One that doesn't exist counts as deleted. Fails with
    /// [`ErrorKind::Locked`](crate::ErrorKind::Locked) while the store protects it.
    async fn delete(&self, object: &Object) -> Result<()>;

    /// Deletes up to 1,000 objects without versions with one request, if the store can. Returns the keys whose deletion the store has
    /// confirmed. For any other object, [`Self::delete`] tells what is in the way.
    async fn delete_batch(&self, _objects: &[&Object]) -> Result<HashSet<String>> {
        Ok(HashSet::new())
    }

    /// The folder of a store in the file system.
    fn folder(&self) -> Option<&Path> {
        None
    }

    /// What the bucket promises about new objects.
    async fn immutability(&self) -> Result<Immutability>;

    /// Aborts uploads that were started before `started_before` and never finished. Returns how many.
    async fn abort_stale_uploads(&self, started_before: Timestamp) -> Result<u64>;
}

/// One object as the store describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    /// The whole key within the bucket, or the absolute path of a local file.
    pub key: String,
    /// Bytes.
    pub size: u64,
    pub etag: Option<String>,
    pub last_modified: Option<Timestamp>,
    /// The version to read and delete: the oldest one in a versioned bucket.
    pub version: Option<String>,
    /// Until when the store refuses to delete it.
    pub immutable_until: Option<Timestamp>,
}

/// An object of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedObject {
    /// The object's key below the store's prefix: `v2/<name>`.
    pub path: String,
    pub object: Object,
    /// Whether it carries [`EXCLUDE_TAG`].
    pub excluded: bool,
}

impl ListedObject {
    pub(crate) fn new(prefix: &str, object: Object, excluded: bool) -> Self {
        let path = object.key.strip_prefix(prefix).unwrap_or(&object.key);
        Self {
            path: path.to_owned(),
            object,
            excluded,
        }
    }

    /// Gives a plain snapshot file the path of a full snapshot. A restore takes the revision from the content.
    pub(crate) fn of_file(object: Object) -> Self {
        let suffix = object.key.rfind('.').map_or("", |dot| &object.key[dot..]);
        let compression = Compression::from_suffix(suffix).unwrap_or(Compression::None);
        let name = SnapshotName::full(1, object.last_modified.unwrap_or_default(), compression);
        Self {
            path: format!("v2/{name}"),
            object,
            excluded: false,
        }
    }
}

/// Name of the tag or metadata field that hides a snapshot which can't be deleted, when its value is `true`.
pub(crate) const EXCLUDE_TAG: &str = "x-etcd-snapshot-exclude";

/// Protection against deletion that a bucket gives to new objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Immutability {
    pub versioned: bool,
    /// How long a new object is protected, if at all.
    pub retention: Option<SignedDuration>,
}

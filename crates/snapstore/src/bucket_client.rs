//! What each provider of buckets implements. [`BucketStore`](crate::bucket_store::BucketStore) does the rest.

use std::{collections::HashSet, fmt, ops::Range, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use jiff::Timestamp;
use md5::{Digest as _, Md5};

use crate::{
    body::{Body, CommitCheck, Content},
    error::{Error, ErrorKind, Result},
    paths::Paths,
    store::{ByteStream, Immutability, ListedObject, Object},
};

/// The API of one provider, for one bucket.
#[async_trait]
pub(crate) trait BucketClient: UploadClient + fmt::Debug + 'static {
    /// The scheme of locations: `s3` in `s3://bucket/prefix`.
    const SCHEME: &'static str;

    /// Lists the [folders](Location::folders) of a store, as far as they have one of the `keys`.
    async fn list(&self, location: &Location, keys: &Paths) -> Result<Vec<ListedObject>>;

    /// See [`ObjectStore::get`](crate::ObjectStore::get).
    async fn get(self: Arc<Self>, object: &Object, range: Option<Range<u64>>) -> Result<ByteStream>;

    /// See [`ObjectStore::delete`](crate::ObjectStore::delete).
    async fn delete(&self, object: &Object) -> Result<()>;

    /// See [`ObjectStore::delete_batch`](crate::ObjectStore::delete_batch).
    async fn delete_batch(&self, _location: &Location, _objects: &[&Object]) -> Result<HashSet<String>> {
        Ok(HashSet::new())
    }

    /// Whether a retention period or a hold prevents the deletion of an object.
    async fn is_locked(&self, object: &Object) -> bool {
        object
            .immutable_until
            .is_some_and(|until| until > Timestamp::now())
    }

    /// What the bucket promises about new objects; nothing where the API doesn't tell.
    async fn immutability(&self, _location: &Location) -> Result<Immutability> {
        Ok(Immutability::default())
    }

    /// Aborts unfinished uploads, where they don't expire by themselves.
    async fn abort_stale_uploads(&self, _location: &Location, _started_before: Timestamp) -> Result<u64> {
        Ok(0)
    }
}

/// The part of a provider's API that uploads need.
#[async_trait]
pub(crate) trait UploadClient: Send + Sync {
    /// Describes an object, if it exists.
    async fn head(&self, key: &str, action: &str) -> Result<Option<ObjectHead>>;

    /// Uploads an object with one request, unless it exists.
    async fn put(&self, upload: &UploadContext, content: Bytes) -> Result<()>;

    /// Uploads an object in parts, unless it exists. Runs `commit` before the object becomes
    /// visible. Returns the number of bytes sent. Deletes the parts on failure.
    async fn put_parts(&self, upload: &UploadContext, content: Content, commit: CommitCheck) -> Result<u64>;
}

/// Where the objects of a store are.
#[derive(Debug)]
pub(crate) struct Location {
    /// For messages: `s3://bucket/prefix`.
    pub url: String,
    /// The beginning of all keys: empty, or with a slash at its end.
    pub prefix: String,
    /// See [`StoreConfig::file`](crate::StoreConfig::file).
    pub file: Option<String>,
}

impl Location {
    /// For errors: what was attempted with the store.
    pub(crate) fn action(&self, verb: &str) -> String {
        format!("{verb} {}", self.url)
    }

    /// Prefixes of those of the `keys` that can be snapshots.
    pub(crate) fn folders(&self, keys: &Paths) -> Vec<String> {
        let paths = self
            .file
            .as_deref()
            .map_or_else(|| vec!["v1/", "v2/"], |file| vec![file]);
        paths
            .iter()
            .map(|path| format!("{}{path}", self.prefix))
            .filter(|folder| keys.has_any_in(folder))
            .collect()
    }
}

/// One upload.
#[derive(Debug)]
pub(crate) struct UploadContext {
    pub key: String,
    /// A random text that is stored in the object's metadata. It identifies an object as the result of this
    /// upload when the response was lost and the repeated request finds the object to exist. See
    /// [`Body::with_token`].
    pub token: String,
    /// For errors: `upload <key>`.
    pub action: String,
}

impl UploadContext {
    pub(crate) fn new(key: String, body: &Body) -> Self {
        let token = body.token().map(str::to_owned);
        let token = token.unwrap_or_else(|| format!("{:032x}", rand::random::<u128>()));
        Self {
            token,
            action: format!("upload {key}"),
            key,
        }
    }

    /// Headers for creating the object, with the token in the metadata field `token_name`. The store must
    /// reject the request if the object exists.
    pub(crate) fn creation_headers(&self, token_name: HeaderName) -> HeaderMap {
        let mut headers = HeaderMap::from_iter([(header::IF_NONE_MATCH, HeaderValue::from_static("*"))]);
        let token = HeaderValue::from_str(&self.token);
        headers.extend(token.ok().map(|token| (token_name, token)));
        headers
    }

    pub(crate) fn error(&self, kind: ErrorKind, detail: impl Into<String>) -> Error {
        Error::new(kind, &self.action, detail)
    }
}

/// An object as a HEAD request describes it.
#[derive(Debug)]
pub(crate) struct ObjectHead {
    pub object: Object,
    /// See [`UploadContext::token`].
    pub token: Option<String>,
    /// Checksum of the whole content, if the store has one.
    pub checksum: Option<Checksum>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Checksum {
    Md5([u8; 16]),
    Crc32c(u32),
}

impl Checksum {
    /// The checksum in an ETag that looks like an MD5. With some kinds of encryption it isn't that of the
    /// content.
    pub(crate) fn from_etag(etag: &str) -> Option<Self> {
        let mut sum = [0; 16];
        hex::decode_to_slice(etag.trim_matches('"'), &mut sum).ok()?;
        Some(Self::Md5(sum))
    }

    pub(crate) fn matches(self, content: &[u8]) -> bool {
        match self {
            Self::Md5(sum) => Md5::digest(content)[..] == sum,
            Self::Crc32c(sum) => crc32c::crc32c(content) == sum,
        }
    }
}

//! S3 and compatible stores.
//!
//! In a versioned bucket the oldest version of a key is the snapshot: where objects are locked, later
//! versions can only be mistakes or attacks. Each use of versions needs a right of its own, without which the
//! current objects are used.

mod client;
mod features;
mod identity;
mod listing;
mod partition;
mod settings;
mod upload;
mod xml;

use std::{collections::HashSet, ops::Range, sync::Arc};

use async_trait::async_trait;
use http::{HeaderMap, Method};
use jiff::{SignedDuration, Timestamp};
use tokio::time::Instant;
use tracing::{debug, warn};

pub(crate) use self::client::Client;
use self::{client::Digest, features::Features};
use crate::{
    bucket_client::{BucketClient, Location},
    error::{Error, ErrorKind, Result, if_found, if_permitted},
    paths::{Paths, RARELY},
    store::{ByteStream, Immutability, ListedObject, Object},
    transport::{
        download,
        headers::text,
        request::{self, Request},
    },
};

const WITHOUT_VERSIONS: &str =
    "no permission to read the bucket's versions, using only the current versions of objects";

#[async_trait]
impl BucketClient for Client {
    const SCHEME: &'static str = "s3";

    async fn list(&self, location: &Location, keys: &Paths) -> Result<Vec<ListedObject>> {
        let Immutability { versioned, retention } =
            match self.recent_immutability().filter(|_| keys.is_routine) {
                Some(recent) => recent,
                None => self.immutability(location).await?,
            };
        let mut listed = Vec::new();
        for folder in location.folders(keys) {
            let action = location.action("list");
            for (mut object, excluded) in self.list_folder(&folder, keys, versioned, &action).await? {
                let modified = object.last_modified;
                object.immutable_until = modified.zip(retention).and_then(|(t, r)| t.checked_add(r).ok());
                listed.push(ListedObject::new(&location.prefix, object, excluded));
            }
        }
        Ok(listed)
    }

    async fn get(self: Arc<Self>, object: &Object, range: Option<Range<u64>>) -> Result<ByteStream> {
        match self.download(object, range.clone()).await {
            Err(error)
                if is_version_denied(object, &error) && self.is_current(object).await? == Some(true) =>
            {
                let current = Object {
                    version: None,
                    ..object.clone()
                };
                self.download(&current, range).await
            }
            read => read,
        }
    }

    async fn delete(&self, object: &Object) -> Result<()> {
        let action = format!("delete s3 object {}", object.key);
        let request = Request {
            query: version_query(object.version.as_deref()),
            ..Request::new(Method::DELETE, &object.key)
        };
        let denied = match if_found(self.send(request, &action).await).map(drop) {
            Err(error) if is_version_denied(object, &error) && !self.is_locked(object).await => error,
            deleted => return deleted,
        };
        // A delete marker leaves the version to the lifecycle rules of the bucket.
        let detail =
            "the object has a delete marker, but the credentials lack the permission to delete its version";
        let stays = Error::new(ErrorKind::Locked, &action, detail);
        match self.is_current(object).await? {
            Some(true) => {
                if_found(
                    self.send(Request::new(Method::DELETE, &object.key), &action)
                        .await,
                )?;
                Err(stays.with_source(denied).left_to_lifecycle())
            }
            Some(false) => Err(denied),
            None => Err(stays.with_source(denied)),
        }
    }

    async fn delete_batch(&self, location: &Location, objects: &[&Object]) -> Result<HashSet<String>> {
        let action = location.action("delete several objects of");
        // A server's XML parser may change white space, and so delete the object of another prefix.
        let is_plain = |key: &&str| !key.contains(|c: char| c.is_whitespace() || c.is_control());
        let unversioned = objects.iter().filter(|object| object.version.is_none());
        let keys: Vec<_> = unversioned
            .map(|object| object.key.as_str())
            .filter(is_plain)
            .collect();
        if keys.is_empty() {
            return Ok(HashSet::new());
        }
        let request = Request {
            method: Method::POST,
            body: xml::Delete::document(keys.into_iter(), &action)?.into(),
            ..Request::query(vec![("delete", "")])
        };
        // The request needs a checksum, and MD5 is the only one that all servers accept for it.
        let features = Features {
            sha256: false,
            conditional: false,
        };
        let digest = Digest::of(&request.body);
        let response = self.send_content(request, digest, features, &action).await?;
        let result: xml::DeleteResult = xml::parse(&request::read(response, &action).await?, &action)?;
        Ok(result.deleted.into_iter().map(|deleted| deleted.key).collect())
    }

    /// The object's headers show its lock only to those who may read that, so the bucket's default counts too.
    async fn is_locked(&self, object: &Object) -> bool {
        if self.has_lock(object).await {
            return true;
        }
        let retention = self
            .retention("read the object lock configuration of the bucket")
            .await
            .ok()
            .flatten();
        let age = object
            .last_modified
            .map(|stored| Timestamp::now().duration_since(stored));
        age.zip(retention).is_some_and(|(age, retention)| age < retention)
    }

    async fn immutability(&self, location: &Location) -> Result<Immutability> {
        let versioned = self.is_versioned(location).await?;
        let retention = if versioned {
            self.retention(&location.action("read the object lock configuration of"))
                .await?
        } else {
            None
        };
        let immutability = Immutability { versioned, retention };
        *self.immutability.lock() = Some((immutability, Instant::now()));
        Ok(immutability)
    }

    async fn abort_stale_uploads(&self, location: &Location, started_before: Timestamp) -> Result<u64> {
        let action = location.action("abort unfinished uploads to");
        let folder = format!("{}v2/", location.prefix);
        let is_stale = |upload: &xml::Upload| upload.initiated.is_some_and(|time| time < started_before);
        let aborting = async {
            let mut stale = self.list_uploads(&folder, &action).await?;
            stale.retain(is_stale);
            for upload in &stale {
                debug!(key = upload.key, "aborting an unfinished upload");
                self.abort_upload(&upload.key, &upload.id).await?;
            }
            Ok(stale.len() as u64)
        };
        let without =
            "no permission to abort unfinished uploads, leaving them to the lifecycle rules of the bucket";
        Ok(if_permitted(aborting.await, without)?.unwrap_or(0))
    }
}

impl Client {
    fn recent_immutability(&self) -> Option<Immutability> {
        let (immutability, read_at) = (*self.immutability.lock())?;
        (read_at.elapsed() < RARELY).then_some(immutability)
    }

    async fn download(&self, object: &Object, range: Option<Range<u64>>) -> Result<ByteStream> {
        match (
            download::read(&self.store, object, range.clone(), self.rate).await,
            &self.without_key,
        ) {
            // S3 refuses a key for an object that was stored without one.
            (Err(error), Some(store)) if error.is_refusal() => {
                download::read(store, object, range, self.rate)
                    .await
                    .map_err(|second| if second.is_retryable() { second } else { error })
            }
            (read, _) => read,
        }
    }

    /// Whether a request without a version gets this version of the object. `None` if it gets none.
    async fn is_current(&self, object: &Object) -> Result<Option<bool>> {
        let action = format!("read {}", object.key);
        let headers = self.head_version(&object.key, None, &action).await?;
        let wanted = object.version.as_deref();
        Ok(headers.map(|headers| text(&headers, "x-amz-version-id").or(Some("null")) == wanted))
    }

    async fn is_versioned(&self, location: &Location) -> Result<bool> {
        let action = location.action("read the versioning configuration of");
        let read = self
            .fetch(Request::query(vec![("versioning", "")]), &action)
            .await;
        match if_permitted(if_found(read), WITHOUT_VERSIONS)?.flatten() {
            Some(body) => Ok(xml::parse::<xml::Versioning>(&body, &action)?.status.is_some()),
            None => Ok(false),
        }
    }

    /// How long the bucket protects a new object.
    async fn retention(&self, action: &str) -> Result<Option<SignedDuration>> {
        let lock = match self
            .fetch(Request::query(vec![("object-lock", "")]), action)
            .await
        {
            Ok(body) => xml::parse::<xml::ObjectLock>(&body, action)?,
            Err(e)
                if matches!(
                    e.kind(),
                    ErrorKind::NotFound | ErrorKind::Unsupported | ErrorKind::Other
                ) =>
            {
                return Ok(None);
            }
            Err(e) if e.kind() == ErrorKind::AccessDenied => {
                warn!(error = %e, "can't read the object lock of the bucket");
                return Ok(None);
            }
            Err(e) => return Err(e),
        };
        let retention = lock.rule.and_then(|rule| rule.default_retention);
        let days = retention.map(|r| r.days.unwrap_or(0) + 365 * r.years.unwrap_or(0));
        Ok(days
            .filter(|days| *days > 0)
            .map(|days| SignedDuration::from_hours(24 * days)))
    }

    /// Whether the object's own retention or a legal hold prevents its deletion.
    async fn has_lock(&self, object: &Object) -> bool {
        let action = format!("read the lock of s3 object {}", object.key);
        let headers = self.head_version(&object.key, object.version.as_deref(), &action);
        let Ok(Some(headers)) = headers.await else {
            return false;
        };
        let until =
            text(&headers, "x-amz-object-lock-retain-until-date").and_then(|t| t.parse::<Timestamp>().ok());
        text(&headers, "x-amz-object-lock-legal-hold") == Some("ON")
            || until.is_some_and(|until| until > Timestamp::now())
    }

    /// Headers of a HEAD request, if the object exists.
    async fn head_version(
        &self,
        key: &str,
        version: Option<&str>,
        action: &str,
    ) -> Result<Option<HeaderMap>> {
        let request = Request {
            query: version_query(version),
            ..Request::new(Method::HEAD, key)
        };
        let with_key = Request {
            headers: self.customer_key.clone(),
            ..request.clone()
        };
        let response = if_found(match self.send(with_key, action).await {
            Err(error) if error.is_refusal() && self.without_key.is_some() => {
                self.send(request, action).await
            }
            response => response,
        })?;
        Ok(response.map(|response| response.into_parts().0.headers))
    }
}

fn is_version_denied(object: &Object, error: &Error) -> bool {
    object.version.is_some() && error.kind() == ErrorKind::AccessDenied
}

fn version_query(version: Option<&str>) -> Vec<(&'static str, &str)> {
    version
        .map(|version| ("versionId", version))
        .into_iter()
        .collect()
}

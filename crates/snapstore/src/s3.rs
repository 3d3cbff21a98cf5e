//! S3 and compatible stores.
//!
//! In a versioned bucket the oldest version of a key is the snapshot: where objects are locked, later
//! versions can only be mistakes or attacks.

mod client;
mod features;
mod identity;
mod listing;
mod partition;
mod settings;
mod upload;
mod xml;

use std::{ops::Range, sync::Arc};

use async_trait::async_trait;
use http::{HeaderMap, Method};
use jiff::{SignedDuration, Timestamp};
use tracing::{debug, warn};

pub(crate) use self::client::Client;
use crate::{
    bucket_client::{BucketClient, Location},
    error::{ErrorKind, Result, if_found, if_supported},
    store::{ByteStream, Immutability, ListedObject, Object},
    transport::{download, headers::text, request::Request},
};

#[async_trait]
impl BucketClient for Client {
    const SCHEME: &'static str = "s3";

    async fn list(&self, location: &Location) -> Result<Vec<ListedObject>> {
        let Immutability { versioned, retention } = self.immutability(location).await?;
        let mut listed = Vec::new();
        for folder in location.folders() {
            let action = location.action("list");
            for (mut object, excluded) in self.list_folder(&folder, versioned, &action).await? {
                let modified = object.last_modified;
                object.immutable_until = modified.zip(retention).and_then(|(t, r)| t.checked_add(r).ok());
                listed.push(ListedObject::new(&location.prefix, object, excluded));
            }
        }
        Ok(listed)
    }

    async fn get(self: Arc<Self>, object: &Object, range: Option<Range<u64>>) -> Result<ByteStream> {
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

    async fn delete(&self, object: &Object) -> Result<()> {
        let action = format!("delete s3 object {}", object.key);
        let request = Request {
            query: version_query(object.version.as_deref()),
            ..Request::new(Method::DELETE, &object.key)
        };
        if_found(self.send(request, &action).await).map(drop)
    }

    /// The object's headers show its lock only to those who may read that, so the bucket's default counts too.
    async fn is_locked(&self, object: &Object) -> bool {
        if self.has_lock(object).await {
            return true;
        }
        let retention = self
            .retention("read the object lock of the bucket")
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
            self.retention(&location.action("read the object lock of"))
                .await?
        } else {
            None
        };
        Ok(Immutability { versioned, retention })
    }

    async fn abort_stale_uploads(&self, location: &Location, started_before: Timestamp) -> Result<u64> {
        let action = location.action("abort unfinished uploads to");
        let [_, folder] = location.folders();
        let is_stale = |upload: &xml::Upload| upload.initiated.is_some_and(|time| time < started_before);
        let mut stale = if_supported(self.list_uploads(&folder, &action).await)?.unwrap_or_default();
        stale.retain(is_stale);
        for upload in &stale {
            debug!(key = upload.key, "aborting an unfinished upload");
            self.abort_upload(&upload.key, &upload.id).await?;
        }
        Ok(stale.len() as u64)
    }
}

impl Client {
    async fn is_versioned(&self, location: &Location) -> Result<bool> {
        let action = location.action("read the versioning of");
        match self
            .fetch(Request::query(vec![("versioning", "")]), &action)
            .await
        {
            Ok(body) => Ok(xml::parse::<xml::Versioning>(&body, &action)?.status.is_some()),
            Err(e)
                if matches!(
                    e.kind(),
                    ErrorKind::AccessDenied | ErrorKind::Unsupported | ErrorKind::NotFound
                ) =>
            {
                warn!(error = %e, "can't read whether the bucket has versions, using only the current ones");
                Ok(false)
            }
            Err(e) => Err(e),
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

fn version_query(version: Option<&str>) -> Vec<(&'static str, &str)> {
    version
        .map(|version| ("versionId", version))
        .into_iter()
        .collect()
}

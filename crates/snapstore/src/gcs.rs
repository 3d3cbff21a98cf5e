//! Google Cloud Storage.

mod client;
mod identity;
mod upload;

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use async_trait::async_trait;
use http::Method;
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use tracing::warn;

pub(crate) use self::client::Client;
use crate::{
    bucket_client::{BucketClient, Location},
    error::{Error, ErrorKind, Result, if_found},
    pages::{Pages, Start},
    paths::Paths,
    store::{ByteStream, EXCLUDE_TAG, Immutability, ListedObject, Object},
    transport::{download, request::Request},
};

/// An object, <https://cloud.google.com/storage/docs/json_api/v1/objects>.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Resource {
    name: String,
    size: String,
    etag: Option<String>,
    generation: Option<String>,
    crc32c: Option<String>,
    updated: Option<Timestamp>,
    retention_expiration_time: Option<Timestamp>,
    temporary_hold: bool,
    event_based_hold: bool,
    metadata: BTreeMap<String, String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Page {
    kind: String,
    items: Vec<Resource>,
    next_page_token: Option<String>,
}

/// The `kind` of listings.
const LIST_KIND: &str = "storage#objects";

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Bucket {
    versioning: Versioning,
    retention_policy: Option<RetentionPolicy>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Versioning {
    enabled: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RetentionPolicy {
    /// Seconds.
    retention_period: String,
}

/// Sessions of unfinished uploads can't be listed, and expire after a week.
#[async_trait]
impl BucketClient for Client {
    const SCHEME: &'static str = "gs";

    async fn list(&self, location: &Location, keys: &Paths) -> Result<Vec<ListedObject>> {
        let mut objects = Vec::new();
        for folder in location.folders(keys) {
            let resources = self.list_folder(&folder, keys, &location.action("list")).await?;
            objects.extend(resources.into_iter().map(|resource| {
                let mark = resource.metadata.get(EXCLUDE_TAG);
                let excluded = mark.is_some_and(|value| value == "true");
                ListedObject::new(&location.prefix, resource.into(), excluded)
            }));
        }
        Ok(objects)
    }

    async fn get(self: Arc<Self>, object: &Object, range: Option<Range<u64>>) -> Result<ByteStream> {
        download::read(&self.store, object, range, self.rate).await
    }

    async fn delete(&self, object: &Object) -> Result<()> {
        let action = format!("delete {}", object.key);
        let request = self.object_request(Method::DELETE, &object.key);
        if_found(self.send(request, &action).await).map(drop)
    }

    async fn immutability(&self, location: &Location) -> Result<Immutability> {
        let action = location.action("read the retention policy of");
        let request = Request::new(Method::GET, &self.bucket);
        match self.fetch::<Bucket>(request, &action).await {
            Ok(bucket) => {
                let policy = bucket.retention_policy;
                let seconds = policy.and_then(|policy| policy.retention_period.parse().ok());
                Ok(Immutability {
                    versioned: bucket.versioning.enabled,
                    retention: seconds.map(SignedDuration::from_secs),
                })
            }
            Err(error) if error.kind() == ErrorKind::AccessDenied || error.is_refusal() => {
                warn!(%error, "can't read the retention policy of the bucket");
                Ok(Immutability::default())
            }
            Err(error) => Err(error.for_bucket()),
        }
    }
}

impl Client {
    async fn list_folder(&self, prefix: &str, keys: &Paths, action: &str) -> Result<Vec<Resource>> {
        let (mut objects, mut pages) = (Vec::new(), Pages::new(action, prefix).of(keys));
        // A token is only valid with the offset of the request that has returned it.
        let (mut start, mut offset) = (Some(pages.start()), None);
        while let Some(Start { token, after }) = start {
            let token = token.filter(|_| after.is_none());
            offset = after.or(offset);
            let mut query = vec![("prefix", prefix)];
            query.extend(token.as_deref().map(|token| ("pageToken", token)));
            query.extend(offset.as_deref().map(|key| ("startOffset", key)));
            let request = Request {
                query,
                ..Request::new(Method::GET, &self.objects)
            };
            let page: Page = self.fetch(request, action).await.map_err(Error::for_bucket)?;
            let bad = |detail: String| Error::new(ErrorKind::BadResponse, action, detail);
            if page.kind != LIST_KIND {
                return Err(bad(format!("the response isn't a {LIST_KIND}")));
            }
            pages.check(page.items.iter().map(|resource| resource.name.as_str()))?;
            let has_no_size = |resource: &&Resource| resource.size.parse::<u64>().is_err();
            if let Some(resource) = page.items.iter().find(has_no_size) {
                return Err(bad(format!("{:?} has no size", resource.name)));
            }
            objects.extend(page.items.into_iter().filter(|item| pages.wants(&item.name)));
            let token = pages.next_by_token(page.next_page_token)?;
            start = pages.advance(token)?;
        }
        Ok(objects)
    }
}

impl From<Resource> for Object {
    fn from(resource: Resource) -> Self {
        let is_held = resource.temporary_hold || resource.event_based_hold;
        Self {
            key: resource.name,
            size: resource.size.parse().unwrap_or_default(),
            etag: resource.etag,
            last_modified: resource.updated,
            version: None,
            // A hold lasts until somebody removes it.
            immutable_until: if is_held {
                Some(Timestamp::MAX)
            } else {
                resource.retention_expiration_time
            },
        }
    }
}

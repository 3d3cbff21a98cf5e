//! Azure Blob Storage.

mod client;
mod upload;
mod xml;

use std::{ops::Range, sync::Arc};

use async_trait::async_trait;
use http::Method;
use jiff::Timestamp;
use tracing::warn;

pub(crate) use self::client::Client;
use crate::{
    bucket_client::{BucketClient, Location},
    error::{ErrorKind, Result, if_found},
    pages::Pages,
    paths::Paths,
    store::{ByteStream, ListedObject, Object},
    transport::{download, request::Request},
    xml_document::{self, Tags},
};

/// What a listing includes besides names, from the most to the least. Reading tags needs a permission of its own, and
/// accounts with a hierarchical namespace have none.
const DETAILS: &[&str] = &[
    "immutabilitypolicy,legalhold,tags",
    "immutabilitypolicy,legalhold",
];

/// The account's settings aren't visible to users of its data: listings say which objects are protected.
/// Blocks that were never committed can't be listed, and expire after a week.
#[async_trait]
impl BucketClient for Client {
    const SCHEME: &'static str = "azure";

    async fn list(&self, location: &Location, keys: &Paths) -> Result<Vec<ListedObject>> {
        let mut objects = Vec::new();
        let prefixes = location
            .folders(keys)
            .into_iter()
            .flat_map(|folder| keys.prefixes_in(&folder));
        for prefix in prefixes {
            let blobs = self.list_folder(&prefix, keys, &location.action("list")).await?;
            objects.extend(blobs.into_iter().map(|blob| {
                let excluded = blob.tags.as_ref().is_some_and(Tags::is_excluded);
                ListedObject::new(&location.prefix, blob.into(), excluded)
            }));
        }
        Ok(objects)
    }

    async fn get(self: Arc<Self>, object: &Object, range: Option<Range<u64>>) -> Result<ByteStream> {
        download::read(&self.store, object, range, self.rate).await
    }

    async fn delete(&self, object: &Object) -> Result<()> {
        let action = format!("delete {}", object.key);
        let request = Request::new(Method::DELETE, &object.key);
        if_found(self.send(request, &action).await).map(drop)
    }
}

impl Client {
    /// A listing can't begin after a name, so unwanted blobs are read and dropped.
    async fn list_folder(&self, prefix: &str, keys: &Paths, action: &str) -> Result<Vec<xml::Blob>> {
        let mut details = DETAILS;
        let (mut blobs, mut pages) = (Vec::new(), Pages::new(action, prefix).of(keys));
        let mut marker: Option<String> = None;
        loop {
            let mut query = vec![("restype", "container"), ("comp", "list"), ("prefix", prefix)];
            query.extend(details.first().map(|details| ("include", *details)));
            query.extend(marker.as_deref().map(|marker| ("marker", marker)));
            let page = match self.list_page(query, action).await {
                Err(error)
                    if !details.is_empty()
                        && (error.is_refusal()
                            || error.kind() == ErrorKind::AccessDenied && details == DETAILS) =>
                {
                    warn!(
                        %error,
                        details = details[0],
                        "can't list the blobs with their tags or immutability settings, continuing without \
                         them: snapshots that are tagged x-etcd-snapshot-exclude may be used anyway"
                    );
                    details = &details[1..];
                    continue;
                }
                page => page?,
            };
            pages.check(page.blobs.blobs.iter().map(|blob| blob.name.as_str()))?;
            blobs.extend(
                page.blobs
                    .blobs
                    .into_iter()
                    .filter(|blob| pages.wants(&blob.name)),
            );
            // Present but empty on the last page.
            let is_truncated = page.next_marker.as_ref().map(|marker| !marker.is_empty());
            let token = pages.next(is_truncated, page.next_marker)?;
            marker = pages.advance(token)?.and_then(|start| start.token);
            if marker.is_none() {
                return Ok(blobs);
            }
        }
    }

    async fn list_page(&self, query: Vec<(&'static str, &str)>, action: &str) -> Result<xml::ListBlobs> {
        let page = self.fetch(Request::query(query), action).await?;
        // The document starts with a byte order mark.
        let page = page.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&page);
        xml_document::parse(page, &["EnumerationResults"], action)
    }
}

impl From<xml::Blob> for Object {
    fn from(xml::Blob { name, properties, .. }: xml::Blob) -> Self {
        let time = |text: String| jiff::fmt::rfc2822::parse(&text).ok().map(|time| time.timestamp());
        let until = properties.immutability_policy_until_date.and_then(time);
        let is_held = properties.legal_hold.unwrap_or_default();
        Self {
            key: name,
            size: properties.length,
            etag: properties.etag,
            last_modified: properties.last_modified.and_then(time),
            version: None,
            // A legal hold lasts until somebody removes it.
            immutable_until: if is_held { Some(Timestamp::MAX) } else { until },
        }
    }
}

//! Listings of objects, their versions and unfinished uploads.

use std::collections::BTreeSet;

use futures::{StreamExt as _, TryStreamExt as _};
use http::Method;

use super::{WITHOUT_VERSIONS, client::Client, is_version_denied, version_query, xml};
use crate::{
    error::{Result, if_found, if_permitted, if_supported},
    pages::{Pages, Start},
    paths::Paths,
    store::Object,
    transport::request::Request,
    xml_document::Tags,
};

/// Tags of objects that are read in parallel.
const MAX_PARALLEL_REQUESTS: usize = 32;

impl Client {
    /// The objects below a prefix, each with whether it is marked as excluded.
    pub(super) async fn list_folder(
        &self,
        prefix: &str,
        keys: &Paths,
        versioned: bool,
        action: &str,
    ) -> Result<Vec<(Object, bool)>> {
        let mut keys = keys.clone();
        keys.may_skip = keys.skips_in(prefix) && self.can_skip(prefix, action).await?;
        let keys = &keys;
        let versions = if versioned {
            if_permitted(
                self.readable_versions(prefix, keys, action).await,
                WITHOUT_VERSIONS,
            )?
        } else {
            None
        };
        let Some((objects, deleted)) = versions else {
            let objects = match if_supported(self.list_objects(prefix, keys, action).await)? {
                Some(objects) => objects,
                None => self.list_objects_v1(prefix, keys, action).await?,
            };
            return Ok(objects.into_iter().map(|object| (object, false)).collect());
        };
        futures::stream::iter(objects)
            .map(|object| async {
                let excluded = deleted.contains(&object.key) && self.has_exclude_tag(&object).await?;
                Ok((object, excluded))
            })
            .buffered(MAX_PARALLEL_REQUESTS)
            .try_collect()
            .await
    }

    /// Whether the server begins a listing after a name that no object has. Some ignore that name, and others list nothing,
    /// which would look like a store without deltas. It is tried once, with the first two objects below `prefix`.
    async fn can_skip(&self, prefix: &str, action: &str) -> Result<bool> {
        if let Some(known) = self.can_skip.get() {
            return Ok(*known);
        }
        let Some(first) = if_supported(self.first_keys(prefix, None, action).await)? else {
            // With the first version of the API, each page begins after a name.
            return Ok(*self.can_skip.get_or_init(|| true));
        };
        let [first, second, ..] = &first[..] else {
            return Ok(false);
        };
        let between = format!("{first}!");
        let after = if_supported(self.first_keys(prefix, Some(&between), action).await)?;
        let skips = after.is_some_and(|keys| keys.first() == Some(second));
        Ok(*self.can_skip.get_or_init(|| skips))
    }

    async fn first_keys(&self, prefix: &str, after: Option<&str>, action: &str) -> Result<Vec<String>> {
        let mut query = vec![("list-type", "2"), ("prefix", prefix), ("max-keys", "2")];
        query.extend(after.map(|key| ("start-after", key)));
        let page: xml::ListObjects = xml::parse(&self.fetch(Request::query(query), action).await?, action)?;
        Ok(page.contents.into_iter().map(|contents| contents.key).collect())
    }

    /// Lists the versions. Fails if that brings back deleted objects which the credentials may not read.
    async fn readable_versions(
        &self,
        prefix: &str,
        keys: &Paths,
        action: &str,
    ) -> Result<(Vec<Object>, BTreeSet<String>)> {
        let (objects, deleted) = self.list_versions(prefix, keys, action).await?;
        // Only an object that is readable without its version shows that the right to versions is what lacks. If
        // all are deleted, they stay listed: the store isn't empty.
        let sample = objects.iter().rfind(|object| !deleted.contains(&object.key));
        if !deleted.is_empty()
            && let Some(sample) = sample
            && let Err(error) = self
                .head_version(&sample.key, sample.version.as_deref(), action)
                .await
            && is_version_denied(sample, &error)
            && matches!(self.is_current(sample).await, Ok(Some(true)))
        {
            return Err(error);
        }
        Ok((objects, deleted))
    }

    async fn list_objects(&self, prefix: &str, keys: &Paths, action: &str) -> Result<Vec<Object>> {
        let (mut objects, mut pages) = (Vec::new(), Pages::new(action, prefix).of(keys));
        let mut start = Some(pages.start());
        while let Some(Start { token, after }) = start {
            let mut query = vec![("list-type", "2"), ("prefix", prefix)];
            let after = after.as_deref().map(|key| ("start-after", key));
            query.extend(after.or_else(|| token.as_deref().map(|token| ("continuation-token", token))));
            let page = self.fetch(Request::query(query), action).await?;
            let page: xml::ListObjects = xml::parse(&page, action)?;
            pages.check(page.contents.iter().map(|contents| contents.key.as_str()))?;
            objects.extend(wanted(&pages, page.contents));
            let token = pages.next(page.is_truncated, page.next_continuation_token)?;
            start = pages.advance(token)?;
        }
        Ok(objects)
    }

    /// For servers without `ListObjectsV2`: a page begins after the last key of the one before.
    async fn list_objects_v1(&self, prefix: &str, keys: &Paths, action: &str) -> Result<Vec<Object>> {
        let (mut objects, mut pages) = (Vec::new(), Pages::new(action, prefix).of(keys));
        let mut start = Some(pages.start());
        while let Some(Start { token, after }) = start {
            let (mut query, marker) = (vec![("prefix", prefix)], after.or(token));
            query.extend(marker.as_deref().map(|marker| ("marker", marker)));
            let page: xml::ListObjects =
                xml::parse(&self.fetch(Request::query(query), action).await?, action)?;
            pages.check(page.contents.iter().map(|contents| contents.key.as_str()))?;
            let last = page.contents.last().map(|last| last.key.clone());
            let token = pages.next(page.is_truncated, last)?;
            objects.extend(wanted(&pages, page.contents));
            start = pages.advance(token)?;
        }
        Ok(objects)
    }

    /// The oldest version of each key, and the keys that have a delete marker.
    pub(super) async fn list_versions(
        &self,
        prefix: &str,
        keys: &Paths,
        action: &str,
    ) -> Result<(Vec<Object>, BTreeSet<String>)> {
        let (mut objects, mut deleted): (Vec<Object>, _) = (Vec::new(), BTreeSet::new());
        let mut pages = Pages::with_versions(action, prefix).of(keys);
        let mut marker = Marker::new(pages.start().after, None);
        loop {
            let query = Marker::query(marker.as_ref(), prefix, "versions", "version-id-marker");
            let page = self.fetch(Request::query(query), action).await?;
            let page: xml::ListVersions = xml::parse(&page, action)?;
            let markers = page.delete_markers.iter().map(|marker| &marker.key);
            let keys = page.versions.iter().map(|version| &version.key).chain(markers);
            pages.check(keys.map(String::as_str))?;
            let markers = page.delete_markers.into_iter().map(|marker| marker.key);
            deleted.extend(markers.filter(|key| pages.wants(key)));
            for version in wanted(&pages, page.versions) {
                match objects.last_mut().filter(|last| last.key == version.key) {
                    // The versions of a key are sorted from newest to oldest.
                    Some(last) => *last = version,
                    None => objects.push(version),
                }
            }
            let next = Marker::new(page.next_key_marker, page.next_version_id_marker);
            marker = Marker::next(&mut pages, page.is_truncated, next)?;
            if marker.is_none() {
                return Ok((objects, deleted));
            }
        }
    }

    pub(super) async fn list_uploads(&self, prefix: &str, action: &str) -> Result<Vec<xml::Upload>> {
        let (mut uploads, mut pages) = (Vec::new(), Pages::with_versions(action, prefix));
        let mut marker: Option<Marker> = None;
        loop {
            let query = Marker::query(marker.as_ref(), prefix, "uploads", "upload-id-marker");
            let page = self.fetch(Request::query(query), action).await?;
            let page: xml::ListUploads = xml::parse(&page, action)?;
            pages.check(page.uploads.iter().map(|upload| upload.key.as_str()))?;
            uploads.extend(page.uploads);
            let next = Marker::new(page.next_key_marker, page.next_upload_id_marker);
            marker = Marker::next(&mut pages, page.is_truncated, next)?;
            if marker.is_none() {
                return Ok(uploads);
            }
        }
    }

    /// A tag that may not be read excludes nothing: otherwise a delete marker alone would take a backup away.
    async fn has_exclude_tag(&self, object: &Object) -> Result<bool> {
        let action = format!("read the tags of {}", object.key);
        let mut query = vec![("tagging", "")];
        query.extend(version_query(object.version.as_deref()));
        let request = Request {
            query,
            ..Request::new(Method::GET, &object.key)
        };
        let read = match self.fetch(request, &action).await {
            Err(error) if error.has_stale_credentials() => return Err(error),
            read => read,
        };
        let without = "no permission to read the tags of a snapshot that has a delete marker, so the snapshot \
             is used even if it is tagged x-etcd-snapshot-exclude";
        match if_permitted(if_found(read), without)?.flatten() {
            Some(body) => Ok(xml::parse::<Tags>(&body, &action)?.is_excluded()),
            None => Ok(false),
        }
    }
}

fn wanted(pages: &Pages<'_>, page: Vec<xml::Contents>) -> impl Iterator<Item = Object> {
    let wanted = page.into_iter().filter(|contents| pages.wants(&contents.key));
    wanted.map(Object::from)
}

/// Where the next page starts in a listing with several entries per key.
struct Marker {
    key: String,
    /// Of the version or upload; may be empty.
    id: String,
}

impl Marker {
    fn new(key: Option<String>, id: Option<String>) -> Option<Self> {
        let id = id.unwrap_or_default();
        key.filter(|key| !key.is_empty()).map(|key| Self { key, id })
    }

    fn next(pages: &mut Pages<'_>, is_truncated: Option<bool>, next: Option<Self>) -> Result<Option<Self>> {
        let token = next.as_ref().map(|next| format!("{}\0{}", next.key, next.id));
        let token = pages.next(is_truncated, token)?;
        let start = pages.advance(token)?;
        Ok(start.and_then(|start| Self::new(start.after, None).or(next)))
    }

    /// The query for the first page, or for the one at `marker`.
    fn query<'a>(
        marker: Option<&'a Self>,
        prefix: &'a str,
        listing: &'static str,
        id_name: &'static str,
    ) -> Vec<(&'static str, &'a str)> {
        let mut query = vec![("prefix", prefix), (listing, "")];
        if let Some(Self { key, id }) = marker {
            query.push(("key-marker", key));
            query.extend((!id.is_empty()).then_some((id_name, id.as_str())));
        }
        query
    }
}

impl From<xml::Contents> for Object {
    fn from(contents: xml::Contents) -> Self {
        Self {
            key: contents.key,
            size: contents.size,
            etag: contents.etag,
            last_modified: contents.last_modified,
            version: contents.version_id,
            immutable_until: None,
        }
    }
}

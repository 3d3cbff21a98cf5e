//! Documents of the S3 API, <https://docs.aws.amazon.com/AmazonS3/latest/API/>.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{
    error::{Error, ErrorKind, Result},
    xml_document::{self, Tags},
};

const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

/// A document that is recognized by its root element.
pub(super) trait Document: for<'de> Deserialize<'de> {
    const ROOT: &'static str;
}

macro_rules! roots {
    ($($document:ty = $root:literal),* $(,)?) => {$(
        impl Document for $document {
            const ROOT: &'static str = $root;
        }
    )*};
}

roots! {
    ListObjects = "ListBucketResult",
    ListVersions = "ListVersionsResult",
    ListUploads = "ListMultipartUploadsResult",
    Versioning = "VersioningConfiguration",
    ObjectLock = "ObjectLockConfiguration",
    Tags = "Tagging",
    DeleteResult = "DeleteResult",
    CreatedUpload = "InitiateMultipartUploadResult",
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct ListObjects {
    pub contents: Vec<Contents>,
    pub is_truncated: Option<bool>,
    pub next_continuation_token: Option<String>,
}

/// An object without a size is an error: it would look empty.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Contents {
    pub key: String,
    pub size: u64,
    #[serde(rename = "ETag")]
    pub etag: Option<String>,
    pub last_modified: Option<Timestamp>,
    /// Only in listings of versions. "null" if the object is older than the bucket's versioning.
    pub version_id: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct ListVersions {
    /// Newest first for each key.
    #[serde(rename = "Version")]
    pub versions: Vec<Contents>,
    #[serde(rename = "DeleteMarker")]
    pub delete_markers: Vec<DeleteMarker>,
    pub is_truncated: Option<bool>,
    pub next_key_marker: Option<String>,
    pub next_version_id_marker: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct DeleteMarker {
    pub key: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct ListUploads {
    #[serde(rename = "Upload")]
    pub uploads: Vec<Upload>,
    pub is_truncated: Option<bool>,
    pub next_key_marker: Option<String>,
    pub next_upload_id_marker: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Upload {
    pub key: String,
    #[serde(rename = "UploadId")]
    pub id: String,
    pub initiated: Option<Timestamp>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Versioning {
    /// `Enabled`, `Suspended` or nothing.
    pub status: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct ObjectLock {
    pub rule: Option<LockRule>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct LockRule {
    pub default_retention: Option<DefaultRetention>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct DefaultRetention {
    pub days: Option<i64>,
    pub years: Option<i64>,
}

/// Response to `CreateMultipartUpload`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct CreatedUpload {
    pub upload_id: String,
}

/// Response to `CompleteMultipartUpload`. The status is sent before the upload is completed, so that an error
/// may follow a status 200.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct CompletedUpload {
    pub code: Option<String>,
    pub message: Option<String>,
}

pub(super) fn parse<T: Document>(body: &[u8], action: &str) -> Result<T> {
    xml_document::parse(body, &[T::ROOT], action)
}

pub(super) fn completed_upload(body: &[u8], action: &str) -> Result<CompletedUpload> {
    xml_document::parse(body, &["CompleteMultipartUploadResult", "Error"], action)
}

/// The request of `CompleteMultipartUpload`.
#[derive(Debug, Serialize)]
#[serde(rename = "CompleteMultipartUpload")]
pub(super) struct CompleteUpload<'a> {
    #[serde(rename = "@xmlns")]
    namespace: &'static str,
    #[serde(rename = "Part")]
    parts: &'a [Part],
}

/// An uploaded part.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Part {
    #[serde(rename = "PartNumber")]
    pub number: usize,
    #[serde(rename = "ETag")]
    pub etag: String,
    /// Base64.
    #[serde(rename = "ChecksumSHA256", skip_serializing_if = "Option::is_none")]
    pub checksum: Option<String>,
}

impl<'a> CompleteUpload<'a> {
    pub(super) fn document(parts: &'a [Part], action: &str) -> Result<String> {
        let request = Self {
            namespace: NAMESPACE,
            parts,
        };
        write(&request, action)
    }
}

/// The request of `DeleteObjects`.
#[derive(Debug, Serialize)]
pub(super) struct Delete {
    #[serde(rename = "@xmlns")]
    namespace: &'static str,
    #[serde(rename = "Object")]
    objects: Vec<Named>,
}

impl Delete {
    pub(super) fn document<'a>(keys: impl Iterator<Item = &'a str>, action: &str) -> Result<String> {
        let request = Self {
            namespace: NAMESPACE,
            objects: keys.map(|key| Named { key: key.to_owned() }).collect(),
        };
        write(&request, action)
    }
}

/// Response to `DeleteObjects`. The objects that stay have an element `Error` instead.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct DeleteResult {
    pub deleted: Vec<Named>,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Named {
    pub key: String,
}

fn write(request: &impl Serialize, action: &str) -> Result<String> {
    quick_xml::se::to_string(request).map_err(|e| Error::new(ErrorKind::Other, action, e.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// AWS sorts both kinds of elements together, by their keys.
    #[test]
    fn versions_and_delete_markers_may_alternate() {
        let page = "<ListVersionsResult><Version><Key>a</Key><Size>1</Size></Version>\
                    <DeleteMarker><Key>b</Key></DeleteMarker><Version><Key>b</Key><Size>1</Size></Version>\
                    <DeleteMarker><Key>c</Key></DeleteMarker></ListVersionsResult>";
        let page: ListVersions = parse(page.as_bytes(), "list").unwrap();
        assert_eq!((page.versions.len(), page.delete_markers.len()), (2, 2));
    }
}

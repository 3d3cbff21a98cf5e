//! Uploads to S3: in one request, or in parts.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use tracing::{info, warn};

use super::{
    client::{Client, Digest},
    features::Features,
    xml,
};
use crate::{
    body::{CommitCheck, Content},
    bucket_client::{Checksum, ObjectHead, UploadClient, UploadContext},
    error::{Error, ErrorKind, Result, if_found},
    paths::Paths,
    store::Object,
    transport::{
        headers::{self, text},
        request::Request,
    },
    upload::{allow_existing, send_parts},
};

const TOKEN: HeaderName = HeaderName::from_static("x-amz-meta-upload-token");
const ALGORITHM: HeaderName = HeaderName::from_static("x-amz-checksum-algorithm");

const MAX_PARTS: usize = 10_000;

/// Waits before the attempts to complete an upload.
const COMPLETION_WAITS: [Duration; 4] = [
    Duration::ZERO,
    Duration::from_millis(500),
    Duration::from_secs(1),
    Duration::from_secs(2),
];

#[async_trait]
impl UploadClient for Client {
    async fn head(&self, key: &str, action: &str) -> Result<Option<ObjectHead>> {
        let Some(headers) = self.head_version(key, None, action).await? else {
            return Ok(None);
        };
        let current = describe(key, &headers);
        match self.head_of_older_version(&current.object, action).await {
            // Listings use the current objects then, too.
            Err(error) if is_withheld(&error) => Ok(Some(current)),
            older => Ok(older?.or(Some(current))),
        }
    }

    async fn put(&self, upload: &UploadContext, content: Bytes) -> Result<()> {
        let features = *self.features();
        let ((), accepted) = features
            .negotiate(|features| self.put_with(upload, features, content.clone()))
            .await?;
        if accepted != features {
            info!(
                sha256 = accepted.sha256,
                conditional = accepted.conditional,
                "the store doesn't support an upload feature, continuing without it"
            );
            *self.features() = accepted;
        }
        Ok(())
    }

    async fn put_parts(&self, upload: &UploadContext, content: Content, commit: CommitCheck) -> Result<u64> {
        let UploadContext { key, action, .. } = upload;
        let features = self.features().unconditional();
        let (id, features) = features
            .negotiate(|features| self.create_upload(upload, features))
            .await?;
        let sent = async {
            let send_one = |number, part| self.send_part(upload, &id, features, number, part);
            let (parts, sent) = send_parts(content, MAX_PARTS, action, send_one).await?;
            commit.check(sent, action).await?;
            self.complete_upload(upload, &id, &parts).await?;
            Ok(sent)
        }
        .await;
        if let Err(error) = &sent {
            warn!(%error, key, "upload failed, deleting its parts");
            let aborted = self.abort_upload(key, &id).await;
            aborted.unwrap_or_else(|error| warn!(%error, key, "can't delete parts"));
        }
        sent
    }
}

impl Client {
    /// Headers of the request that creates the object.
    fn creation_headers(&self, upload: &UploadContext) -> Result<HeaderMap> {
        if let Some(fault) = self.encryption_fault {
            return Err(upload.error(ErrorKind::InvalidConfig, fault));
        }
        let mut headers = self.encryption.clone();
        let token = HeaderValue::from_str(&upload.token);
        headers.extend(token.ok().map(|token| (TOKEN, token)));
        Ok(headers)
    }

    /// The oldest version of an object, unless that is the current one. A server that ignores `If-None-Match` keeps
    /// both of two simultaneous uploads. Only the first has succeeded, because listings return that one.
    async fn head_of_older_version(&self, current: &Object, action: &str) -> Result<Option<ObjectHead>> {
        let Object { key, version, .. } = current;
        if matches!(version.as_deref(), None | Some("null")) {
            return Ok(None);
        }
        let (oldest, deleted) = self.list_versions(key, &Paths::all(), action).await?;
        // The name of a deleted object is free again, as it is for `If-None-Match`.
        if deleted.contains(key) {
            return Ok(None);
        }
        let is_older = |object: &&Object| object.key == *key && object.version != *version;
        let Some(older) = oldest.iter().find(is_older) else {
            return Ok(None);
        };
        let headers = self.head_version(key, older.version.as_deref(), action).await?;
        Ok(headers.map(|headers| describe(key, &headers)))
    }

    /// Keeps a request from replacing an object: by failing if the object exists, and by the headers that it returns.
    /// These alone aren't enough, because some servers accept `If-None-Match` and ignore it.
    async fn unless_exists(&self, upload: &UploadContext, features: Features) -> Result<HeaderMap> {
        let has_condition = features.conditional && !self.may_ignore_conditions;
        match self.head_version(&upload.key, None, &upload.action).await {
            Ok(None) => {}
            Ok(Some(_)) => return Err(upload.error(ErrorKind::AlreadyExists, "")),
            // AWS admits that an object is missing only to those who may list the bucket.
            Err(error) if has_condition && is_withheld(&error) => {}
            Err(error) => return Err(error),
        }
        let condition = (header::IF_NONE_MATCH, HeaderValue::from_static("*"));
        Ok(features.conditional.then_some(condition).into_iter().collect())
    }

    async fn put_with(&self, upload: &UploadContext, features: Features, content: Bytes) -> Result<()> {
        let mut headers = self.unless_exists(upload, features).await?;
        headers.extend(self.creation_headers(upload)?);
        let digest = Digest::of(&content);
        let request = Request {
            headers,
            body: content,
            ..Request::new(Method::PUT, &upload.key)
        };
        self.send_content(request, digest, features, &upload.action)
            .await
            .map(drop)
    }

    async fn create_upload(&self, upload: &UploadContext, features: Features) -> Result<String> {
        let mut headers = self.creation_headers(upload)?;
        if features.sha256 {
            headers.insert(ALGORITHM, HeaderValue::from_static("SHA256"));
        }
        let request = Request {
            query: vec![("uploads", "")],
            headers,
            ..Request::new(Method::POST, &upload.key)
        };
        let created = self.fetch(request, &upload.action).await?;
        Ok(xml::parse::<xml::CreatedUpload>(&created, &upload.action)?.upload_id)
    }

    async fn send_part(
        &self,
        upload: &UploadContext,
        id: &str,
        features: Features,
        number: usize,
        content: Bytes,
    ) -> Result<xml::Part> {
        let digest = Digest::of(&content);
        let part_number = number.to_string();
        let request = Request {
            query: vec![("partNumber", &part_number), ("uploadId", id)],
            headers: self.customer_key.clone(),
            body: content,
            ..Request::new(Method::PUT, &upload.key)
        };
        let send = |features| self.send_content(request.clone(), digest, features, &upload.action);
        let (response, features) = features.negotiate(send).await?;
        let etag = text(response.headers(), "etag").ok_or_else(|| {
            let detail = format!("the store gave no etag for part {number}");
            upload.error(ErrorKind::Other, detail)
        })?;
        let checksum = features.sha256.then(|| digest.base64());
        Ok(xml::Part {
            number,
            etag: etag.to_owned(),
            checksum,
        })
    }

    async fn complete_upload(&self, upload: &UploadContext, id: &str, parts: &[xml::Part]) -> Result<()> {
        let features = Features {
            sha256: parts.iter().all(|part| part.checksum.is_some()),
            ..*self.features()
        };
        let mut message = String::new();
        for wait in COMPLETION_WAITS {
            tokio::time::sleep(wait).await;
            let completed = features
                .negotiate(|features| self.try_complete(upload, id, features, parts))
                .await;
            match allow_existing(completed.map(|(error, _)| error)) {
                // The upload has ended: a request whose response was lost has completed it.
                Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
                Err(e) => return Err(e),
                Ok(None) => return Ok(()),
                Ok(Some(error)) => message = error,
            }
            warn!(
                message,
                key = upload.key,
                "the store could not complete the upload"
            );
        }
        Err(upload.error(ErrorKind::Unavailable, message))
    }

    /// Returns an error that the store reports with status 200: it sends the status before it has completed
    /// the upload.
    async fn try_complete(
        &self,
        upload: &UploadContext,
        id: &str,
        features: Features,
        parts: &[xml::Part],
    ) -> Result<Option<String>> {
        let mut parts = parts.to_vec();
        for part in &mut parts {
            part.checksum.take_if(|_| !features.sha256);
        }
        let document = xml::CompleteUpload::document(&parts, &upload.action)?;
        let mut headers = self.unless_exists(upload, features).await?;
        headers.extend(self.customer_key.clone());
        let request = Request {
            query: vec![("uploadId", id)],
            headers,
            body: document.into(),
            ..Request::new(Method::POST, &upload.key)
        };
        let response = self.fetch(request, &upload.action).await?;
        if response.is_empty() {
            return Ok(None);
        }
        let xml::CompletedUpload { code, message } = xml::completed_upload(&response, &upload.action)?;
        Ok(code.map(|code| format!("{code}: {}", message.unwrap_or_default())))
    }

    pub(super) async fn abort_upload(&self, key: &str, id: &str) -> Result<()> {
        let action = format!("abort the upload of s3 object {key}");
        let request = Request {
            query: vec![("uploadId", id)],
            ..Request::new(Method::DELETE, key)
        };
        if_found(self.send(request, &action).await).map(drop)
    }
}

/// Whether the store won't answer such a request, however often it is sent.
fn is_withheld(error: &Error) -> bool {
    error.kind() == ErrorKind::AccessDenied || error.is_refusal()
}

fn describe(key: &str, headers: &HeaderMap) -> ObjectHead {
    let retained = text(headers, "x-amz-object-lock-retain-until-date");
    ObjectHead {
        object: Object {
            version: text(headers, "x-amz-version-id").map(str::to_owned),
            immutable_until: retained.and_then(|t| t.parse().ok()),
            ..headers::object(key, headers)
        },
        token: text(headers, TOKEN.as_str()).map(str::to_owned),
        checksum: text(headers, "etag").and_then(Checksum::from_etag),
    }
}

//! Uploads to Google: in one request, or in parts that belong to a session. The object of a session becomes
//! visible with its last part.

use async_trait::async_trait;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::{Buf as _, Bytes};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use object_store::client::HttpResponse;
use serde_json::json;
use tracing::warn;

use super::{
    Resource,
    client::{Client, parse},
};
use crate::{
    body::{CommitCheck, Content},
    bucket_client::{Checksum, ObjectHead, UploadClient, UploadContext},
    error::{Error, ErrorKind, Result, if_found},
    transport::{
        headers::text,
        request::{self, Request},
    },
    upload::{PART_SIZE, allow_existing},
};

/// Name of the metadata field with [`UploadContext::token`].
const TOKEN: &str = "upload-token";

/// The store may accept only the beginning of a part. The rest is sent so many times.
const MAX_REPEATS: usize = 5;

#[async_trait]
impl UploadClient for Client {
    async fn head(&self, key: &str, action: &str) -> Result<Option<ObjectHead>> {
        let request = self.object_request(Method::GET, key);
        let resource = if_found(self.fetch::<Resource>(request, action).await)?;
        Ok(resource.map(|resource| ObjectHead {
            token: resource.metadata.get(TOKEN).cloned(),
            checksum: resource.crc32c.as_deref().and_then(checksum),
            object: resource.into(),
        }))
    }

    async fn put(&self, upload: &UploadContext, content: Bytes) -> Result<()> {
        let UploadContext { key, token, .. } = upload;
        let sum = base64(crc32c::crc32c(&content));
        let resource = json!({ "name": key, "crc32c": sum, "metadata": { TOKEN: token } });
        // The random token separates the parts of the body: the content doesn't contain it.
        let head = format!(
            "--{token}\r\ncontent-type: application/json\r\n\r\n{resource}\r\n\
             --{token}\r\ncontent-type: application/octet-stream\r\n\r\n"
        );
        let end = format!("\r\n--{token}--\r\n");
        let body = [head.as_bytes(), &content, end.as_bytes()].concat();
        let content_type = format!("multipart/related; boundary={token}");
        self.create(upload, "multipart", &content_type, body.into())
            .await
            .map(drop)
    }

    async fn put_parts(&self, upload: &UploadContext, content: Content, commit: CommitCheck) -> Result<u64> {
        let session = Session {
            client: self,
            upload,
            url: self.start_session(upload).await?,
        };
        let sent = session.send_all(content, commit).await;
        if let Err(error) = &sent {
            warn!(%error, key = upload.key, "upload failed, canceling the upload session");
            // The store confirms it with a status that counts as an error. Other sessions expire after a
            // week.
            session
                .request(Method::DELETE, Bytes::new(), HeaderMap::new())
                .await
                .ok();
        }
        sent
    }
}

impl Client {
    /// Starts an upload that fails if the object exists.
    async fn create(
        &self,
        upload: &UploadContext,
        upload_type: &str,
        content_type: &str,
        body: Bytes,
    ) -> Result<HttpResponse> {
        let content_type = HeaderValue::try_from(content_type).ok();
        let request = Request {
            query: vec![("uploadType", upload_type), ("ifGenerationMatch", "0")],
            headers: HeaderMap::from_iter(content_type.map(|value| (header::CONTENT_TYPE, value))),
            body,
            ..Request::new(Method::POST, &self.uploads)
        };
        let response = self.send(request, &upload.action).await;
        response.map_err(Error::for_bucket)
    }

    /// Returns the URL of the session.
    async fn start_session(&self, upload: &UploadContext) -> Result<String> {
        let resource = json!({ "name": upload.key, "metadata": { TOKEN: upload.token } });
        let body = resource.to_string().into();
        let response = self.create(upload, "resumable", "application/json", body).await?;
        let url = text(response.headers(), header::LOCATION.as_str());
        let url =
            url.ok_or_else(|| upload.error(ErrorKind::BadResponse, "the store returned no upload session"))?;
        if !self.is_trusted(url) {
            let detail = "the store returned an upload URL at another host than its endpoint, and Druid sends \
                 neither data nor the access token to other hosts: check the endpoint";
            return Err(upload.error(ErrorKind::InvalidConfig, detail));
        }
        Ok(url.to_owned())
    }
}

struct Session<'a> {
    client: &'a Client,
    upload: &'a UploadContext,
    url: String,
}

enum SessionState {
    /// Bytes that GCS has received so far.
    Incomplete(u64),
    Complete(Resource),
}

impl Session<'_> {
    async fn send_all(&self, mut content: Content, commit: CommitCheck) -> Result<u64> {
        let mut part = content.next_part(PART_SIZE, &self.upload.action).await?;
        let (mut offset, mut sum) = (0, 0);
        loop {
            let next = content.next_part(PART_SIZE, &self.upload.action).await?;
            let end = offset + part.len() as u64;
            sum = crc32c::crc32c_append(sum, &part);
            if next.is_empty() {
                commit.check(end, &self.upload.action).await?;
                let state = allow_existing(self.send_part(offset, part, Some(end)).await.map(Some))?;
                if let Some(SessionState::Complete(resource)) = state {
                    self.compare(&resource, &base64(sum)).await?;
                }
                return Ok(end);
            }
            self.send_part(offset, part, None).await?;
            (part, offset) = (next, end);
        }
    }

    /// Sends a part, and its rest if the store accepts less. `total`: bytes of the object, with the last
    /// part.
    async fn send_part(&self, offset: u64, mut part: Bytes, total: Option<u64>) -> Result<SessionState> {
        let mut from = offset;
        for _ in 0..MAX_REPEATS {
            let end = from + part.len() as u64;
            match self.send_range(from, part.clone(), total).await? {
                SessionState::Incomplete(at) if total.is_none() && at == end => {
                    return Ok(SessionState::Incomplete(at));
                }
                SessionState::Incomplete(at) if (from..end).contains(&at) => {
                    part.advance(usize::try_from(at - from).unwrap_or(part.len()));
                    from = at;
                }
                SessionState::Incomplete(at) => {
                    let detail = format!("the store has received {at} bytes, but {end} were sent");
                    return Err(self.upload.error(ErrorKind::Corrupt, detail));
                }
                complete @ SessionState::Complete(_) => return Ok(complete),
            }
        }
        let detail = "the store stopped accepting the upload";
        Err(self.upload.error(ErrorKind::Unavailable, detail))
    }

    async fn send_range(&self, from: u64, part: Bytes, total: Option<u64>) -> Result<SessionState> {
        let last = from + part.len() as u64 - 1;
        let total = total.map_or_else(|| "*".to_owned(), |total| total.to_string());
        let range = HeaderValue::try_from(format!("bytes {from}-{last}/{total}"));
        let headers = HeaderMap::from_iter(range.ok().map(|range| (header::CONTENT_RANGE, range)));
        let response = self.request(Method::PUT, part, headers).await?;
        if response.status() == StatusCode::PERMANENT_REDIRECT {
            let range = text(response.headers(), header::RANGE.as_str());
            let last = range.and_then(|range| range.rsplit('-').next()?.parse::<u64>().ok());
            return Ok(SessionState::Incomplete(last.map_or(0, |last| last + 1)));
        }
        let body = request::read(response, &self.upload.action).await?;
        Ok(SessionState::Complete(parse(&body, &self.upload.action)?))
    }

    async fn request(&self, method: Method, body: Bytes, headers: HeaderMap) -> Result<HttpResponse> {
        let request = Request {
            method,
            headers,
            body,
            ..Request::default()
        };
        let request = request.build_for(&self.url, &self.upload.action)?;
        self.client.execute(request, &self.upload.action).await
    }

    /// Deletes the new object if its checksum is wrong. The checksum of a session's content is only known at
    /// its end.
    async fn compare(&self, resource: &Resource, sum: &str) -> Result<()> {
        if resource.crc32c.as_deref().is_none_or(|found| found == sum) {
            return Ok(());
        }
        let generation = resource.generation.as_deref();
        let request = Request {
            query: generation
                .map(|generation| ("generation", generation))
                .into_iter()
                .collect(),
            ..self.client.object_request(Method::DELETE, &self.upload.key)
        };
        let deleted = self.client.send(request, &self.upload.action).await;
        let state = deleted.map_or("could not be deleted", |_| "was deleted");
        let detail = format!("the stored content differs from what was sent; the object {state}");
        Err(self.upload.error(ErrorKind::Corrupt, detail))
    }
}

fn checksum(text: &str) -> Option<Checksum> {
    let bytes = BASE64_STANDARD.decode(text).ok()?;
    Some(Checksum::Crc32c(u32::from_be_bytes(bytes.try_into().ok()?)))
}

/// A CRC-32C as in Google's API.
fn base64(sum: u32) -> String {
    BASE64_STANDARD.encode(sum.to_be_bytes())
}

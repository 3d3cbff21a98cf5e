//! Uploads to Azure: in one request, or as blocks that are committed at the end.

use async_trait::async_trait;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use md5::{Digest as _, Md5};

use super::{client::Client, xml};
use crate::{
    body::{CommitCheck, Content},
    bucket_client::{Checksum, ObjectHead, UploadClient, UploadContext},
    error::{ErrorKind, Result, if_found},
    store::Object,
    transport::{
        headers::{self, text, time},
        request::Request,
    },
    upload::{allow_existing, send_parts},
};

const MAX_BLOCKS: usize = 50_000;

/// Names of metadata are C# identifiers, which have no dashes.
const TOKEN: HeaderName = HeaderName::from_static("x-ms-meta-uploadtoken");
const BLOB_TYPE: HeaderName = HeaderName::from_static("x-ms-blob-type");
const CONTENT_MD5: HeaderName = HeaderName::from_static("content-md5");

#[async_trait]
impl UploadClient for Client {
    async fn head(&self, key: &str, action: &str) -> Result<Option<ObjectHead>> {
        let response = self.send(Request::new(Method::HEAD, key), action).await;
        Ok(if_found(response)?.map(|response| describe(key, response.headers())))
    }

    async fn put(&self, upload: &UploadContext, content: Bytes) -> Result<()> {
        let mut headers = upload.creation_headers(TOKEN);
        headers.insert(BLOB_TYPE, HeaderValue::from_static("BlockBlob"));
        self.put_content(upload, headers, Vec::new(), content).await
    }

    async fn put_parts(&self, upload: &UploadContext, content: Content, commit: CommitCheck) -> Result<u64> {
        let send_one = |number, part| self.put_block(upload, number, part);
        let (blocks, sent) = send_parts(content, MAX_BLOCKS, &upload.action, send_one).await?;
        commit.check(sent, &upload.action).await?;
        let list = quick_xml::se::to_string(&xml::BlockList { blocks: &blocks });
        let list = list.map_err(|e| upload.error(ErrorKind::Other, e.to_string()))?;
        let query = vec![("comp", "blocklist")];
        let committed = self.put_content(upload, upload.creation_headers(TOKEN), query, list.into());
        allow_existing(committed.await)?;
        Ok(sent)
    }
}

impl Client {
    /// All block IDs of a blob must have the same length. The token keeps those of parallel uploads apart.
    async fn put_block(&self, upload: &UploadContext, number: usize, content: Bytes) -> Result<String> {
        let id = BASE64_STANDARD.encode(format!("{}-{number:06}", upload.token));
        let query = vec![("comp", "block"), ("blockid", id.as_str())];
        self.put_content(upload, HeaderMap::new(), query, content).await?;
        Ok(id)
    }

    async fn put_content(
        &self,
        upload: &UploadContext,
        mut headers: HeaderMap,
        query: Vec<(&'static str, &str)>,
        body: Bytes,
    ) -> Result<()> {
        let md5 = HeaderValue::try_from(BASE64_STANDARD.encode(Md5::digest(&body)));
        headers.extend(md5.ok().map(|md5| (CONTENT_MD5, md5)));
        let request = Request {
            query,
            headers,
            body,
            ..Request::new(Method::PUT, &upload.key)
        };
        self.send(request, &upload.action).await.map(drop)
    }
}

fn describe(key: &str, headers: &HeaderMap) -> ObjectHead {
    ObjectHead {
        object: Object {
            immutable_until: time(headers, "x-ms-immutability-policy-until-date"),
            ..headers::object(key, headers)
        },
        token: text(headers, TOKEN.as_str()).map(str::to_owned),
        checksum: text(headers, CONTENT_MD5.as_str()).and_then(checksum),
    }
}

fn checksum(text: &str) -> Option<Checksum> {
    let bytes = BASE64_STANDARD.decode(text).ok()?;
    Some(Checksum::Md5(bytes.try_into().ok()?))
}

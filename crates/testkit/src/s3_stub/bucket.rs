//! The requests about the whole bucket.

use std::{collections::HashMap, fmt::Write as _, fs};

use anyhow::{Context as _, Result};
use axum::{
    extract::Query,
    http::Uri,
    response::{IntoResponse as _, Response},
};
use jiff::Timestamp;

use super::{S3Fault, Shared};

const PAGE: usize = 1000;

impl Shared {
    pub(super) fn respond_for_bucket(&self, uri: &Uri, body: &[u8]) -> Result<Response> {
        let Query(query) = Query::<HashMap<String, String>>::try_from_uri(uri)?;
        let document = if query.contains_key("list-type") {
            self.list(&query)?
        } else if query.contains_key("delete") {
            self.delete_batch(str::from_utf8(body)?)?
        } else if query.contains_key("uploads") {
            "<ListMultipartUploadsResult><IsTruncated>false</IsTruncated></ListMultipartUploadsResult>"
                .to_owned()
        } else {
            "<VersioningConfiguration/>".to_owned()
        };
        Ok(document.into_response())
    }

    /// Lists a page of a folder. The continuation token is the last key of the page.
    fn list(&self, query: &HashMap<String, String>) -> Result<String> {
        let prefix = query.get("prefix").context("no prefix")?;
        let page = query.get("max-keys").map_or(Ok(PAGE), |keys| keys.parse())?;
        let (state, folder) = (self.state.lock(), self.folder.join(prefix));
        let after = query
            .get("continuation-token")
            .or_else(|| query.get("start-after"))
            .filter(|_| state.fault != S3Fault::EndlessListing);
        let mut keys = Vec::new();
        if folder.exists() {
            for entry in fs::read_dir(folder)? {
                keys.push(format!("{prefix}{}", entry?.file_name().display()));
            }
        }
        keys.retain(|key| Some(key) > after);
        keys.sort_unstable();
        let (is_truncated, token, count) = match state.fault {
            S3Fault::TruncatedListing => (true, None, keys.len() / 2),
            S3Fault::EndlessListing => (true, Some("again"), keys.len() / 2),
            _ if keys.len() > page => (true, Some(keys[page - 1].as_str()), page),
            _ => (false, None, keys.len()),
        };
        let mut text = format!("<ListBucketResult><IsTruncated>{is_truncated}</IsTruncated>");
        if let Some(token) = token {
            write!(text, "<NextContinuationToken>{token}</NextContinuationToken>")?;
        }
        for key in &keys[..count] {
            let file = fs::metadata(self.folder.join(key))?;
            if state.fault == S3Fault::StaleListing && file.modified()? >= state.since {
                continue;
            }
            let (size, modified) = (file.len(), Timestamp::try_from(file.modified()?)?);
            write!(
                text,
                "<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>{modified}</LastModified></Contents>",
            )?;
        }
        Ok(text + "</ListBucketResult>")
    }

    fn delete_batch(&self, request: &str) -> Result<String> {
        let mut text = "<DeleteResult>".to_owned();
        for element in request.split("<Key>").skip(1) {
            let (key, _) = element.split_once("</Key>").context("a key without an end")?;
            if self.delete(key)?.status().is_success() {
                write!(text, "<Deleted><Key>{key}</Key></Deleted>")?;
            } else {
                write!(text, "<Error><Key>{key}</Key><Code>AccessDenied</Code></Error>")?;
            }
        }
        Ok(text + "</DeleteResult>")
    }
}

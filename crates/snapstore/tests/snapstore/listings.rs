//! Faulty listings cause errors, never an incomplete or an endless listing.

use std::time::Duration;

use snapstore::{ErrorKind, Listing, Provider, Result};

use crate::{
    common::contract::full,
    stub::{RecordedRequest, Stub, keystone, ok, response},
};

/// A page of the listing of `v2/`. The last one is returned for all further requests.
type Page = String;

async fn list(provider: Provider, versioned: bool, pages: Vec<Page>) -> (Result<Listing>, usize) {
    let of_v2 = move |request: &RecordedRequest| {
        let prefix = request.value("prefix").unwrap_or_default();
        prefix.contains("v2")
    };
    let page_number = std::sync::atomic::AtomicUsize::new(0);
    let stub = Stub::start(move |request, _| {
        if let Some(session) = keystone(request) {
            return session;
        }
        if request.has_query("versioning") {
            let status = if versioned { "<Status>Enabled</Status>" } else { "" };
            return ok(format!(
                "<VersioningConfiguration>{status}</VersioningConfiguration>"
            ));
        }
        if request.has_query("object-lock") {
            return response(
                404,
                &[],
                "<Error><Code>ObjectLockConfigurationNotFoundError</Code>\
                 <Message>Object Lock configuration does not exist for this bucket.</Message></Error>",
            );
        }
        if !of_v2(request) {
            return ok(match provider {
                Provider::S3 if versioned => s3_versions(&[], "<IsTruncated>false</IsTruncated>"),
                Provider::S3 => s3(&[], "<IsTruncated>false</IsTruncated>"),
                Provider::Gcs => gcs(&[], ""),
                Provider::Abs => azure(&[], "<NextMarker/>"),
                _ => "[]".to_owned(),
            });
        }
        let page_number = page_number.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        ok(pages[page_number.min(pages.len() - 1)].clone())
    })
    .await;
    let store = stub.config(provider).open_without_manifests().unwrap();
    let listed = tokio::time::timeout(Duration::from_secs(20), store.list()).await;
    (listed.unwrap(), stub.requests().len())
}

/// Keys of full snapshots.
fn keys(revisions: &[i64]) -> Vec<String> {
    revisions
        .iter()
        .map(|revision| format!("p/v2/{}", full(*revision, 0)))
        .collect()
}

fn s3(revisions: &[i64], end: &str) -> Page {
    let contents = keys(revisions);
    let contents = contents
        .iter()
        .map(|key| format!("<Contents><Key>{key}</Key><Size>100</Size></Contents>"));
    format!(
        "<ListBucketResult>{}{end}</ListBucketResult>",
        contents.collect::<String>()
    )
}

fn s3_versions(revisions: &[i64], end: &str) -> Page {
    let versions = keys(revisions);
    let versions = versions
        .iter()
        .map(|key| format!("<Version><Key>{key}</Key><VersionId>1</VersionId><Size>100</Size></Version>"));
    format!(
        "<ListVersionsResult>{}{end}</ListVersionsResult>",
        versions.collect::<String>()
    )
}

fn s3_more(token: &str) -> String {
    format!("<IsTruncated>true</IsTruncated><NextContinuationToken>{token}</NextContinuationToken>")
}

fn versions_more(key: &str) -> String {
    format!(
        "<IsTruncated>true</IsTruncated><NextKeyMarker>{key}</NextKeyMarker>\
         <NextVersionIdMarker>1</NextVersionIdMarker>"
    )
}

fn gcs(revisions: &[i64], token: &str) -> Page {
    let items = keys(revisions);
    let items: Vec<_> = items
        .iter()
        .map(|key| serde_json::json!({ "name": key, "size": "100" }))
        .collect();
    serde_json::json!({ "kind": "storage#objects", "items": items, "nextPageToken": token }).to_string()
}

fn azure(revisions: &[i64], end: &str) -> Page {
    let blobs = keys(revisions);
    let blobs = blobs.iter().map(|key| {
        format!(
            "<Blob><Name>{key}</Name><Properties><Content-Length>100</Content-Length></Properties></Blob>"
        )
    });
    let blobs = blobs.collect::<String>();
    format!(
        "\u{feff}<?xml version=\"1.0\"?><EnumerationResults><Blobs>{blobs}</Blobs>{end}</EnumerationResults>"
    )
}

fn azure_more(marker: &str) -> String {
    format!("<NextMarker>{marker}</NextMarker>")
}

fn swift(revisions: &[i64]) -> Page {
    let entries = keys(revisions);
    let entries: Vec<_> = entries
        .iter()
        .map(|key| serde_json::json!({ "name": key, "bytes": 100 }))
        .collect();
    serde_json::to_string(&entries).unwrap()
}

/// Provider, whether the bucket is versioned, what is wrong, and the pages.
type FaultyListing = (Provider, bool, &'static str, Vec<Page>);

fn login() -> String {
    "<html><body>Please log in</body></html>".to_owned()
}

fn with_other_prefix(page: &str) -> String {
    page.replace("p/v2/", "q/v2/")
}

fn faulty_listings_of_s3() -> Vec<FaultyListing> {
    let fault = |what, pages| (Provider::S3, false, what, pages);
    let truncated = "<IsTruncated>true</IsTruncated>";
    let end = "<IsTruncated>false</IsTruncated>";
    vec![
        fault("no token", vec![s3(&[1], truncated)]),
        fault("empty token", vec![s3(&[1], &s3_more(""))]),
        fault(
            "no token on a later page",
            vec![s3(&[1], &s3_more("a")), s3(&[2], truncated)],
        ),
        fault(
            "the same token",
            vec![s3(&[1], &s3_more("a")), s3(&[2], &s3_more("a"))],
        ),
        fault(
            "an earlier token",
            vec![
                s3(&[1], &s3_more("a")),
                s3(&[2], &s3_more("b")),
                s3(&[3], &s3_more("a")),
            ],
        ),
        fault(
            "the same page",
            vec![s3(&[1], &s3_more("a")), s3(&[1], &s3_more("b"))],
        ),
        fault("a page before", vec![s3(&[5], &s3_more("a")), s3(&[1], end)]),
        fault("no end", vec![s3(&[1], "")]),
        fault("another document", vec![login()]),
        fault("nothing", vec![String::new()]),
        fault(
            "half a document",
            vec![s3(&[1], end).replace("</ListBucketResult>", "")],
        ),
        fault("no size", vec![s3(&[1], end).replace("<Size>100</Size>", "")]),
        fault("another prefix", vec![with_other_prefix(&s3(&[1], end))]),
    ]
}

fn faulty_listings_of_versions() -> Vec<FaultyListing> {
    let s = Provider::S3;
    let truncated = "<IsTruncated>true</IsTruncated>";
    let end = "<IsTruncated>false</IsTruncated>";
    vec![
        (s, true, "no marker", vec![s3_versions(&[1], truncated)]),
        (
            s,
            true,
            "the same marker",
            vec![
                s3_versions(&[1], &versions_more("k")),
                s3_versions(&[2], &versions_more("k")),
            ],
        ),
        (
            s,
            true,
            "a page before",
            vec![s3_versions(&[5], &versions_more("k")), s3_versions(&[1], end)],
        ),
        (s, true, "another document", vec![s3(&[1], end)]),
    ]
}

fn faulty_listings_of_others() -> Vec<FaultyListing> {
    let (g, a, w) = (Provider::Gcs, Provider::Abs, Provider::Swift);
    vec![
        (g, false, "the same token", vec![gcs(&[1], "a"), gcs(&[2], "a")]),
        (g, false, "the same page", vec![gcs(&[1], "a"), gcs(&[1], "b")]),
        (g, false, "another document", vec!["{}".to_owned()]),
        (
            g,
            false,
            "half a document",
            vec![gcs(&[1], "").replace("\"}", "")],
        ),
        (g, false, "no size", vec![gcs(&[1], "").replace("100", "")]),
        (
            g,
            false,
            "another prefix",
            vec![with_other_prefix(&gcs(&[1], ""))],
        ),
        (
            a,
            false,
            "the same marker",
            vec![azure(&[1], &azure_more("a")), azure(&[2], &azure_more("a"))],
        ),
        (
            a,
            false,
            "the same page",
            vec![azure(&[1], &azure_more("a")), azure(&[1], &azure_more("b"))],
        ),
        (a, false, "no end", vec![azure(&[1], "")]),
        (a, false, "another document", vec![login()]),
        (
            a,
            false,
            "no size",
            vec![azure(&[1], "<NextMarker/>").replace("<Content-Length>100</Content-Length>", "")],
        ),
        (
            a,
            false,
            "another prefix",
            vec![with_other_prefix(&azure(&[1], "<NextMarker/>"))],
        ),
        (w, false, "the same page", vec![swift(&[1])]),
        (
            w,
            false,
            "a page before",
            vec![swift(&[5]), swift(&[1]), swift(&[])],
        ),
        (w, false, "another document", vec!["{}".to_owned()]),
        (w, false, "another prefix", vec![with_other_prefix(&swift(&[1]))]),
    ]
}

fn faulty_listings() -> impl Iterator<Item = FaultyListing> {
    let all = [
        faulty_listings_of_s3(),
        faulty_listings_of_versions(),
        faulty_listings_of_others(),
    ];
    all.into_iter().flatten()
}

#[tokio::test]
async fn faulty_listings_cause_errors() {
    for (provider, versioned, what, pages) in faulty_listings() {
        let (listed, requests) = list(provider, versioned, pages).await;
        let error = listed
            .map(|listing| listing.snapshots.len())
            .expect_err(&format!("{provider}, {what}"));
        assert_eq!(
            error.kind(),
            ErrorKind::BadResponse,
            "{provider}, {what}: {error}"
        );
        assert!(requests < 12, "{provider}, {what}: {requests} requests");
    }
}

#[tokio::test]
async fn all_pages_are_listed() {
    let end = "<IsTruncated>false</IsTruncated>";
    for (provider, versioned, pages) in [
        (
            Provider::S3,
            false,
            vec![s3(&[1, 2], &s3_more("a")), s3(&[], &s3_more("b")), s3(&[3], end)],
        ),
        (
            Provider::S3,
            true,
            vec![
                s3_versions(&[1, 2], &versions_more("k")),
                s3_versions(&[2], &versions_more("l")),
                s3_versions(&[3], end),
            ],
        ),
        (
            Provider::Gcs,
            false,
            vec![gcs(&[1, 2], "a"), gcs(&[], "b"), gcs(&[3], "")],
        ),
        (
            Provider::Abs,
            false,
            vec![azure(&[1, 2], &azure_more("a")), azure(&[3], "<NextMarker />")],
        ),
        (
            Provider::Swift,
            false,
            vec![swift(&[1, 2]), swift(&[3]), swift(&[])],
        ),
    ] {
        let (listed, _) = list(provider, versioned, pages).await;
        let listing = listed.unwrap_or_else(|error| panic!("{provider}: {error}"));
        let revisions: Vec<_> = listing.snapshots.iter().map(|s| s.name.last_revision).collect();
        assert_eq!(revisions, [1, 2, 3], "{provider}");
    }
}

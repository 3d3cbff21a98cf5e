//! Stores that lack a feature, and backups that were stored in another way.

use jiff::Timestamp;
use parking_lot::Mutex;
use snapstore::{Body, ErrorKind, Provider};

use crate::{
    common::contract::{content, full, read},
    responses::{accepting_uploads, creates_object, object, s3},
    stub::{Stub, empty_bucket, error, ok, response},
};

const NOT_IMPLEMENTED: &str = "A header you provided implies functionality that is not implemented.";

/// A bucket for one object that refuses the headers with these prefixes.
async fn refusing(headers: &'static [&str], status: u16, code: &'static str) -> Stub {
    let accepted = Mutex::new(Vec::new());
    Stub::start(move |request, _| {
        let mut accepted = accepted.lock();
        let exists = accepted.iter().any(creates_object);
        if request
            .headers
            .keys()
            .any(|name| headers.iter().any(|refused| name.as_str().starts_with(refused)))
        {
            return error(status, code, NOT_IMPLEMENTED);
        }
        if exists && creates_object(request) {
            assert!(request.header("if-none-match").is_some(), "overwritten");
            return error(
                412,
                "PreconditionFailed",
                "At least one of the preconditions you specified did not hold.",
            );
        }
        accepted.push(request.clone());
        s3(request, &accepted)
    })
    .await
}

#[tokio::test]
async fn uploads_do_without_refused_headers_and_never_overwrite() {
    for (headers, status, code) in [
        (&["if-none-match"][..], 400, "NotImplemented"),
        (&["if-none-match", "x-amz-checksum"], 501, "NotImplemented"),
        (&["x-amz-checksum"], 400, "InvalidArgument"),
        (&["x-amz-checksum-sha256"], 400, "InvalidRequest"),
    ] {
        for size in [1000, 9 << 20] {
            let stub = refusing(headers, status, code).await;
            let store = stub.config(Provider::S3).open_without_manifests().unwrap();
            let put = || store.objects().put("v2/x", Body::from_bytes(content(size)));
            assert_eq!(put().await.unwrap().size, size as u64, "{headers:?}");
            let created = stub.requests().into_iter().rfind(creates_object).unwrap();
            assert_eq!(
                created.header("if-none-match").is_none(),
                headers.contains(&"if-none-match")
            );
            assert_eq!(
                put().await.unwrap_err().kind(),
                ErrorKind::AlreadyExists,
                "{headers:?}"
            );
        }
    }
}

#[tokio::test]
async fn uploads_never_overwrite_where_the_condition_is_ignored() {
    for size in [1000, 9 << 20] {
        let stub = accepting_uploads().await;
        let store = stub.config(Provider::S3).open_without_manifests().unwrap();
        let put = || store.objects().put("v2/x", Body::from_bytes(content(size)));
        put().await.unwrap();
        assert_eq!(put().await.unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(stub.requests().into_iter().filter(creates_object).count(), 1);
    }
}

#[tokio::test]
async fn uploads_need_no_right_to_see_missing_objects_or_versions() {
    let all = Mutex::new(Vec::new());
    let stub = Stub::start(move |request, _| {
        let mut all = all.lock();
        all.push(request.clone());
        let mut answer = s3(request, &all);
        if answer.status() == 404 || request.has_query("versions") {
            return response(403, &[], "");
        }
        answer.headers_mut().insert("x-amz-version-id", 7.into());
        answer
    })
    .await;
    let store = stub.config(Provider::S3).open_without_manifests().unwrap();
    let stored = store.objects().put("v2/x", Body::from_bytes(content(10))).await;
    assert_eq!(stored.unwrap().version.as_deref(), Some("7"));
}

fn page(prefix: &str, revision: i64, is_truncated: bool) -> String {
    let contents = format!("<Key>{prefix}/v2/{}</Key><Size>100</Size>", full(revision, 0));
    format!(
        "<ListBucketResult><Contents>{contents}</Contents><IsTruncated>{is_truncated}</IsTruncated></ListBucketResult>"
    )
}

#[tokio::test]
async fn s3_needs_only_the_oldest_kind_of_listing() {
    let stub = Stub::start(|request, _| {
        if ["object-lock", "versions", "list-type", "uploads"]
            .iter()
            .any(|name| request.has_query(name))
        {
            return error(501, "NotImplemented", NOT_IMPLEMENTED);
        }
        match (request.value("prefix"), request.value("marker")) {
            (None, _) => ok("<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"),
            (Some("p%2Fv2%2F"), None) => ok(page("p", 1, true)),
            (_, Some(_)) => ok(page("p", 2, false)),
            _ => empty_bucket(request),
        }
    })
    .await;
    let store = stub.config(Provider::S3).open_without_manifests().unwrap();
    assert_eq!(store.list().await.unwrap().snapshots.len(), 2);
    assert_eq!(
        store
            .objects()
            .abort_stale_uploads(Timestamp::now())
            .await
            .unwrap(),
        0
    );
}

#[tokio::test]
async fn azure_lists_without_details() {
    let stub = Stub::start(|request, _| match request.value("include") {
        Some(_) => error(
            400,
            "InvalidQueryParameterValue",
            "Value for one of the query parameters specified in the request URI is invalid.",
        ),
        None => empty_bucket(request),
    })
    .await;
    let store = stub.config(Provider::Abs).open_without_manifests().unwrap();
    assert!(store.list().await.unwrap().is_empty());
}

#[tokio::test]
async fn unencrypted_objects_open_although_there_is_a_key() {
    let stub = Stub::start(
        |request, _| match request.header("x-amz-server-side-encryption-customer-key") {
            Some(_) => error(
                400,
                "InvalidRequest",
                "The encryption parameters are not applicable to this object.",
            ),
            None => response(
                200,
                &[
                    ("etag", "\"e\""),
                    ("last-modified", "Thu, 01 Jan 1970 00:00:00 GMT"),
                ],
                content(100),
            ),
        },
    )
    .await;
    let config = stub.config_with(Provider::S3, &[("sseCustomerKey", &"k".repeat(32))]);
    assert_eq!(
        read(&config.open_without_manifests().unwrap(), &object(100)).await,
        content(100)
    );
    assert_eq!(stub.requests().len(), 2);
}

#[tokio::test]
async fn backups_whose_keys_begin_with_a_slash_are_no_empty_store() {
    let stub = Stub::start(|request, _| match request.value("prefix") {
        Some("%2Fp%2Fv2%2F") => ok(page("/p", 1, false)),
        _ => empty_bucket(request),
    })
    .await;
    let mut config = stub.config(Provider::S3);
    config.prefix.insert(0, '/');
    let error = config.open_without_manifests().unwrap().list().await.unwrap_err();
    assert!(
        error
            .to_string()
            .contains(r#"move the objects from "/p/" to "p/""#),
        "{error}"
    );
}

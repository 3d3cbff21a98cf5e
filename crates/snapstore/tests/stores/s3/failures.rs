//! Failures of an S3 server, caused by a proxy in front of it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::http::{Method, Uri};
use bytes::Bytes;
use futures::{TryStreamExt as _, stream};
use snapstore::{Body, ErrorKind, RetryPolicy, SnapshotStore, StoreConfig};

use crate::{
    common::contract::{content, full, put, read},
    proxy::{Fault, Proxy},
    test_server::TestServer,
};

const LARGE: usize = (17 << 20) + 5;

async fn store_with(
    plan: impl Fn(&Method, &Uri, usize) -> Fault + Send + Sync + 'static,
) -> (Proxy, SnapshotStore) {
    let server = TestServer::s3();
    let proxy = Proxy::start(&server.file("endpoint"), plan).await;
    let retry = RetryPolicy {
        attempts: 4,
        first_wait: Duration::from_millis(20),
        max_wait: Duration::from_millis(1500),
        budget: Duration::from_secs(20),
        ..RetryPolicy::default()
    };
    let store = StoreConfig {
        endpoint: Some(proxy.endpoint()),
        retry,
        ..server.config()
    }
    .open_without_manifests()
    .unwrap();
    (proxy, store)
}

fn query(uri: &Uri) -> &str {
    uri.query().unwrap_or_default()
}

/// Each request fails three times before it succeeds.
#[tokio::test]
#[ignore = "needs an object store"]
async fn repeats_requests_after_temporary_failures() {
    let fault = |before: usize| match before % 4 {
        0 => Fault::Respond(503, "<Error><Code>SlowDown</Code></Error>"),
        1 => Fault::Respond(500, ""),
        2 => Fault::RetryAfter(429, 0),
        _ => Fault::None,
    };
    let (proxy, store) = store_with(move |_, _, before| fault(before)).await;
    let stored = put(&store, &full(1, 0), content(1000)).await;
    assert!(
        read(&store, &stored.object).await == content(1000),
        "content differs"
    );
    assert_eq!(store.list().await.unwrap().snapshots.len(), 1);
    store.delete(&stored.object).await.unwrap();
    assert_eq!(proxy.count(&Method::DELETE), 4);
}

/// The upload is refused more often than the policy has attempts.
#[tokio::test]
#[ignore = "needs an object store"]
async fn a_throttled_request_waits_while_others_are_served() {
    let (proxy, store) = store_with(|method, _, before| match *method {
        Method::PUT if before < 7 => Fault::Respond(503, "<Error><Code>SlowDown</Code></Error>"),
        _ => Fault::None,
    })
    .await;
    let others = async { while store.list().await.unwrap().snapshots.is_empty() {} };
    let name = full(1, 0);
    tokio::join!(put(&store, &name, content(1000)), others);
    assert_eq!(proxy.count(&Method::PUT), 8);
}

/// Permanent failures aren't repeated.
#[tokio::test]
#[ignore = "needs an object store"]
async fn returns_lasting_failures() {
    for (status, body, kind, tries) in [
        (503, "", ErrorKind::Unavailable, 4),
        (
            503,
            "<Error><Code>SlowDown</Code></Error>",
            ErrorKind::Throttled,
            4,
        ),
        (
            413,
            "<html>413 Request Entity Too Large</html>",
            ErrorKind::PayloadRejected,
            1,
        ),
        (
            403,
            "<Error><Code>AccessDenied</Code></Error>",
            ErrorKind::AccessDenied,
            1,
        ),
        (
            400,
            "<Error><Code>EntityTooLarge</Code></Error>",
            ErrorKind::PayloadRejected,
            1,
        ),
        (
            400,
            "<Error><Code>BadDigest</Code></Error>",
            ErrorKind::Corrupt,
            4,
        ),
    ] {
        let plan = move |method: &Method, _: &Uri, _| match *method {
            Method::PUT => Fault::Respond(status, body),
            _ => Fault::None,
        };
        let (proxy, store) = store_with(plan).await;
        let error = store
            .put(&full(1, 0), Body::from_bytes(content(1000)))
            .await
            .unwrap_err();
        assert_eq!(
            (error.kind(), proxy.count(&Method::PUT)),
            (kind, tries),
            "{error}"
        );
        assert_eq!(
            error.is_retryable(),
            matches!(kind, ErrorKind::Unavailable | ErrorKind::Throttled)
        );
        assert_eq!(store.list().await.unwrap().snapshots, []);
    }
}

#[tokio::test]
#[ignore = "needs an object store"]
async fn deletes_the_parts_of_failed_uploads() {
    let plan = |_: &Method, uri: &Uri, _| match query(uri) {
        query if query.contains("partNumber=2") => Fault::Respond(413, ""),
        _ => Fault::None,
    };
    let (_proxy, store) = store_with(plan).await;
    let error = store
        .put(&full(1, 0), Body::from_bytes(content(LARGE)))
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::PayloadRejected, "{error}");
    assert_eq!(store.list().await.unwrap().snapshots, []);
    let later = jiff::Timestamp::now() + jiff::SignedDuration::from_hours(1);
    assert_eq!(store.objects().abort_stale_uploads(later).await.unwrap(), 0);
}

/// If the response to an upload is lost, the repeated request finds the object to exist.
#[tokio::test]
#[ignore = "needs an object store"]
async fn recognizes_its_object_after_a_lost_response() {
    let is_last = |method: &Method, uri: &Uri| match *method {
        Method::PUT => !query(uri).contains("partNumber"),
        Method::POST => query(uri).contains("uploadId"),
        _ => false,
    };
    for size in [1000, LARGE] {
        let lost = AtomicUsize::new(0);
        let plan = move |method: &Method, uri: &Uri, _| {
            if is_last(method, uri) && lost.fetch_add(1, Ordering::Relaxed) == 0 {
                Fault::LoseResponse
            } else {
                Fault::None
            }
        };
        let (_proxy, store) = store_with(plan).await;
        let stored = put(&store, &full(1, 0), content(size)).await;
        assert!(
            read(&store, &stored.object).await == content(size),
            "content differs"
        );
        let error = store
            .put(&full(1, 0), Body::from_bytes(content(size)))
            .await
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AlreadyExists, "{error}");
    }
}

/// S3 may fail to complete an upload after it has sent the status 200.
#[tokio::test]
#[ignore = "needs an object store"]
async fn errors_with_status_200_are_errors() {
    let failure = "<Error><Code>InternalError</Code><Message>try again</Message></Error>";
    for (failures, expected) in [(2, Ok(())), (100, Err(ErrorKind::Unavailable))] {
        let seen = AtomicUsize::new(0);
        let plan = move |method: &Method, uri: &Uri, _| {
            let completes = *method == Method::POST && query(uri).contains("uploadId");
            if completes && seen.fetch_add(1, Ordering::Relaxed) < failures {
                Fault::Respond(200, failure)
            } else {
                Fault::None
            }
        };
        let (_proxy, store) = store_with(plan).await;
        let result = store.put(&full(1, 0), Body::from_bytes(content(LARGE))).await;
        assert_eq!(result.map(drop).map_err(|e| e.kind()), expected);
        assert_eq!(
            store.list().await.unwrap().snapshots.len(),
            usize::from(expected.is_ok())
        );
    }
}

#[tokio::test]
#[ignore = "needs an object store"]
async fn resumes_interrupted_reads() {
    let is_object = |method: &Method, uri: &Uri| *method == Method::GET && uri.path().contains("/v2/");
    let plan = move |method: &Method, uri: &Uri, before: usize| match before {
        0..3 if is_object(method, uri) => Fault::CutResponse(5 << 20),
        _ => Fault::None,
    };
    let (proxy, store) = store_with(plan).await;
    let stored = put(&store, &full(1, 0), content(LARGE)).await;
    assert!(
        read(&store, &stored.object).await == content(LARGE),
        "content differs"
    );
    assert_eq!(proxy.count(&Method::GET), 4);

    let plan = move |method: &Method, uri: &Uri, _| {
        if is_object(method, uri) {
            Fault::CutResponse(0)
        } else {
            Fault::None
        }
    };
    let (_proxy, store) = store_with(plan).await;
    let stored = put(&store, &full(1, 0), content(1000)).await;
    let parts: snapstore::Result<Vec<Bytes>> = match store.get(&stored.object, None).await {
        Ok(stream) => stream.try_collect().await,
        Err(error) => Err(error),
    };
    let error = parts.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unreachable, "{error}");
}

/// If the store is slow, only a few parts are buffered.
#[tokio::test]
#[ignore = "needs an object store"]
async fn memory_is_bounded() {
    const PIECE: usize = 1 << 20;
    let plan = |method: &Method, _: &Uri, _| {
        if *method == Method::PUT {
            Fault::Hang
        } else {
            Fault::None
        }
    };
    let (_proxy, store) = store_with(plan).await;
    let taken = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&taken);
    let source = stream::repeat_with(move || {
        counter.fetch_add(PIECE, Ordering::Relaxed);
        Ok(Bytes::from(vec![7; PIECE]))
    });
    let name = full(1, 0);
    let upload = store.put(&name, Body::from_stream(source, None));
    tokio::time::timeout(Duration::from_secs(10), upload)
        .await
        .unwrap_err();
    let taken = taken.load(Ordering::Relaxed);
    assert!((32 << 20..=48 << 20).contains(&taken), "{taken} bytes taken");
}

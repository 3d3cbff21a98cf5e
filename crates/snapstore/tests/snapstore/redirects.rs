//! Credentials and content are only sent to the configured host.

use bytes::Bytes;
use futures::TryStreamExt as _;
use snapstore::{Body, Error, ErrorKind, Object, Provider, SnapshotStore};

use crate::{
    common::contract::{content, full},
    stub::{Stub, keystone, ok, response},
};

const KEY: &str = "0123456789abcdef0123456789abcdef";

fn object() -> Object {
    Object {
        key: format!("p/v2/{}", full(1, 0)),
        size: 10,
        etag: None,
        last_modified: None,
        version: None,
        immutable_until: None,
    }
}

/// The errors of all operations of a store.
async fn errors(store: &SnapshotStore) -> Vec<Error> {
    let put = |content: Bytes| store.objects().put("v2/x", Body::from_bytes(content));
    let read = async { store.get(&object(), None).await?.try_collect::<Vec<_>>().await };
    vec![
        store.list().await.map(drop).unwrap_err(),
        put(content(10)).await.map(drop).unwrap_err(),
        put(content(9 << 20)).await.map(drop).unwrap_err(),
        read.await.map(drop).unwrap_err(),
        store.delete(&object()).await.unwrap_err(),
    ]
}

#[tokio::test]
async fn redirects_are_not_followed() {
    let other = Stub::start(|_, _| ok("")).await;
    for provider in [Provider::S3, Provider::Gcs, Provider::Abs, Provider::Swift] {
        for status in [301, 302, 303, 307, 308] {
            let location = format!("{}/b/key?token=secret", other.endpoint());
            let stub = Stub::start(move |request, _| {
                keystone(request).unwrap_or_else(|| response(status, &[("location", &location)], ""))
            })
            .await;
            let fields = if provider == Provider::S3 {
                &[("sseCustomerKey", KEY)][..]
            } else {
                &[]
            };
            let store = stub
                .config_with(provider, fields)
                .open_without_manifests()
                .unwrap();
            for error in errors(&store).await {
                let text = error.to_string();
                assert_eq!(
                    error.kind(),
                    ErrorKind::InvalidConfig,
                    "{provider} {status}: {text}"
                );
                assert!(
                    text.contains("redirects to 127.0.0.1, but Druid follows no redirects"),
                    "{text}"
                );
                assert!(!text.contains("token=secret"), "{text}");
            }
        }
    }
    assert_eq!(other.requests().len(), 0, "{:?}", other.requests());
}

#[tokio::test]
async fn logins_are_not_redirected() {
    let other = Stub::start(|_, _| ok("")).await;
    let location = format!("{}/v3/auth/tokens", other.endpoint());
    let stub = Stub::start(move |_, _| response(307, &[("location", &location)], "")).await;
    let store = stub.config(Provider::Swift).open_without_manifests().unwrap();
    for error in errors(&store).await {
        assert_eq!(error.kind(), ErrorKind::InvalidConfig, "{error}");
    }
    assert_eq!(other.requests().len(), 0);
}

/// The response of Google has the URL for the content.
#[tokio::test]
async fn upload_sessions_must_be_at_the_same_host() {
    let other = Stub::start(|_, _| ok("")).await;
    let location = format!("{}/upload", other.endpoint());
    let stub = Stub::start(move |_, _| response(200, &[("location", &location)], "{}")).await;
    let store = stub.config(Provider::Gcs).open_without_manifests().unwrap();
    let error = store
        .objects()
        .put("v2/x", Body::from_bytes(content(9 << 20)))
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidConfig, "{error}");
    assert_eq!(other.requests().len(), 0);
}

//! S3, with versions, object lock and unfinished uploads.

/// Runs the contract on each kind of bucket with versions.
macro_rules! contract_with_versions {
    ($server:ident) => {
        contract_with_versions!($server: versioned Versioned, suspended Suspended, locked Locked);
    };
    ($server:ident: $($name:ident $kind:ident),*) => {$(
        mod $name {
            use crate::{s3::BucketKind, test_server::TestServer};

            contract!(@existing_container [#[ignore = "needs an object store"]]
                ((), BucketKind::$kind.create(&TestServer::$server()).await));
        }
    )*};
}

/// Runs tests of this file on a server: those that are named, or all that need no customer's key.
macro_rules! tests_on {
    ($server:ident) => {
        tests_on!($server:
            recognizes_locked_objects, uploads_with_either_checksum_are_retained, recognizes_excluded_snapshots,
            classifies_objects_of_other_tools, aborts_stale_uploads, reads_the_oldest_version,
            distinguishes_wrong_keys_missing_buckets_and_unreachable_servers, follows_rotated_keys,
            missing_object_is_not_found);
    };
    ($server:ident: $($name:ident),*) => {$(
        #[tokio::test]
        #[ignore = "needs an object store"]
        async fn $name() {
            crate::s3::$name(crate::test_server::TestServer::$server()).await;
        }
    )*};
}

mod ceph;
mod failures;
mod seaweedfs;

use std::{fs, sync::Arc};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use jiff::{SignedDuration, Timestamp};
use md5::{Digest as _, Md5};
use object_store::{
    ClientOptions, ObjectStoreExt as _,
    aws::{AmazonS3, AmazonS3Builder, AwsAuthorizer, AwsCredential},
    client::{HttpConnector as _, HttpRequest, ReqwestConnector},
    multipart::MultipartStore as _,
    path::Path,
};
use snapstore::{Environment, ErrorKind, Object, StoreConfig};

use crate::{
    common::contract::{content, follows_rotated_secrets, full, put, read, rejects_plain_http},
    test_server::TestServer,
};

contract!("needs an object store"; ((), TestServer::s3().config()));
contract_with_versions!(s3);

mod versity {
    tests_on!(s3);
}

#[derive(Clone, Copy)]
enum BucketKind {
    Versioned,
    Suspended,
    /// With Object Lock, but no default retention: the contract deletes objects.
    Locked,
}

impl BucketKind {
    /// A store in a new bucket.
    async fn create(self, server: &TestServer) -> StoreConfig {
        let container = format!("versions-{:016x}", rand::random::<u64>());
        let (headers, states): (&[_], &[_]) = match self {
            Self::Versioned => (&[], &["Enabled"]),
            Self::Suspended => (&[], &["Enabled", "Suspended"]),
            Self::Locked => (&[("x-amz-bucket-object-lock-enabled", "true")], &[]),
        };
        call(server, "PUT", &container, headers, "").await;
        for state in states {
            let body = format!("<VersioningConfiguration><Status>{state}</Status></VersioningConfiguration>");
            call(server, "PUT", &format!("{container}?versioning="), &[], &body).await;
        }
        StoreConfig {
            container,
            ..server.config()
        }
    }
}

/// A client of `object_store` for the bucket, for what `snapstore` doesn't support.
fn raw(server: &TestServer, bucket: &str) -> Arc<AmazonS3> {
    let store = AmazonS3Builder::new()
        .with_endpoint(server.file("endpoint"))
        .with_allow_http(true)
        .with_bucket_name(server.file(bucket))
        .with_access_key_id(server.file("secret/accessKeyID"))
        .with_secret_access_key(server.file("secret/secretAccessKey"))
        .build();
    Arc::new(store.unwrap())
}

fn path(config: &StoreConfig, name: &str) -> Path {
    Path::parse(format!("{}/{name}", config.prefix)).unwrap()
}

/// Sends a request that `object_store` doesn't support.
async fn call(server: &TestServer, method: &str, path: &str, headers: &[(&'static str, &str)], body: &str) {
    let credential = AwsCredential {
        key_id: server.file("secret/accessKeyID"),
        secret_key: server.file("secret/secretAccessKey"),
        token: None,
    };
    let mut request = HttpRequest::new(body.to_owned().into());
    *request.method_mut() = method.parse().unwrap();
    *request.uri_mut() = format!("{}/{path}", server.file("endpoint")).parse().unwrap();
    for (name, value) in headers {
        request.headers_mut().insert(*name, value.parse().unwrap());
    }
    AwsAuthorizer::new(&credential, "s3", "us-east-1")
        .try_authorize(&mut request, None)
        .unwrap();
    let client = ReqwestConnector::default()
        .connect(&ClientOptions::new().with_allow_http(true))
        .unwrap();
    let response = client.execute(request).await.unwrap();
    let status = response.status();
    let answer = response.into_body().bytes().await.unwrap();
    assert!(status.is_success(), "{method} {path}: {status}: {answer:?}");
}

/// A new bucket that protects each object for a day.
async fn bucket_with_retention(server: &TestServer) -> String {
    let bucket = format!("retained-{:016x}", rand::random::<u64>());
    call(
        server,
        "PUT",
        &bucket,
        &[("x-amz-bucket-object-lock-enabled", "true")],
        "",
    )
    .await;
    let rule = "<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>";
    let enabled = "<ObjectLockEnabled>Enabled</ObjectLockEnabled>";
    let lock = format!("<ObjectLockConfiguration>{enabled}{rule}</ObjectLockConfiguration>");
    let md5 = BASE64_STANDARD.encode(Md5::digest(&lock));
    call(
        server,
        "PUT",
        &format!("{bucket}?object-lock="),
        &[("content-md5", &md5)],
        &lock,
    )
    .await;
    bucket
}

async fn recognizes_locked_objects(server: TestServer) {
    let config = StoreConfig {
        container: bucket_with_retention(&server).await,
        ..server.config()
    };
    let store = config.open_without_manifests().unwrap();
    let day = SignedDuration::from_hours(24);
    assert_eq!(store.objects().immutability().await.unwrap().retention, Some(day));
    let stored = [
        put(&store, &full(7, 0), content(10)).await,
        put(&store, &full(8, 0), content(9 << 20)).await,
    ];
    let now = Timestamp::now();
    for (stored, found) in stored.iter().zip(store.list().await.unwrap().snapshots) {
        let until = found.object.immutable_until.unwrap();
        assert!(
            (until.duration_since(now) - day).abs() < SignedDuration::from_secs(60),
            "{until}"
        );
        let error = store.delete(&stored.object).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Locked, "{error}");
    }
    assert_eq!(store.list().await.unwrap().snapshots.len(), 2);
}

/// Buckets with a default retention require a checksum: SHA-256 or MD5.
async fn uploads_with_either_checksum_are_retained(server: TestServer) {
    let bucket = bucket_with_retention(&server).await;
    for (revision, setting) in [(1, "when_supported"), (2, "when_required")] {
        let (folder, config) = server.config_with_own_secret();
        fs::write(folder.path().join("requestChecksumCalculation"), setting).unwrap();
        let store = StoreConfig {
            container: bucket.clone(),
            ..config
        }
        .open_without_manifests()
        .unwrap();
        for (age, size) in [(0, 1000), (1, 9 << 20)] {
            let stored = put(&store, &full(revision, age), content(size)).await;
            assert!(read(&store, &stored.object).await == content(size), "{setting}");
        }
    }
}

/// A locked snapshot is excluded by a delete marker together with a tag on its version.
async fn recognizes_excluded_snapshots(server: TestServer) {
    let config = server.config_in("locked-bucket");
    let store = config.open_without_manifests().unwrap();
    let stored = [
        put(&store, &full(7, 0), content(10)).await,
        put(&store, &full(8, 0), content(10)).await,
    ];
    let tags = "<Tagging><TagSet><Tag><Key>x-etcd-snapshot-exclude</Key><Value>true</Value></Tag></TagSet></Tagging>";
    let object = &stored[0].object;
    let version = object.version.as_deref().unwrap();
    let path = format!(
        "{}/{}?tagging=&versionId={version}",
        server.file("locked-bucket"),
        object.key
    );
    call(&server, "PUT", &path, &[], tags).await;
    assert!(
        !store.list().await.unwrap().snapshots[0].excluded,
        "a tag alone isn't enough"
    );
    raw(&server, "locked-bucket")
        .delete(&Path::parse(&object.key).unwrap())
        .await
        .unwrap();
    let excluded: Vec<_> = store
        .list()
        .await
        .unwrap()
        .snapshots
        .iter()
        .map(|s| s.excluded)
        .collect();
    assert_eq!(excluded, [true, false]);
}

/// Objects outside `v1/` and `v2/` are ignored.
async fn classifies_objects_of_other_tools(server: TestServer) {
    let (config, raw) = (server.config(), raw(&server, "bucket"));
    let names = [
        "v2/Full-00000000-00000007-1700000000.gz",
        "v1/Backup-1690000000/Full-00000000-00000003-1690000000",
        "v2/Full-00000000-00000009-1700000009.gz/0000000001",
        "v2/Incr-00000008-00000009-1700000009.xz",
        "v2/notes.txt",
        "elsewhere/Full-00000000-00000099-1700000099.gz",
    ];
    for name in names {
        raw.put(&path(&config, name), "x".into()).await.unwrap();
    }
    let listing = config.open_without_manifests().unwrap().list().await.unwrap();
    assert_eq!(
        listing
            .snapshots
            .iter()
            .map(|s| s.name.last_revision)
            .collect::<Vec<_>>(),
        [3, 7]
    );
    assert_eq!(
        listing
            .chunks
            .iter()
            .map(|c| c.parent.last_revision)
            .collect::<Vec<_>>(),
        [9]
    );
    assert_eq!(listing.unknown.len(), 2);
}

async fn aborts_stale_uploads(server: TestServer) {
    let (config, raw) = (server.config(), raw(&server, "bucket"));
    let key = path(&config, "v2/Full-00000000-00000007-1700000000.gz");
    for _ in 0..3 {
        let id = raw.create_multipart(&key).await.unwrap();
        raw.put_part(&key, &id, 0, content(5 << 20).into()).await.unwrap();
    }
    let store = config.open_without_manifests().unwrap();
    let hour = SignedDuration::from_hours(1);
    for (started_before, expected) in [
        (Timestamp::now() - hour, 0),
        (Timestamp::now() + hour, 3),
        (Timestamp::now() + hour, 0),
    ] {
        let aborted = store.objects().abort_stale_uploads(started_before).await;
        assert_eq!(aborted.unwrap(), expected);
    }
}

/// In a bucket with object lock the first version of a key is the snapshot.
async fn reads_the_oldest_version(server: TestServer) {
    let (config, raw) = (server.config_in("locked-bucket"), raw(&server, "locked-bucket"));
    let store = config.open_without_manifests().unwrap();
    assert!(store.objects().immutability().await.unwrap().versioned);
    let name = full(7, 0);
    let stored = put(&store, &name, content(1000)).await;
    let key = path(&config, &format!("v2/{name}"));
    raw.put(&key, "an attacker's".into()).await.unwrap();
    raw.delete(&key).await.unwrap();

    let listing = store.list().await.unwrap();
    assert_eq!(listing.snapshots.len(), 1);
    let found = &listing.snapshots[0].object;
    assert_eq!((found.size, &found.version), (1000, &stored.object.version));
    assert_eq!(read(&store, found).await, content(1000));
    assert_eq!(read(&store, &stored.object).await, content(1000));
}

async fn distinguishes_wrong_keys_missing_buckets_and_unreachable_servers(server: TestServer) {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, value: &str| fs::write(folder.path().join(name), value).unwrap();
    write("accessKeyID", &server.file("secret/accessKeyID"));
    write("secretAccessKey", "wrong");
    write("region", "us-east-1");
    write("s3ForcePathStyle", "true");
    let variable = [("AWS_APPLICATION_CREDENTIALS", folder.path().to_str().unwrap())];
    let config = server.config();
    let wrong_key = StoreConfig {
        environment: Environment::from_iter(variable),
        ..server.config()
    };
    let no_bucket = StoreConfig {
        container: "no-such-bucket".to_owned(),
        ..server.config()
    };
    let dead = StoreConfig {
        endpoint: Some("http://127.0.0.1:9".to_owned()),
        ..server.config()
    };
    for (mut config, kind) in [
        (wrong_key, ErrorKind::AccessDenied),
        (no_bucket, ErrorKind::BucketNotFound),
        (dead, ErrorKind::Unreachable),
    ] {
        config.retry.attempts = 2;
        let store = config.open_without_manifests().unwrap();
        let error = store.list().await.unwrap_err();
        assert_eq!(error.kind(), kind, "{error}");
        let body = snapstore::Body::from_bytes(Bytes::from_static(b"x"));
        let error = store.put(&full(1, 0), body).await.unwrap_err();
        assert_eq!(error.kind(), kind, "{error}");
        let secret = server.file("secret/secretAccessKey");
        assert!(!format!("{error:?}{error}{store:?}").contains(&secret));
    }
    rejects_plain_http(config);
}

async fn follows_rotated_keys(server: TestServer) {
    let (folder, config) = server.config_with_own_secret();
    follows_rotated_secrets(&config, &folder.path().join("secretAccessKey"), "not yet valid").await;
    // The open store keeps the previous credentials if the files are unusable.
    let store = config.open_without_manifests().unwrap();
    fs::remove_file(folder.path().join("accessKeyID")).unwrap();
    assert_eq!(store.list().await.unwrap().snapshots.len(), 2);
}

async fn missing_object_is_not_found(server: TestServer) {
    let store = server.config().open_without_manifests().unwrap();
    let object = Object {
        key: "nowhere".to_owned(),
        size: 1,
        etag: None,
        last_modified: None,
        version: None,
        immutable_until: None,
    };
    let error = store.get(&object, None).await.map(drop).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
}

async fn a_binary_key_encrypts_new_snapshots_and_older_ones_still_open(server: TestServer) {
    let (folder, config) = server.config_with_own_secret();
    let store = config.open_without_manifests().unwrap();
    let plain = put(&store, &full(1, 0), content(100)).await;
    let key = folder.path().join("sseCustomerKey");
    fs::write(&key, [0xff; 32]).unwrap();
    let small = put(&store, &full(2, 0), content(100)).await;
    let large = put(&store, &full(3, 0), content(9 << 20)).await;
    for (stored, size) in [(&plain, 100), (&small, 100), (&large, 9 << 20)] {
        assert!(
            read(&store, &stored.object).await == content(size),
            "{}",
            stored.name
        );
    }
    fs::remove_file(key).unwrap();
    for stored in [small, large] {
        let error = store.get(&stored.object, None).await.err().unwrap().to_string();
        assert!(error.to_lowercase().contains("encryption"), "{error}");
    }
}

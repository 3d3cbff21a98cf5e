//! Swift. The tokens come from a small Keystone here, which verifies logins and gets the tokens from the
//! server's own login.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use axum::{Json, Router, extract::State, http::StatusCode, response::IntoResponse, routing::post};
use jiff::{SignedDuration, Timestamp};
use object_store::{
    ClientOptions,
    client::{HttpClient, HttpConnector as _, HttpRequest, HttpResponse, ReqwestConnector},
};
use serde_json::{Value, json};
use snapstore::{Environment, ErrorKind, Provider, StoreConfig};

use crate::{
    common::{
        contract::{content, delta, follows_rotated_secrets, full, put, read, rejects_plain_http},
        server::Server,
    },
    test_server::TestServer,
};

contract!("needs an object store"; {
    let keystone = Keystone::start().await;
    let config = keystone.config();
    (keystone, config)
});

/// The real server behind a proxy that describes it in another way.
#[tokio::test]
#[ignore = "needs an object store"]
async fn large_objects_fit_the_capabilities_of_the_cluster() {
    for (info, expected) in [
        (r#"{"swift": {}, "slo": {"max_manifest_segments": 2}}"#, (2, 1)),
        (r#"{"swift": {}}"#, (3, 0)),
        ("hidden", (3, 1)),
    ] {
        let keystone = Keystone::start().await;
        let (shared, (sender, puts)) = (Arc::clone(&keystone.shared), std::sync::mpsc::channel());
        let account = shared.login().await.headers()["x-storage-url"]
            .to_str()
            .unwrap()
            .replace(&shared.swift, "");
        let forward = move |request: axum::extract::Request| async move {
            let (mut parts, body) = request.into_parts();
            if parts.method == "PUT" {
                sender.send(parts.uri.to_string()).unwrap();
            }
            parts.uri = format!("{}{}", shared.swift, parts.uri).parse().unwrap();
            let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
            let response = shared
                .http
                .execute(HttpRequest::from_parts(parts, body.into()))
                .await;
            response
                .unwrap()
                .map(|body| axum::body::Body::from_stream(body.bytes_stream()))
        };
        let router = Router::new()
            .route("/info", axum::routing::get(info))
            .fallback(forward);
        let proxy = Server::start(router).await;
        let config = StoreConfig {
            endpoint: Some(proxy.url() + &account),
            ..keystone.config()
        };
        let store = config.open_without_manifests().unwrap();
        put(&store, &full(1, 0), content(17 << 20)).await;
        let listing = store.list().await.unwrap();
        assert!(
            read(&store, &listing.snapshots[0].object).await == content(17 << 20),
            "{info}"
        );
        let puts: Vec<_> = puts.try_iter().collect();
        let static_manifests = puts
            .iter()
            .filter(|url| url.contains("multipart-manifest"))
            .count();
        assert_eq!((puts.len() - 1, static_manifests), expected, "{info}");
    }
}

struct Keystone {
    server: Server,
    shared: Arc<Shared>,
}

struct Shared {
    swift: String,
    password: String,
    http: HttpClient,
    logins: AtomicUsize,
    /// How many invalid tokens to return.
    bad_tokens: AtomicUsize,
}

impl Keystone {
    async fn start() -> Self {
        let server = TestServer::swift();
        let shared = Arc::new(Shared {
            swift: server.file("endpoint"),
            password: server.file("secret/password"),
            http: ReqwestConnector::default()
                .connect(&ClientOptions::new().with_allow_http(true))
                .unwrap(),
            logins: AtomicUsize::new(0),
            bad_tokens: AtomicUsize::new(0),
        });
        let router = Router::new()
            .route("/identity/v3/auth/tokens", post(tokens))
            .with_state(Arc::clone(&shared));
        Self {
            server: Server::start(router).await,
            shared,
        }
    }

    fn variables(&self) -> BTreeMap<&'static str, String> {
        BTreeMap::from([
            ("OS_AUTH_URL", format!("{}/identity/v3", self.server.url())),
            ("OS_USERNAME", "backup".to_owned()),
            ("OS_PASSWORD", self.shared.password.clone()),
            ("OS_DOMAIN_NAME", "lab".to_owned()),
            ("OS_TENANT_NAME", "test".to_owned()),
            ("OS_REGION_NAME", "here".to_owned()),
        ])
    }

    fn config(&self) -> StoreConfig {
        let server = TestServer::swift();
        let config = server.config();
        StoreConfig {
            endpoint: None,
            environment: Environment::from_iter(self.variables()),
            ..config
        }
    }
}

async fn tokens(State(shared): State<Arc<Shared>>, Json(request): Json<Value>) -> impl IntoResponse {
    shared.logins.fetch_add(1, Ordering::Relaxed);
    let domain = json!({ "name": "lab" });
    let by_password = json!({ "auth": {
        "identity": { "methods": ["password"], "password": {
            "user": { "name": "backup", "password": shared.password, "domain": domain },
        } },
        "scope": { "project": { "name": "test", "domain": domain } },
    } });
    let by_credential = json!({ "auth": { "identity": {
        "methods": ["application_credential"],
        "application_credential": { "id": "0af1", "secret": shared.password },
    } } });
    if request != by_password && request != by_credential {
        return Err((
            StatusCode::UNAUTHORIZED,
            r#"{"error":{"code":401,"title":"Unauthorized"}}"#,
        ));
    }
    let answer = shared.login().await;
    let header = |name| answer.headers()[name].to_str().unwrap().to_owned();
    let is_bad = shared
        .bad_tokens
        .try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1))
        .is_ok();
    let token = if is_bad {
        "expired".to_owned()
    } else {
        header("x-auth-token")
    };
    let elsewhere = json!({ "interface": "public", "region": "there", "url": "http://127.0.0.1:9/v1" });
    let internal = json!({ "interface": "internal", "region": "here", "url": "http://127.0.0.1:9/v1" });
    let public = json!({ "interface": "public", "region": "here", "url": header("x-storage-url") });
    let body = json!({ "token": {
        "expires_at": (Timestamp::now() + SignedDuration::from_hours(1)).to_string(),
        "catalog": [
            { "type": "identity", "endpoints": [] },
            { "type": "object-store", "endpoints": [elsewhere, internal, public] },
        ],
    } });
    Ok((StatusCode::CREATED, [("x-subject-token", token)], Json(body)))
}

impl Shared {
    async fn login(&self) -> HttpResponse {
        let mut request = HttpRequest::new(String::new().into());
        *request.uri_mut() = format!("{}/auth/v1.0", self.swift).parse().unwrap();
        request
            .headers_mut()
            .insert("x-auth-user", "test:backup".parse().unwrap());
        request
            .headers_mut()
            .insert("x-auth-key", self.password.parse().unwrap());
        self.http.execute(request).await.unwrap()
    }

    /// Sends a request without the client under test.
    async fn call(&self, method: &str, path: &str, headers: &[(&'static str, &str)], body: &'static str) {
        let login = self.login().await;
        let mut request = HttpRequest::new(body.to_owned().into());
        *request.method_mut() = method.parse().unwrap();
        let storage_url = login.headers()["x-storage-url"].to_str().unwrap();
        *request.uri_mut() = format!("{storage_url}/{path}").parse().unwrap();
        request
            .headers_mut()
            .insert("x-auth-token", login.headers()["x-auth-token"].clone());
        request.headers_mut().insert("content-length", body.len().into());
        for (name, value) in headers {
            request.headers_mut().insert(*name, value.parse().unwrap());
        }
        let answer = self.http.execute(request).await.unwrap();
        assert!(
            answer.status().is_success(),
            "{method} {path}: {}",
            answer.status()
        );
    }
}

/// Static and dynamic manifests. etcd-backup-restore writes dynamic ones.
#[tokio::test]
#[ignore = "needs an object store"]
async fn large_objects_are_listed_read_and_deleted_as_one() {
    let keystone = Keystone::start().await;
    let config = keystone.config();
    let store = config.open_without_manifests().unwrap();
    put(&store, &full(7, 0), content((17 << 20) + 3)).await;
    let other = format!("{}/v2/{}", config.prefix, delta(8, 9, 0));
    let other = format!("{}/{other}", config.container);
    for (number, body) in ["first, ", "second"].into_iter().enumerate() {
        keystone
            .shared
            .call("PUT", &format!("{other}/{number:010}"), &[], body)
            .await;
    }
    keystone
        .shared
        .call("PUT", &other, &[("x-object-manifest", &format!("{other}/"))], "")
        .await;
    keystone
        .shared
        .call(
            "PUT",
            &format!("{}-2/0000000000", other.trim_end_matches(".gz")),
            &[],
            "x",
        )
        .await;

    let listing = store.list().await.unwrap();
    assert_eq!(
        listing
            .snapshots
            .iter()
            .map(|s| s.object.size)
            .collect::<Vec<_>>(),
        [(17 << 20) + 3, 13]
    );
    assert_eq!(read(&store, &listing.snapshots[1].object).await, "first, second");
    assert_eq!((listing.chunks.len(), listing.unknown.len()), (0, 1));
    for snapshot in &listing.snapshots {
        store.delete(&snapshot.object).await.unwrap();
    }
    let listing = store.list().await.unwrap();
    assert_eq!(
        (
            listing.snapshots.len(),
            listing.chunks.len(),
            listing.unknown.len()
        ),
        (0, 0, 1)
    );
}

#[tokio::test]
#[ignore = "needs an object store"]
async fn rejected_tokens_are_renewed_once() {
    let keystone = Keystone::start().await;
    let store = keystone.config().open_without_manifests().unwrap();
    keystone.shared.bad_tokens.store(1, Ordering::Relaxed);
    for revision in 1..4 {
        put(&store, &full(revision, 0), content(10)).await;
    }
    assert_eq!(keystone.shared.logins.load(Ordering::Relaxed), 2);
    keystone.shared.bad_tokens.store(100, Ordering::Relaxed);
    let store = keystone.config().open_without_manifests().unwrap();
    assert_eq!(store.list().await.unwrap_err().kind(), ErrorKind::AccessDenied);
}

#[tokio::test]
#[ignore = "needs an object store"]
async fn reads_credential_files() {
    let keystone = Keystone::start().await;
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, value: &str| std::fs::write(folder.path().join(name), value).unwrap();
    write("authURL", &format!("{}/identity", keystone.server.url()));
    write("region", "here");
    write("applicationCredentialID", "0af1");
    write("applicationCredentialSecret", &keystone.shared.password);
    let variable = [(
        "OPENSTACK_APPLICATION_CREDENTIALS",
        folder.path().to_str().unwrap(),
    )];
    let config = StoreConfig {
        environment: Environment::from_iter(variable),
        ..keystone.config()
    };
    config.open_without_manifests().unwrap().list().await.unwrap();
    let secret = folder.path().join("applicationCredentialSecret");
    follows_rotated_secrets(&config, &secret, "not yet valid").await;
    write("applicationCredentialSecret", &keystone.shared.password);
    for (name, value, kind) in [
        ("region", "nowhere", ErrorKind::InvalidConfig),
        ("applicationCredentialSecret", "wrong", ErrorKind::AccessDenied),
    ] {
        write(name, value);
        let error = config.open_without_manifests().unwrap().list().await.unwrap_err();
        assert_eq!(error.kind(), kind, "{error}");
    }
    rejects_plain_http(config);
    assert_eq!("openstack".parse::<Provider>().unwrap(), Provider::Swift);
}

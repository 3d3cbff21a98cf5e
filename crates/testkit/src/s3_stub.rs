//! A stub of S3 over a folder, for faults that can't be provoked on a real server: partial uploads, errors
//! and incomplete listings. It supports the requests that a steward makes, and doesn't check signatures.

mod bucket;
mod download;

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use anyhow::{Context as _, ensure};
use axum::{
    Router,
    body::{Bytes, to_bytes},
    extract::{Request, State},
    http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri},
    response::{IntoResponse as _, Redirect, Response},
};
use md5::{Digest as _, Md5};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{task::JoinHandle, time::sleep};

use crate::rig::{Rig, Setup};

pub const BUCKET: &str = "backups";
const TOKEN: HeaderName = HeaderName::from_static("x-amz-meta-upload-token");

/// How the server fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum S3Fault {
    /// The server works.
    None,
    /// Half of an upload is stored, and the response is 500.
    PartialUploadError,
    /// Like `PartialUploadError`, on a server without conditional writes: each attempt overwrites the object.
    PartialUploadOverwrite,
    /// Half of an upload is stored, and the response is 200.
    PartialUploadSuccess,
    /// Like `PartialUploadSuccess`, and `HEAD` reports the size and the ETag of the complete object.
    PartialUploadHidden,
    /// Half of an upload is stored, the response is 200, and the object can't be deleted.
    PartialUploadUndeletable,
    /// All responses are 503.
    Unavailable,
    /// All responses are 404, without a document, as from a proxy that has no route to the store.
    NotFound,
    /// All requests are redirected to another port.
    Redirect,
    /// All requests are refused for the time at which they were signed.
    ClockSkew,
    /// Connections are closed in the middle of a body.
    TruncatedBody,
    /// Objects are listed, and downloads are denied.
    DeniedDownload,
    /// Objects arrive at one byte per 5 s.
    SlowBody,
    /// Listings have half of the objects, and are marked as truncated, but have no continuation token.
    TruncatedListing,
    /// Listings are truncated, with a continuation token that leads to the same page.
    EndlessListing,
    /// Listings don't have the objects that were stored since the fault began.
    StaleListing,
    /// Uploads of full snapshots don't end before the fault does.
    StalledFullUpload,
    /// Uploads of deltas don't end before the fault does.
    StalledDeltaUpload,
    /// Downloads of full snapshots get no response before the fault ends.
    StalledFullDownload,
    /// The full snapshots from before the fault are listed, but not found.
    ListedFullMissing,
    /// Each response takes 30 ms, as that of a remote store does.
    Latency,
}

impl S3Fault {
    /// Whether only a part of an upload is stored.
    pub fn stores_partial_uploads(self) -> bool {
        matches!(
            self,
            Self::PartialUploadError
                | Self::PartialUploadOverwrite
                | Self::PartialUploadSuccess
                | Self::PartialUploadHidden
                | Self::PartialUploadUndeletable
        )
    }
}

/// The server, which stops when it is dropped.
pub struct S3Stub {
    shared: Arc<Shared>,
    pub port: u16,
    credentials: TempDir,
    task: JoinHandle<()>,
}

struct Shared {
    /// Objects are files in it, with their keys as paths.
    folder: PathBuf,
    state: Mutex<StubState>,
}

struct StubState {
    fault: S3Fault,
    since: SystemTime,
    /// Number of uploads that the fault has affected.
    affected_uploads: usize,
    requests: usize,
    metadata: BTreeMap<String, Metadata>,
}

/// Metadata of an object.
#[derive(Clone, Default)]
struct Metadata {
    /// The header with which it was uploaded.
    token: Option<HeaderValue>,
    /// Size and ETag in responses to `HEAD`, if these aren't the true ones.
    reported: Option<(usize, String)>,
    is_partial: bool,
}

impl S3Stub {
    /// Starts a server with a bucket of which the objects are in a folder.
    pub async fn start(folder: &Path) -> anyhow::Result<Self> {
        let shared = Arc::new(Shared {
            folder: folder.to_owned(),
            state: Mutex::new(StubState {
                fault: S3Fault::None,
                since: SystemTime::now(),
                affected_uploads: 0,
                requests: 0,
                metadata: BTreeMap::new(),
            }),
        });
        let credentials = tempfile::tempdir()?;
        for (name, value) in [
            ("accessKeyID", "some-id"),
            ("secretAccessKey", "some-key"),
            ("region", "us-east-1"),
            ("s3ForcePathStyle", "true"),
        ] {
            fs::write(credentials.path().join(name), value)?;
        }
        let router = Router::new().fallback(handle).with_state(Arc::clone(&shared));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let port = listener.local_addr()?.port();
        let task = tokio::spawn(async move {
            let _ = axum::serve(listener, router).await;
        });
        Ok(Self {
            shared,
            port,
            credentials,
            task,
        })
    }

    /// Starts a server over the store's folder of a rig, and configures the rig to use it.
    pub async fn start_for(rig: &mut Rig, mut backup: Value) -> anyhow::Result<Self> {
        let stub = Self::start(&rig.store()).await?;
        backup["store"] = stub.store();
        rig.change_backup(backup)?;
        for member in &mut rig.members {
            member.set_env("AWS_APPLICATION_CREDENTIALS", stub.credentials());
        }
        Ok(stub)
    }

    /// `spec.backup.store` for this server.
    pub fn store(&self) -> Value {
        Self::store_at(self.port)
    }

    /// `spec.backup.store` for a proxy on this port.
    pub fn store_at(port: u16) -> Value {
        let endpoint = format!("http://127.0.0.1:{port}");
        json!({"provider": "S3", "container": BUCKET, "prefix": "", "endpointOverride": endpoint})
    }

    pub fn credentials(&self) -> String {
        self.credentials.path().to_string_lossy().into_owned()
    }

    /// Sets a fault from now on.
    pub fn set(&self, fault: S3Fault) {
        let mut state = self.shared.state.lock();
        (state.fault, state.since, state.affected_uploads) = (fault, SystemTime::now(), 0);
    }

    /// Number of uploads that the present fault has affected.
    pub fn affected_uploads(&self) -> usize {
        self.shared.state.lock().affected_uploads
    }

    pub fn requests(&self) -> usize {
        self.shared.state.lock().requests
    }

    /// Whether only a part was stored of the last upload of a snapshot.
    pub fn is_partial(&self, snapshot: &str) -> bool {
        let state = self.shared.state.lock();
        let metadata = state.metadata.get(&format!("v2/{snapshot}"));
        metadata.is_some_and(|metadata| metadata.is_partial)
    }
}

impl Drop for S3Stub {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn handle(State(shared): State<Arc<Shared>>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    // An interrupted upload leaves nothing.
    let Ok(body) = to_bytes(body, usize::MAX).await else {
        return StatusCode::BAD_REQUEST.into_response();
    };
    let fault = {
        let mut state = shared.state.lock();
        state.requests += 1;
        state.fault
    };
    if fault == S3Fault::Latency {
        sleep(Duration::from_millis(30)).await;
    }
    let path = parts.uri.path();
    match parts.method {
        Method::PUT if path.contains("/Full-") => shared.stall_during(S3Fault::StalledFullUpload).await,
        Method::PUT if path.contains("/Incr-") => shared.stall_during(S3Fault::StalledDeltaUpload).await,
        Method::GET if path.contains("/Full-") => shared.stall_during(S3Fault::StalledFullDownload).await,
        _ => {}
    }
    let response = shared.respond(&parts.method, &parts.uri, &parts.headers, &body);
    response.unwrap_or_else(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response())
}

impl Shared {
    async fn stall_during(&self, fault: S3Fault) {
        let stalled = || self.state.lock().fault == fault;
        if stalled() {
            self.state.lock().affected_uploads += 1;
        }
        while stalled() {
            sleep(Duration::from_millis(50)).await;
        }
    }

    fn respond(
        self: &Arc<Self>,
        method: &Method,
        uri: &Uri,
        headers: &HeaderMap,
        body: &Bytes,
    ) -> anyhow::Result<Response> {
        let key = uri.path().trim_start_matches('/');
        let key = key
            .strip_prefix(BUCKET)
            .context("another bucket")?
            .trim_start_matches('/');
        match self.state.lock().fault {
            S3Fault::Unavailable => return Ok(refusal(StatusCode::SERVICE_UNAVAILABLE, "SlowDown")),
            S3Fault::NotFound => return Ok(StatusCode::NOT_FOUND.into_response()),
            S3Fault::ClockSkew => return Ok(refusal(StatusCode::FORBIDDEN, "RequestTimeTooSkewed")),
            S3Fault::Redirect => return Ok(Redirect::temporary("http://127.0.0.1:1/").into_response()),
            _ => {}
        }
        if key.is_empty() {
            return self.respond_for_bucket(uri, body);
        }
        match *method {
            Method::PUT => self.put(key, headers, body),
            Method::DELETE => self.delete(key),
            _ => self.read(key, headers, *method == Method::HEAD),
        }
    }

    fn put(&self, key: &str, headers: &HeaderMap, body: &Bytes) -> anyhow::Result<Response> {
        let path = self.folder.join(key);
        let mut state = self.state.lock();
        // Manifests are always complete: without its manifest a snapshot would be ignored.
        let is_partial = state.fault.stores_partial_uploads() && !key.contains("Manifest-");
        let fault = if is_partial { state.fault } else { S3Fault::None };
        if path.exists() && headers.contains_key("if-none-match") && fault != S3Fault::PartialUploadOverwrite
        {
            return Ok(StatusCode::PRECONDITION_FAILED.into_response());
        }
        state.affected_uploads += usize::from(is_partial);
        let kept = match fault {
            S3Fault::None => &body[..],
            _ => &body[..body.len() / 2],
        };
        fs::create_dir_all(path.parent().context("a folder")?)?;
        fs::write(&path, kept)?;
        let reported = (fault == S3Fault::PartialUploadHidden).then(|| (body.len(), etag(body)));
        let token = headers.get(TOKEN).cloned();
        state.metadata.insert(
            key.to_owned(),
            Metadata {
                token,
                reported,
                is_partial,
            },
        );
        Ok(match fault {
            S3Fault::PartialUploadError | S3Fault::PartialUploadOverwrite => {
                StatusCode::INTERNAL_SERVER_ERROR.into_response()
            }
            _ => StatusCode::OK.into_response(),
        })
    }

    fn delete(&self, key: &str) -> anyhow::Result<Response> {
        let state = self.state.lock();
        if state.fault == S3Fault::PartialUploadUndeletable {
            return Ok(access_denied());
        }
        let path = self.folder.join(key);
        if path.exists() {
            fs::remove_file(path)?;
        }
        Ok(StatusCode::NO_CONTENT.into_response())
    }
}

fn access_denied() -> Response {
    refusal(StatusCode::FORBIDDEN, "AccessDenied")
}

fn refusal(status: StatusCode, code: &str) -> Response {
    (status, format!("<Error><Code>{code}</Code></Error>")).into_response()
}

fn etag(content: &[u8]) -> String {
    format!("\"{}\"", hex::encode(Md5::digest(content)))
}

pub const CHAIN_VERIFIED: &str = "etcdbr_backup_chain_verified";

/// Starts one member with its backups in a stub of S3, and waits until some keys are stored and verified.
pub async fn with_stub() -> anyhow::Result<(Rig, S3Stub)> {
    let mut rig = Rig::new(Setup::single())?;
    let stub = S3Stub::start_for(&mut rig, Setup::default().backup).await?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    let revision = rig.put("/kept/", 5).await?;
    rig.wait_until_stored(revision).await?;
    rig.wait_until("all of it is verified", async || {
        let reported = rig.members[0].backup_status().await?;
        ensure!(reported.uncovered_revisions == 0, "{reported:?}");
        let verified = rig.members[0].metric(CHAIN_VERIFIED).await?;
        ensure!(verified > 0.0, "{verified}");
        Ok(())
    })
    .await?;
    Ok((rig, stub))
}

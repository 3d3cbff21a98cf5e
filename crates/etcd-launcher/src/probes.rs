//! The startup, liveness and readiness probes of the etcd container, in plain HTTP.

use std::{net::SocketAddr, time::Duration};

use axum::{
    Router,
    body::{Body, Bytes, to_bytes},
    extract::State,
    http::{HeaderMap, StatusCode, header::USER_AGENT},
    routing,
};
use http::Request;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    time::timeout,
};

use crate::drain::SharedEndpoint;

const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// etcd's metrics have less than a tenth of it.
const MAX_BODY_BYTES: usize = 16 << 20;

/// What the probes' answers depend on.
#[derive(Debug, Clone)]
pub(crate) struct Probes {
    /// Whether an etcd process runs.
    pub(crate) running: watch::Receiver<bool>,
    /// Where etcd answers `/readyz` in plain HTTP.
    pub(crate) etcd: SocketAddr,
    pub(crate) endpoint: SharedEndpoint,
}

/// Serves the probes for as long as the launcher runs.
pub(crate) async fn serve(listener: TcpListener, probes: Probes) {
    let router = Router::new()
        .route("/livez", routing::get(|| async { "ok\n" }))
        .route("/startupz", routing::get(started))
        .route("/readyz", routing::get(ready))
        .with_state(probes);
    http_server::serve(listener, router, std::future::pending()).await;
}

async fn started(State(probes): State<Probes>) -> (StatusCode, &'static str) {
    if *probes.running.borrow() {
        (StatusCode::OK, "ok\n")
    } else {
        (
            StatusCode::SERVICE_UNAVAILABLE,
            "the data directory is being prepared\n",
        )
    }
}

async fn ready(State(probes): State<Probes>, headers: HeaderMap) -> (StatusCode, String) {
    let mut answer = etcd_ready(&probes).await;
    let agent = headers.get(USER_AGENT);
    probes.endpoint.send_modify(|endpoint| {
        if endpoint.is_withdrawn {
            let text = "clients are moved to other members\n";
            answer = (StatusCode::SERVICE_UNAVAILABLE, text.to_owned());
        }
        if agent.is_some_and(|agent| agent.as_bytes().starts_with(b"kube-probe/")) {
            endpoint.record_probe(answer.0.is_success());
        }
    });
    answer
}

/// Asks etcd, which makes a linearizable read.
async fn etcd_ready(probes: &Probes) -> (StatusCode, String) {
    if !*probes.running.borrow() {
        return (StatusCode::SERVICE_UNAVAILABLE, "etcd doesn't run\n".to_owned());
    }
    match timeout(PROBE_TIMEOUT, get_status(probes.etcd, "/readyz")).await {
        Ok(Ok(status)) if status.is_success() => (StatusCode::OK, "ok\n".to_owned()),
        Ok(Ok(status)) => (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("etcd answers {status}\n"),
        ),
        Ok(Err(error)) => (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("etcd doesn't answer: {error}\n"),
        ),
        Err(_) => (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("etcd doesn't answer within {PROBE_TIMEOUT:?}\n"),
        ),
    }
}

/// Sends a GET request in plain HTTP, and returns the status of the response.
pub async fn get_status(address: SocketAddr, path: &str) -> anyhow::Result<StatusCode> {
    Ok(get(address, path).await?.0)
}

pub(crate) async fn get(address: SocketAddr, path: &str) -> anyhow::Result<(StatusCode, Bytes)> {
    // The kernel accepts connections for etcd, so one that isn't made says nothing about etcd.
    let stream = timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await??;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // It ends when the sender and the response are dropped.
    tokio::spawn(connection);
    let request = Request::get(path)
        .header("host", address.to_string())
        .body(Body::empty())?;
    let (head, body) = sender.send_request(request).await?.into_parts();
    Ok((head.status, to_bytes(Body::new(body), MAX_BODY_BYTES).await?))
}

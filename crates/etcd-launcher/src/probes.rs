//! The startup, liveness and readiness probes of the etcd container, in plain HTTP.

use std::{net::SocketAddr, time::Duration};

use axum::{
    Router,
    extract::State,
    http::{HeaderMap, StatusCode, header::USER_AGENT},
    routing,
};
use tokio::{net::TcpListener, sync::watch, time::timeout};

use crate::{client::get_status, drain::SharedEndpoint};

const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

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

/// Answers the readiness probe. It fails on purpose while the pod is withdrawn for a drain.
async fn ready(State(probes): State<Probes>, headers: HeaderMap) -> (StatusCode, String) {
    let mut answer = etcd_ready(&probes).await;
    let agent = headers.get(USER_AGENT);
    probes.endpoint.send_modify(|endpoint| {
        if endpoint.is_withdrawn {
            let text = "clients are being moved to other members\n";
            answer = (StatusCode::SERVICE_UNAVAILABLE, text.to_owned());
        }
        // Only the kubelet's own probes count towards its failure threshold.
        if agent.is_some_and(|agent| agent.as_bytes().starts_with(b"kube-probe/")) {
            endpoint.record_probe(answer.0.is_success());
        }
    });
    answer
}

/// Asks etcd, which makes a linearizable read.
async fn etcd_ready(probes: &Probes) -> (StatusCode, String) {
    if !*probes.running.borrow() {
        return (StatusCode::SERVICE_UNAVAILABLE, "etcd isn't running\n".to_owned());
    }
    match timeout(PROBE_TIMEOUT, get_status(probes.etcd, "/readyz")).await {
        Ok(Ok(status)) if status.is_success() => (StatusCode::OK, "ok\n".to_owned()),
        Ok(Ok(status)) => (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("etcd answers with HTTP status {status}\n"),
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

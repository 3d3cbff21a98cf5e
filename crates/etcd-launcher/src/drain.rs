//! The launcher's part of a drain, which makes clients reconnect to other members before etcd stops.
//!
//! A Service directs only new connections, and etcd asks its clients to reconnect only when it shuts down. So the pod
//! leaves the Service first, and etcd then has to shut down gracefully. See docs/design/0048-draining.md.

use std::{
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use tokio::{
    net::TcpStream,
    sync::watch,
    time::{Instant, sleep, timeout},
};

use crate::metrics::Metrics;

/// The `failureThreshold` of the pod's readiness probe.
const FAILURE_THRESHOLD: u8 = 3;
/// The time that kube-proxy gets to drop an endpoint. If it takes longer, clients are refused and connect again.
const PROPAGATION_TIME: Duration = Duration::from_secs(1);
/// How long requests that are under way may take.
const REQUEST_TIME: Duration = Duration::from_secs(5);
/// After this time without a request, all clients are assumed to have learned that etcd shuts down.
const QUIET_TIME: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The pod as an endpoint of the client Service.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Endpoint {
    /// etcd's port for clients; `None` if no other member can take them over.
    pub(crate) client_port: Option<u16>,
    /// Whether the readiness probe fails on purpose.
    pub(crate) is_withdrawn: bool,
    /// How many more probes have to fail until the kubelet calls the pod unready.
    failures_left: u8,
}

pub(crate) type SharedEndpoint = watch::Sender<Endpoint>;

impl Endpoint {
    /// Mirrors the kubelet's count of failed readiness probes, to know when the pod has left the Service.
    pub(crate) fn record_probe(&mut self, is_ready: bool) {
        self.failures_left = if is_ready {
            FAILURE_THRESHOLD
        } else {
            self.failures_left.saturating_sub(1)
        };
    }

    /// Whether the pod is in the client Service, and other members could take its clients.
    pub(crate) fn can_be_drained(self) -> bool {
        self.client_port.is_some() && self.failures_left > 0
    }
}

/// Prepares the shutdown of an etcd whose pod has just left the Service. Send SIGTERM when this returns. etcd serves its
/// metrics at `health`.
///
/// Unless its JSON gateway is on, etcd aborts all requests as soon as the client port stops accepting (`serve` in
/// `server/embed/serve.go`). Without TLS, it first waits for connections whose protocol it doesn't know yet. So a connection
/// that stays silent gives the others the time to finish.
pub(crate) async fn prepare_shutdown(client_port: u16, health: SocketAddr) {
    let connecting = TcpStream::connect((Ipv4Addr::LOCALHOST, client_port));
    let (silent, ()) = tokio::join!(timeout(PROPAGATION_TIME, connecting), sleep(PROPAGATION_TIME));
    tokio::spawn(timeout(REQUEST_TIME, async move {
        requests_ended(health).await;
        drop(silent);
    }));
}

/// Waits until etcd has answered all requests, and gets no more. Streams don't count: watches never end, and are resumed.
async fn requests_ended(health: SocketAddr) {
    let (mut seen, mut quiet_since) = (None, Instant::now());
    while let Some(metrics) = Metrics::read(health).await {
        let [started, handled] = ["grpc_server_started_total", "grpc_server_handled_total"]
            .map(|name| metrics.sum(name, r#"grpc_type="unary""#));
        if started != handled || started != seen {
            (seen, quiet_since) = (started, Instant::now());
        } else if quiet_since.elapsed() >= QUIET_TIME {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_leaves_the_service_with_the_third_failure_in_a_row() {
        let mut endpoint = Endpoint {
            client_port: Some(2379),
            ..Endpoint::default()
        };
        let seen = [false, true, false, false, true, false, false, false].map(|is_ready| {
            endpoint.record_probe(is_ready);
            endpoint.can_be_drained()
        });
        assert_eq!(seen, [false, true, true, true, true, true, true, false]);
    }
}

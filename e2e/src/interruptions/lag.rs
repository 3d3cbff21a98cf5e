//! An API server that lags, within what Kubernetes promises about resource versions.
//!
//! - The events of a watch are late, but in order. Each watch has its own delay, so a process sees the changes of two
//!   kinds in another order than they happened.
//! - A watch has no silent gaps. One that has dropped events ends with 410 Gone, and its client has to list again.
//! - A get or list without a resource version is consistent, but its answer may be old when it arrives.
//!
//! Only a read that names a resource version, or a watch from version 0, may take its client back in time. Druid makes
//! neither, and [`Lag::check_faults`] fails if it does.

mod watch;
mod writes;

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    sync::Arc,
    time::Duration,
};

use anyhow::ensure;
use axum::{
    body::{Body, to_bytes},
    extract::Request,
    http::{Method, StatusCode, Uri, header::TRANSFER_ENCODING},
    response::{IntoResponse as _, Response},
};
use kube::Client;
use parking_lot::{Mutex, MutexGuard};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use testkit::machine::setting;
use tokio::time::sleep;

pub use self::{watch::Stall, writes::Writes};
use self::{
    watch::{Stalls, Watch},
    writes::WriteLog,
};
use super::request::{is_write, parameter, send};

/// The longest is more than a steward with intact data waits for the members' records.
const DELAYS: [Duration; 4] = [
    Duration::from_millis(50),
    Duration::from_millis(300),
    Duration::from_secs(1),
    Duration::from_secs(3),
];
const SHARE_OF_LATE_READS: f64 = 0.1;

/// What the proxies of a scenario have in common.
#[derive(Clone)]
pub struct Lag {
    seed: u64,
    namespace: String,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// One for each process and path, so that the order of unrelated requests doesn't change what a seed chooses.
    generators: BTreeMap<String, StdRng>,
    stalls: Stalls,
    faults: Faults,
    inconsistent_reads: BTreeSet<String>,
    writes: WriteLog,
}

#[derive(Debug, Default)]
struct Faults {
    late_reads: usize,
    late_events: usize,
    /// Each of them has dropped at least one event.
    expired_watches: usize,
}

impl Lag {
    /// Takes its seed from `SHAKE_SEED`, and records the writes in `namespace`.
    pub fn new(namespace: &str) -> anyhow::Result<Self> {
        Ok(Self {
            seed: setting("SHAKE_SEED", 1)?,
            namespace: namespace.to_owned(),
            state: Arc::default(),
        })
    }

    /// Returns the writes since the last call.
    pub fn take_writes(&self) -> Writes {
        self.state().writes.take()
    }

    /// Fails unless each kind of lag has occurred, and no read has allowed for a worse one.
    pub fn check_faults(&self) -> anyhow::Result<()> {
        let state = self.state();
        let (faults, reads) = (&state.faults, &state.inconsistent_reads);
        eprintln!("seed {}: {faults:?}", self.seed);
        ensure!(
            faults.late_reads > 0 && faults.late_events > 0 && faults.expired_watches > 0,
            "a kind of fault is missing: {faults:?}"
        );
        ensure!(reads.is_empty(), "these reads accept stale answers: {reads:?}");
        Ok(())
    }

    pub(super) async fn forward(&self, client: &Client, process: &str, request: Request) -> Response {
        let (method, uri) = (request.method().clone(), request.uri().clone());
        let is_write = is_write(&request);
        let response = send(client, request).await;
        if method == Method::GET {
            self.delay_read(process, &uri, response).await
        } else if is_write && response.status().is_success() {
            self.record_write(&method, &uri, response).await
        } else {
            response
        }
    }

    async fn delay_read(&self, process: &str, uri: &Uri, response: Response) -> Response {
        let is_watch = parameter(uri, "watch") == Some("true");
        if parameter(uri, "resourceVersion").is_some_and(|version| !is_watch || version == "0") {
            self.state()
                .inconsistent_reads
                .insert(format!("{process}: {uri}"));
        }
        let mut rng = self.generator(process, uri);
        let delay = DELAYS[rng.random_range(..DELAYS.len())];
        if is_watch && response.status().is_success() {
            let watch = Watch::new(self.clone(), uri, delay, &mut rng);
            return response.map(|events| watch.relay(events));
        }
        if rng.random_bool(SHARE_OF_LATE_READS) {
            self.state().faults.late_reads += 1;
            sleep(delay).await;
        }
        response
    }

    async fn record_write(&self, method: &Method, uri: &Uri, response: Response) -> Response {
        let namespace = format!("/namespaces/{}/", self.namespace);
        let Some((_, object)) = uri.path().split_once(&namespace) else {
            return response;
        };
        let (mut parts, body) = response.into_parts();
        // The buffered body gets a Content-Length, and an answer must not have both.
        parts.headers.remove(TRANSFER_ENCODING);
        let Ok(body) = to_bytes(body, usize::MAX).await else {
            return StatusCode::BAD_GATEWAY.into_response();
        };
        let answer = serde_json::from_slice(&body).unwrap_or_default();
        self.state().writes.record(method, object, &answer);
        Response::from_parts(parts, Body::from(body))
    }

    /// The random choices for one request.
    fn generator(&self, process: &str, uri: &Uri) -> StdRng {
        // The namespace has another name in each run.
        let key = format!("{process} {}", uri.path().replace(&self.namespace, ""));
        let seed = BuildHasherDefault::<DefaultHasher>::new().hash_one((self.seed, &key));
        let mut state = self.state();
        let generator = state.generators.entry(key);
        StdRng::from_rng(generator.or_insert_with(|| StdRng::seed_from_u64(seed)))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

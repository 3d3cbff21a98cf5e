//! Watches whose events are late, or never arrive.

use std::{collections::BTreeMap, convert::Infallible, ops::Range, time::Duration};

use anyhow::ensure;
use axum::{body::Body, http::Uri};
use futures::{StreamExt as _, stream};
use rand::{Rng, RngExt as _};
use serde_json::{Value, json};
use testkit::eventually::eventually;
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep_until},
};

use super::Lag;
use crate::interruptions::request::parameter;

/// How many events a watch delivers before it expires. With fewer, its client would spend the time in its backoff.
const EVENTS_PER_WATCH: Range<usize> = 10..100;

/// By resource. The value is `None` until the stall ends.
pub(super) type Stalls = BTreeMap<&'static str, watch::Sender<Option<Outcome>>>;

/// What becomes of the events that a stall has held back.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Delivered,
    Dropped,
}

impl Lag {
    /// Holds back the new events of a resource, such as `statefulsets`, from all processes.
    pub fn stall(&self, resource: &'static str) -> Stall {
        let outcome = watch::Sender::new(None);
        self.state().stalls.insert(resource, outcome.clone());
        Stall {
            lag: self.clone(),
            resource,
            outcome,
        }
    }
}

/// Watches that stay open, and say nothing. Ending a stall fails unless it has met an event.
#[must_use = "the watches stall until this is ended"]
pub struct Stall {
    lag: Lag,
    resource: &'static str,
    /// Each event that is held back has a receiver.
    outcome: watch::Sender<Option<Outcome>>,
}

impl Stall {
    pub fn check_has_events(&self) -> anyhow::Result<()> {
        ensure!(
            !self.outcome.is_closed(),
            "no event of {} is held back",
            self.resource
        );
        Ok(())
    }

    pub async fn wait_for_event(&self) -> anyhow::Result<()> {
        eventually(async || self.check_has_events()).await
    }

    /// The clients go through all the states that have passed meanwhile.
    pub async fn deliver_events(self) -> anyhow::Result<()> {
        self.end(Outcome::Delivered).await
    }

    /// The watches expire, so that their clients never see those states.
    pub async fn drop_events(self) -> anyhow::Result<()> {
        self.end(Outcome::Dropped).await
    }

    async fn end(self, outcome: Outcome) -> anyhow::Result<()> {
        self.wait_for_event().await?;
        self.lag.state().stalls.remove(self.resource);
        self.outcome.send_replace(Some(outcome));
        self.outcome.closed().await;
        Ok(())
    }
}

struct Event {
    /// JSON, with the line break that ends it.
    line: Vec<u8>,
    received: Instant,
    stall: Option<watch::Receiver<Option<Outcome>>>,
}

impl Event {
    async fn wait_for_outcome(&mut self) -> Outcome {
        if let Some(stall) = &mut self.stall
            && let Ok(outcome) = stall.wait_for(Option::is_some).await
            && let Some(outcome) = *outcome
        {
            return outcome;
        }
        Outcome::Delivered
    }
}

pub(super) struct Watch {
    lag: Lag,
    resource: String,
    delay: Duration,
    events_left: usize,
    /// The last resource version that the client has seen.
    version: String,
}

impl Watch {
    pub(super) fn new(lag: Lag, uri: &Uri, delay: Duration, rng: &mut impl Rng) -> Self {
        Self {
            lag,
            resource: uri.path().rsplit('/').next().unwrap_or_default().to_owned(),
            delay,
            events_left: rng.random_range(EVENTS_PER_WATCH),
            version: parameter(uri, "resourceVersion").unwrap_or_default().to_owned(),
        }
    }

    /// Turns the API server's stream into the client's. Events are received while earlier ones wait, or their delays
    /// would add up.
    pub(super) fn relay(self, upstream: Body) -> Body {
        let (queue, queued) = mpsc::unbounded_channel();
        let (client, mut lines) = mpsc::unbounded_channel();
        let receiving = receive(self.lag.clone(), self.resource.clone(), upstream, queue);
        tokio::spawn(async move {
            let receiving = tokio::spawn(receiving);
            tokio::select! {
                () = self.deliver(queued, &client) => {}
                () = client.closed() => {}
            }
            receiving.abort();
        });
        let lines = stream::poll_fn(move |context| lines.poll_recv(context));
        Body::from_stream(lines.map(Ok::<_, Infallible>))
    }

    async fn deliver(
        mut self,
        mut queued: mpsc::UnboundedReceiver<Event>,
        client: &mpsc::UnboundedSender<Vec<u8>>,
    ) {
        while let Some(mut event) = queued.recv().await {
            sleep_until(event.received + self.delay).await;
            let outcome = event.wait_for_outcome().await;
            if let Some(version) = version_of_change(&event.line) {
                if outcome == Outcome::Dropped || self.events_left == 0 {
                    self.lag.state().faults.expired_watches += 1;
                    let _ = client.send(expired(&self.version, &version));
                    return;
                }
                self.lag.state().faults.late_events += 1;
                self.events_left -= 1;
                self.version = version;
            }
            let _ = client.send(event.line);
        }
    }
}

async fn receive(lag: Lag, resource: String, upstream: Body, queue: mpsc::UnboundedSender<Event>) {
    let mut chunks = upstream.into_data_stream();
    let mut buffer: Vec<u8> = Vec::new();
    while let Some(Ok(chunk)) = chunks.next().await {
        buffer.extend_from_slice(&chunk);
        while let Some(end) = buffer.iter().position(|&byte| byte == b'\n') {
            let line: Vec<u8> = buffer.drain(..=end).collect();
            let stall = lag.state().stalls.get(resource.as_str()).cloned();
            // A bookmark must not pass for the change that a scenario wants to hide.
            let stall = stall.filter(|_| version_of_change(&line).is_some());
            let _ = queue.send(Event {
                line,
                received: Instant::now(),
                stall: stall.as_ref().map(watch::Sender::subscribe),
            });
        }
    }
}

/// `None` for a bookmark or an error.
fn version_of_change(line: &[u8]) -> Option<String> {
    let event: Value = serde_json::from_slice(line).ok()?;
    let version = event["object"]["metadata"]["resourceVersion"].as_str()?;
    (event["type"] != "BOOKMARK").then(|| version.to_owned())
}

/// What the watch cache tells a client whose next event it no longer has.
fn expired(seen: &str, oldest: &str) -> Vec<u8> {
    let status = json!({
        "kind": "Status",
        "apiVersion": "v1",
        "metadata": {},
        "status": "Failure",
        "message": format!("too old resource version: {seen} ({oldest})"),
        "reason": "Expired",
        "code": 410,
    });
    format!("{}\n", json!({"type": "ERROR", "object": status})).into_bytes()
}

//! Ends a process at one of its first writes. So there is a start between any two steps of a controller.

use std::future::pending;

use axum::{extract::Request, response::Response};
use kube::Client;
use tokio::sync::{Mutex, SetOnce};

use super::request::{is_write, send};

pub(super) struct Crash {
    /// The number of the write at which the process is killed.
    at_write: usize,
    /// Before the API server gets it, or after it was carried out.
    is_before: bool,
    writes: Mutex<usize>,
    fatal_write: SetOnce<String>,
}

impl Crash {
    /// Some steps have several writes, such as a note on a member before its pod is deleted, and begin anew after a kill.
    pub(super) fn after_kills(kills: usize) -> Self {
        Self {
            at_write: kills / 2 % 3 + 1,
            is_before: kills.is_multiple_of(2),
            writes: Mutex::new(0),
            fatal_write: SetOnce::new(),
        }
    }

    /// Waits for the write at which the process is to be killed, and describes it.
    pub(super) async fn fatal_write(&self) -> &str {
        self.fatal_write.wait().await
    }

    /// The fatal write isn't answered, and no write after it.
    pub(super) async fn forward(&self, client: &Client, mut request: Request) -> Response {
        if !is_write(&request) {
            return send(client, request).await;
        }
        let mut writes = self.writes.lock().await;
        if *writes == self.at_write {
            return pending().await;
        }
        let is_fatal = *writes + 1 == self.at_write;
        if is_fatal && self.is_before {
            request = dry_run(request);
        }
        let write = format!("write {}: {} {}", *writes + 1, request.method(), request.uri());
        let response = send(client, request).await;
        if !response.status().is_success() {
            return response;
        }
        *writes += 1;
        if !is_fatal {
            return response;
        }
        let _ = self.fatal_write.set(write);
        drop(writes);
        pending().await
    }
}

/// Shows whether a write would be accepted.
fn dry_run(mut request: Request) -> Request {
    let mut uri = request.uri().to_string();
    uri.push(if uri.contains('?') { '&' } else { '?' });
    uri.push_str("dryRun=All");
    if let Ok(uri) = uri.parse() {
        *request.uri_mut() = uri;
    }
    request
}

//! Polls for what no watch reports.

use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::time::{Instant, sleep, timeout};

const DEFAULT_TIMEOUT: Duration = Duration::from_mins(2);
const MIN_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_millis(400);

/// Repeats a check until it passes, for at most two minutes.
pub async fn eventually<T>(check: impl AsyncFn() -> Result<T>) -> Result<T> {
    eventually_within(DEFAULT_TIMEOUT, check).await
}

/// Repeats a check until it passes, and returns its value. After `limit`, returns its last error. A single check that hangs for
/// that long fails too.
pub async fn eventually_within<T>(limit: Duration, check: impl AsyncFn() -> Result<T>) -> Result<T> {
    let begin = Instant::now();
    loop {
        let checked = timeout(limit, check()).await;
        match checked.with_context(|| format!("a check hangs for {limit:?}"))? {
            Ok(value) => return Ok(value),
            Err(error) if begin.elapsed() > limit => return Err(error.context(format!("after {limit:?}"))),
            // Most checks connect to etcd or read logs, which takes the processors from what is waited for.
            Err(_) => sleep((begin.elapsed() / 8).clamp(MIN_PAUSE, MAX_PAUSE)).await,
        }
    }
}

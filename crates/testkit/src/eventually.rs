//! Polls for what no watch reports.

use std::time::Duration;

use anyhow::{Result, anyhow};
use tokio::time::{Instant, sleep, timeout};

const DEFAULT_TIMEOUT: Duration = Duration::from_mins(2);
const MIN_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_millis(400);

/// Repeats a check until it passes, for at most two minutes.
pub async fn eventually<T>(check: impl AsyncFn() -> Result<T>) -> Result<T> {
    eventually_within(DEFAULT_TIMEOUT, check).await
}

/// Repeats a check until it passes, and returns its value. After `limit`, cancels the check that is running, and returns
/// the last error.
pub async fn eventually_within<T>(limit: Duration, check: impl AsyncFn() -> Result<T>) -> Result<T> {
    let (begin, mut last_error) = (Instant::now(), anyhow!("the first check hasn't ended"));
    let checks = async {
        loop {
            match check().await {
                Ok(value) => return value,
                Err(error) => last_error = error,
            }
            // Most checks connect to etcd or read logs, which takes the processors from what is waited for.
            sleep((begin.elapsed() / 8).clamp(MIN_PAUSE, MAX_PAUSE)).await;
        }
    };
    let result = timeout(limit, checks).await;
    result.map_err(|_| last_error.context(format!("after {limit:?}")))
}

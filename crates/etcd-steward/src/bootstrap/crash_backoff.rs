//! Slows down the restarts of an etcd that ends soon after each start.

use std::time::Duration;

use tokio::time::Instant;

use super::observation::StartFailures;

/// A run that lasts longer ends a series of crashes.
const RESET_AFTER: Duration = Duration::from_mins(1);
/// The pause after the second crash in a row. It doubles with each further one.
const FIRST_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_mins(1);

#[derive(Debug, Default)]
pub(super) struct CrashBackoff {
    /// How often in a row etcd has ended soon after its start.
    pub(super) crashes: u32,
    /// How many of the latest exits in a row count against the data.
    pub(super) data_errors: u32,
    started: Option<Instant>,
}

impl CrashBackoff {
    /// The failures that the next bootstrap has to take into account. A long run resets them here too, because no exit
    /// is reported for an etcd that was killed together with its launcher.
    pub(super) fn start_failures(&mut self) -> StartFailures {
        self.end_run();
        StartFailures {
            crashes: self.crashes,
            data_errors: self.data_errors,
            was_blocked: false,
            yields_since: None,
        }
    }

    pub(super) fn record_start(&mut self) {
        self.started = Some(Instant::now());
    }

    /// Counts the end of etcd, and returns how long to wait before the next start.
    pub(super) fn record_exit(&mut self, is_data_error: bool) -> Duration {
        if !self.end_run() {
            self.crashes = self.crashes.saturating_add(1);
        }
        self.data_errors = if is_data_error {
            self.data_errors.saturating_add(1)
        } else {
            0
        };
        match self.crashes {
            0 | 1 => Duration::ZERO,
            n => FIRST_BACKOFF.saturating_mul(1 << (n - 2).min(6)).min(MAX_BACKOFF),
        }
    }

    /// Ends the current run. Returns whether it lasted longer than [`RESET_AFTER`], which resets the counts.
    fn end_run(&mut self) -> bool {
        let ran_long = self.started.take().is_some_and(|at| at.elapsed() > RESET_AFTER);
        if ran_long {
            (self.crashes, self.data_errors) = (0, 0);
        }
        ran_long
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn crashes_in_a_row_are_slowed_down_until_a_long_run() {
        let mut backoff = CrashBackoff::default();
        let mut pauses = Vec::new();
        for _ in 0..10 {
            backoff.record_start();
            pauses.push(backoff.record_exit(true).as_secs());
        }
        assert_eq!(pauses, [0, 1, 2, 4, 8, 16, 32, 60, 60, 60]);
        assert_eq!(backoff.data_errors, 10);
        backoff.record_start();
        tokio::time::advance(Duration::from_mins(2)).await;
        assert_eq!(backoff.record_exit(true), Duration::ZERO);
        assert_eq!(backoff.data_errors, 1, "a new series begins");
        backoff.record_exit(false);
        assert_eq!(backoff.data_errors, 0, "another cause ends the series");
    }

    /// Otherwise intact data that is a little behind would be blamed for the old errors, and replaced.
    #[tokio::test(start_paused = true)]
    async fn old_data_errors_do_not_count_after_a_long_run_without_an_exit() {
        let mut backoff = CrashBackoff::default();
        backoff.record_exit(true);
        backoff.record_exit(true);
        assert_eq!(backoff.start_failures().data_errors, 2);
        backoff.record_start();
        tokio::time::advance(Duration::from_mins(2)).await;
        assert_eq!(backoff.start_failures().data_errors, 0);
    }
}

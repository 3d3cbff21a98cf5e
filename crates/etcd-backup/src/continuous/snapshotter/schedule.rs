//! The timers for full snapshots and deltas.

use std::{future::pending, time::Duration};

use jiff::Timestamp;
use process_basics::backoff::{catch_up_delay, until};
use snapstore::StoredSnapshot;
use tokio::time::{Instant, sleep, sleep_until};

use crate::continuous::settings::BackupSettings;

/// How often the cluster's revision is read if there are no periodic deltas.
const CHECK_INTERVAL: Duration = Duration::from_mins(1);
/// A missed full snapshot counts as at least this late, so that even after a short outage the clusters that have missed
/// the same time don't all upload at once.
const MIN_LATENESS: Duration = Duration::from_mins(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Due {
    Full,
    /// The delta period is over: the cluster's revision is read, and a delta is stored if deltas are
    /// periodic.
    Check,
    /// See [`Schedule::delta_within`].
    Delta,
}

#[derive(Debug)]
pub(super) struct Schedule {
    fulls: user_input::schedule::Schedule,
    next_full: Option<Timestamp>,
    interval: Duration,
    next_check: Instant,
    early_delta: Option<Instant>,
}

impl Schedule {
    /// `newest` is the newest full snapshot in the store, which shows whether a scheduled one was missed.
    pub(super) fn new(settings: &BackupSettings, newest: Option<&StoredSnapshot>) -> Self {
        let interval = settings.delta_period.unwrap_or(CHECK_INTERVAL);
        Self {
            fulls: settings.schedule.clone(),
            next_full: first_full(&settings.schedule, newest, Timestamp::now()),
            interval,
            next_check: Instant::now() + interval,
            early_delta: None,
        }
    }

    pub(super) fn next_full(&self) -> Option<Timestamp> {
        self.next_full
    }

    /// Makes a delta due within this time, whatever the period is.
    pub(super) fn delta_within(&mut self, delay: Duration) {
        self.early_delta = self.early_delta.into_iter().chain([Instant::now() + delay]).min();
    }

    /// Waits until something is due. Cancel safe.
    pub(super) async fn next_due(&mut self) -> Due {
        tokio::select! {
            () = sleep_until(self.next_check) => {
                self.next_check = Instant::now() + self.interval;
                // If the wall clock was ahead when `next_full` was computed, that time is too far off.
                let next = self.fulls.next_after(Timestamp::now());
                self.next_full = self.next_full.into_iter().chain(next).min();
                Due::Check
            }
            () = sleep_until(self.early_delta.unwrap_or(self.next_check)), if self.early_delta.is_some() => {
                self.early_delta = None;
                Due::Delta
            }
            () = sleep_until_time(self.next_full) => {
                self.next_full = self.fulls.next_after(Timestamp::now());
                Due::Full
            }
        }
    }
}

async fn sleep_until_time(time: Option<Timestamp>) {
    match time {
        Some(time) => sleep(until(time)).await,
        None => pending().await,
    }
}

/// The next time of the schedule, or a random time soon if a full snapshot was missed.
fn first_full(
    schedule: &user_input::schedule::Schedule,
    newest: Option<&StoredSnapshot>,
    now: Timestamp,
) -> Option<Timestamp> {
    let due = newest.and_then(|full| schedule.next_after(full.name.created_on));
    let soon = due.filter(|due| *due <= now).and_then(|missed| {
        let late = now.duration_since(missed).unsigned_abs();
        now.checked_add(catch_up_delay(late.max(MIN_LATENESS))).ok()
    });
    soon.into_iter().chain(schedule.next_after(now)).min()
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;

    use super::*;
    use crate::continuous::testing::{second, stored};

    #[tokio::test]
    async fn a_clock_that_was_ahead_delays_no_full_snapshot() {
        let ahead = Timestamp::now() + SignedDuration::from_hours(48);
        let mut schedule = Schedule {
            fulls: "0 * * * *".parse().unwrap(),
            next_full: Some(ahead),
            interval: CHECK_INTERVAL,
            next_check: Instant::now(),
            early_delta: None,
        };
        assert_eq!(schedule.next_due().await, Due::Check);
        let delay = schedule.next_full().unwrap().duration_since(Timestamp::now());
        assert!(delay <= SignedDuration::from_hours(1), "{delay}");
    }

    #[test]
    fn missed_full_snapshots_are_spread_wider_after_a_longer_outage() {
        let hourly = "0 * * * *".parse().unwrap();
        // A full hour.
        let taken = 1_700_002_800;
        let newest = stored(&format!("Full-00000000-00000007-{taken}"));
        for (minutes_since, seconds) in [(59, 60..=60_i64), (61, 0..=30), (80, 0..=120), (630, 0..=300)] {
            let now = second(taken + minutes_since * 60);
            let delay = |_| {
                first_full(&hourly, Some(&newest), now)
                    .unwrap()
                    .duration_since(now)
                    .as_secs()
            };
            let delays: Vec<_> = (0..200).map(delay).collect();
            assert!(
                delays.iter().all(|delay| seconds.contains(delay)),
                "{minutes_since}: {delays:?}"
            );
            assert!(
                delays.iter().any(|delay| *delay > seconds.end() / 2),
                "{minutes_since}: {delays:?}"
            );
        }
    }
}

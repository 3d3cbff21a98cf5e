//! Decides when a hibernation stops the members again, after a stop that stored no final snapshot. Each stop is an
//! outage for the clients, so retries have a backoff. Pure.
//!
//! # Invariants
//!
//! - A stop that timed out isn't repeated for the same spec and Secrets.
//! - After any other failure, the members serve at least twice as long as they were stopped, unless the spec or the
//!   Secrets change.
//!
//! # Example
//!
//! The store refuses the final snapshot after 2 seconds, so the members serve for 10 seconds. After a second such
//! failure, they serve for 20. The third stop fails after 280 seconds, so the next one comes 560 seconds later. An edit
//! of the spec ends the wait, and resets the backoff.

use std::time::Duration;

use tokio::time::Instant;

use crate::model::progress::RETRY_AFTER;

/// The limit of the backoff, which doubles with each failure.
const MAX_PAUSE: Duration = Duration::from_hours(1);

/// The inputs whose change allows another stop at once. The annotation that requests a reconcile isn't among them:
/// Gardener sets it every hour, and it stays while the hibernation is unfinished.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StopInputs {
    pub(crate) generation: Option<i64>,
    /// The fingerprint of the keys and of the stores' addresses.
    pub(crate) secrets: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum StopFailure {
    /// The stop has timed out. The text is the description for the status.
    TimedOut(String),
    /// The snapshot has failed. The text is the cause.
    Failed(String),
}

#[derive(Debug, Clone)]
pub(crate) struct FailedStop {
    inputs: StopInputs,
    failure: StopFailure,
    at: Instant,
    /// How long the members serve before the next stop. Unused after a timeout.
    pause: Duration,
}

impl FailedStop {
    /// Records a stop that has `lasted` so long, and has failed `now`. The backoff continues from the `previous`
    /// failure if that had the same inputs.
    pub(crate) fn new(
        previous: Option<&Self>,
        inputs: StopInputs,
        failure: StopFailure,
        lasted: Duration,
        now: Instant,
    ) -> Self {
        let previous = previous.filter(|previous| previous.inputs == inputs);
        let backoff = previous.map_or(RETRY_AFTER, |previous| MAX_PAUSE.min(2 * previous.pause));
        Self {
            inputs,
            failure,
            at: now,
            pause: backoff.max(2 * lasted),
        }
    }

    /// The failure, as long as it forbids another stop.
    pub(crate) fn obstacle(&self, inputs: &StopInputs, now: Instant) -> Option<&StopFailure> {
        let lasts = match self.failure {
            StopFailure::TimedOut(_) => true,
            StopFailure::Failed(_) => now < self.at + self.pause,
        };
        (lasts && self.inputs == *inputs).then_some(&self.failure)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inputs(generation: i64, secrets: &str) -> StopInputs {
        StopInputs {
            generation: Some(generation),
            secrets: secrets.to_owned(),
        }
    }

    #[test]
    fn only_a_change_follows_a_timeout() {
        let (now, failure) = (Instant::now(), StopFailure::TimedOut(String::new()));
        let stop = FailedStop::new(None, inputs(1, "a"), failure, Duration::from_mins(5), now);
        let later = now + Duration::from_hours(1000);
        assert!(stop.obstacle(&inputs(1, "a"), later).is_some());
        assert!(stop.obstacle(&inputs(2, "a"), now).is_none());
        assert!(stop.obstacle(&inputs(1, "b"), now).is_none());
    }

    #[test]
    fn the_pause_grows_with_the_failures_and_with_the_stop() {
        let (now, mut previous) = (Instant::now(), None);
        for (generation, lasted, pause) in [
            (1, 2, 10),
            (1, 2, 20),
            (1, 280, 560),
            (1, 2000, 4000),
            (1, 2, 3600),
            (2, 2, 10),
        ] {
            let (inputs, failure) = (inputs(generation, "a"), StopFailure::Failed(String::new()));
            let lasted = Duration::from_secs(lasted);
            let stop = FailedStop::new(previous.as_ref(), inputs.clone(), failure, lasted, now);
            let waits = |seconds| {
                stop.obstacle(&inputs, now + Duration::from_secs(seconds))
                    .is_some()
            };
            assert!(waits(pause - 1) && !waits(pause), "{stop:?}");
            previous = Some(stop);
        }
    }
}

//! How long a recovery or a rewind keeps the members stopped. Pure.
//!
//! Invariant: each limit counts from a time in the task's status that is written once, so neither a retry nor a restart of
//! this controller resets it. A task that fails releases its lock, and the members start on what they had.

use jiff::{SignedDuration, Timestamp};
use steward_client::store_check::MIN_STOP_LIMIT;

use super::{RESTORE, STOP, survey::ERROR_CODE};
use crate::task::{Execution, TaskError, TaskProgress};

pub(crate) const MEMBERS_NOT_STOPPED: &str = "MembersNotStopped";
/// The new cluster is complete, and waits for a person to put back the password of the restored data.
pub(crate) const PASSWORD_REFUSED: &str = "PasswordRefused";
/// A restore may take so many times as long as its check.
const RESTORE_FACTOR: i32 = 3;

/// The time that a restore gets, if its check has taken so long.
pub(crate) fn restore_time(check: SignedDuration) -> SignedDuration {
    check.saturating_mul(RESTORE_FACTOR)
}

/// How long the members have been ordered to stop. Zero before that, and once the new cluster serves.
pub(crate) fn stopped_for(progress: &TaskProgress, now: Timestamp) -> SignedDuration {
    let since = progress
        .started_at(STOP)
        .filter(|_| !progress.has_completed(RESTORE));
    since.map_or(SignedDuration::ZERO, |since| now.duration_since(since))
}

/// Fails if the step `Stop` has lasted too long. Its message describes the members that it waits for.
pub(crate) fn check_stop(
    code: &'static str,
    progress: &TaskProgress,
    now: Timestamp,
) -> Result<(), TaskError> {
    if progress.has_completed(STOP) || stopped_for(progress, now).unsigned_abs() <= MIN_STOP_LIMIT {
        return Ok(());
    }
    let members = progress.steps.last().and_then(|step| step.message.as_deref());
    let message = format!(
        "the members haven't stopped cleanly within {} seconds: {}",
        MIN_STOP_LIMIT.as_secs(),
        members.unwrap_or("their stewards weren't asked")
    );
    Err(TaskError::permanent(code, MEMBERS_NOT_STOPPED, message))
}

/// Ends a recovery that still fails when its limit is over: the old cluster may get its quorum back, or another member may do
/// better. A restore that only takes long goes on, because no service waits for its end. `check` is the step before the stop.
pub(super) fn limit_recovery(
    execution: Result<Execution, TaskError>,
    check: &str,
    progress: &TaskProgress,
    now: Timestamp,
) -> Result<Execution, TaskError> {
    if !execution.as_ref().is_err_and(|error| !error.retryable) {
        check_stop(ERROR_CODE, progress, now)?;
    }
    execution.map_err(|mut error| {
        let times = progress.started_at(check).zip(progress.completed_at(check));
        let checked_in = times.map_or(SignedDuration::ZERO, |(start, end)| end.duration_since(start));
        let limit = MIN_STOP_LIMIT + restore_time(checked_in).unsigned_abs();
        error.retryable &=
            error.reason == PASSWORD_REFUSED || stopped_for(progress, now).unsigned_abs() <= limit;
        error
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handlers::recovery::{INSPECT, WAIT_FOR_MEMBERS};

    #[test]
    fn a_recovery_ends_if_it_still_fails_or_stops_after_its_limit() {
        for (step, minutes, failure, goes_on) in [
            (STOP, 4, None, true),
            (STOP, 6, None, false),
            (RESTORE, 4, Some("StoreUnreachable"), true),
            (RESTORE, 6, Some("StoreUnreachable"), false),
            (RESTORE, 60, None, true),
            (RESTORE, 60, Some(PASSWORD_REFUSED), true),
        ] {
            let mut progress = TaskProgress::default();
            for earlier in [INSPECT, STOP].into_iter().take_while(|earlier| *earlier != step) {
                progress.enter(earlier);
                progress.complete(String::new());
            }
            progress.enter(step);
            let execution = match failure {
                Some(reason) => Err(TaskError::transient(ERROR_CODE, reason, String::new())),
                None => Ok(WAIT_FOR_MEMBERS),
            };
            let now = Timestamp::now() + SignedDuration::from_mins(minutes);
            let limited = limit_recovery(execution, INSPECT, &progress, now);
            assert_eq!(
                limited.err().is_none_or(|error| error.retryable),
                goes_on,
                "{step} {minutes} {failure:?}"
            );
        }
    }
}

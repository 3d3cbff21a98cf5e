//! The attempts of a task, kept as steps in its status. Pure.

use api::v1alpha1::TaskStep;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

/// How many attempts the status keeps.
const MAX_ATTEMPTS: usize = 10;
const PREFIX: &str = "attempt-";

/// Returns the number of the running attempt, after starting one if the last has ended.
pub(crate) fn start(steps: &mut Vec<TaskStep>, now: Timestamp) -> u32 {
    let last = steps.last();
    let number = last
        .and_then(|step| step.name.strip_prefix(PREFIX)?.parse().ok())
        .unwrap_or(0);
    if last.is_some_and(|step| step.completed_at.is_none()) {
        return number;
    }
    steps.push(TaskStep {
        failures: None,
        name: format!("{PREFIX}{}", number + 1),
        started_at: Some(Time(now)),
        completed_at: None,
        message: None,
    });
    let surplus = steps.len().saturating_sub(MAX_ATTEMPTS);
    steps.drain(..surplus);
    number + 1
}

/// Ends the running attempt.
pub(crate) fn end(steps: &mut [TaskStep], message: &str, now: Timestamp) {
    if let Some(step) = steps.last_mut() {
        step.completed_at = Some(Time(now));
        step.message = Some(message.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_attempts_and_keeps_the_newest() {
        let (mut steps, now) = (Vec::new(), Timestamp::UNIX_EPOCH);
        for number in 1..=15 {
            assert_eq!(start(&mut steps, now), number);
            assert_eq!(start(&mut steps, now), number);
            end(&mut steps, "", now);
        }
        assert_eq!(steps.len(), MAX_ATTEMPTS);
    }
}

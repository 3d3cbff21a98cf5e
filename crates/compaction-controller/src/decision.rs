//! Decides whether the snapshots of an Etcd are compacted by a Job, or superseded by a new full snapshot. Pure.
//!
//! A restore has to replay all delta snapshots since the newest full one: the *backlog*. A Job shortens it without load
//! on etcd. A full snapshot is the fallback for a backlog that is very long, or that Jobs fail to compact.
//!
//! # Invariants
//!
//! - Revisions that a Job has compacted don't count as backlog, even before a member reports the new full snapshot. The
//!   same chain would otherwise be compacted again and again.
//! - A finished Job is the only record of its run, so it isn't deleted for its age until a reported full snapshot
//!   includes its revisions.
//! - A full snapshot is chosen only while members run. A hibernated Etcd gets further Jobs, with backoff.
//!
//! # Example
//!
//! With the default thresholds, a full snapshot at revision 1,000 and deltas up to 1,200,000 start a Job. If it fails,
//! the next Job starts after 5 minutes, and the one after that after 10. The backup owner takes a full snapshot instead
//! if a Job exceeds its deadline, too many fail in a row, or the backlog reaches 3,000,000 revisions.

use api::{quantity, v1alpha1::Etcd};
use backup_basics::deltas_worth_a_full_snapshot;
use jiff::{SignedDuration, Timestamp};
use reason_codes::Reason;

use crate::{
    backlog::Backlog,
    config::{Config, SizeThreshold},
    job::LastRun,
};

/// Fewer bytes of deltas are replayed within seconds, however small the database is.
const MIN_AUTO_BYTES: u64 = 512 << 20;
/// The delay after the first failure. It doubles with each further one.
const MIN_RETRY_DELAY: SignedDuration = SignedDuration::from_mins(5);
const MAX_RETRY_DELAY: SignedDuration = SignedDuration::from_hours(2);
/// How long a finished Job that no decision needs is kept for users to inspect.
const DELETE_JOB_AFTER: SignedDuration = SignedDuration::from_hours(6);

/// The sizes of a backlog at which something is done about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Thresholds {
    /// A Job compacts a backlog of at least this many revisions.
    pub events: i64,
    /// A Job also compacts a backlog of at least this many bytes.
    pub bytes: Option<u64>,
    /// A backlog of at least this many revisions gets a full snapshot instead of a Job.
    pub full_snapshot_events: i64,
    /// After this many failed Jobs in a row, a full snapshot is taken too.
    pub failed_jobs: u32,
}

impl Thresholds {
    /// The thresholds in the Etcd's spec, and the controller's where the spec has none.
    pub fn of(etcd: &Etcd, config: &Config, backlog: &Backlog) -> Self {
        let spec = etcd.spec.backup.snapshot_compaction.as_ref();
        let named = spec.and_then(|spec| spec.delta_size_threshold.as_ref());
        let bytes = match (named, &config.delta_size_threshold) {
            (Some(size), _) | (None, Some(SizeThreshold::Fixed(size))) => quantity::bytes(size).ok(),
            (None, Some(SizeThreshold::Auto)) => {
                Some(deltas_worth_a_full_snapshot(backlog.database_bytes).max(MIN_AUTO_BYTES))
            }
            (None, None) => None,
        };
        Self {
            events: spec
                .and_then(|spec| spec.events_threshold)
                .unwrap_or(config.events_threshold),
            bytes,
            full_snapshot_events: spec
                .and_then(|spec| spec.trigger_full_snapshot_threshold)
                .unwrap_or(config.trigger_full_snapshot_threshold),
            failed_jobs: config.max_failed_jobs,
        }
    }

    fn are_reached(&self, events: i64, bytes: Option<u64>) -> bool {
        let too_large = bytes.zip(self.bytes).is_some_and(|(size, limit)| size >= limit);
        // A size without revisions is stale: it was reported before the newest full snapshot.
        events >= self.events || (too_large && events > 0)
    }
}

/// What a decision depends on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecisionInput {
    pub backlog: Backlog,
    pub thresholds: Thresholds,
    /// The Job that finished last, unless it was deleted.
    pub last_run: Option<LastRun>,
    /// Whether there are members that can take a full snapshot.
    pub members_run: bool,
    pub now: Timestamp,
}

impl DecisionInput {
    /// Whether nothing is left to compact: the newest full snapshot includes the revisions of the last run, and the
    /// backlog after it is below the thresholds.
    pub fn is_covered_by_full_snapshot(&self) -> bool {
        let full_revision = self.backlog.full_revision;
        let mut runs = self.last_run.iter();
        runs.all(|run| run.last_revision <= full_revision)
            && !self
                .thresholds
                .are_reached(self.backlog.events, self.backlog.bytes)
    }
}

/// What to do about a backlog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// Nothing, until something changes.
    Nothing,
    /// Decide again at this time.
    WaitUntil(Timestamp),
    /// Delete the Job of the last run.
    DeleteJob,
    /// Compact in a Job.
    Compact {
        /// 1 for the first try, one more for each that failed before.
        attempt: u32,
    },
    /// Have the backup owner take a full snapshot.
    FullSnapshot,
}

/// Decides what to do about a backlog.
pub fn decide(input: &DecisionInput) -> Decision {
    let DecisionInput {
        backlog,
        thresholds,
        last_run,
        members_run,
        now,
    } = input;
    // The backup owner may not have reported yet what a Job has compacted.
    let compacted = last_run
        .as_ref()
        .filter(|run| run.succeeded && run.last_revision > backlog.full_revision);
    let (events, bytes) = match compacted {
        Some(run) => (backlog.last_revision.saturating_sub(run.last_revision), None),
        None => (backlog.events, backlog.bytes),
    };
    if !thresholds.are_reached(events, bytes) {
        return match last_run.as_ref().and_then(|run| delete_job_at(*backlog, run)) {
            Some(time) if time <= *now => Decision::DeleteJob,
            Some(time) => Decision::WaitUntil(time),
            None => Decision::Nothing,
        };
    }
    let failed = last_run.as_ref().filter(|run| !run.succeeded);
    // After a timeout, another Job would only take longer, because the backlog has grown.
    let is_futile = failed
        .is_some_and(|run| run.reason == Reason::DeadlineExceeded || run.attempt >= thresholds.failed_jobs);
    if *members_run && (events >= thresholds.full_snapshot_events || is_futile) {
        return Decision::FullSnapshot;
    }
    let Some(run) = failed else {
        return Decision::Compact { attempt: 1 };
    };
    let retry_at = later(run.finished_at, retry_delay(run.attempt));
    if *now < retry_at {
        return Decision::WaitUntil(retry_at);
    }
    Decision::Compact {
        attempt: run.attempt.saturating_add(1),
    }
}

/// Decides again while the Job for the snapshots up to `last_revision` is blocked, and has no running pod.
/// `Decision::Nothing` keeps that Job.
pub fn decide_while_waiting(input: &DecisionInput, last_revision: i64) -> Decision {
    match decide(input) {
        Decision::FullSnapshot => Decision::FullSnapshot,
        Decision::Compact { .. } if input.backlog.full_revision < last_revision => Decision::Nothing,
        // A full snapshot has come in between, or the thresholds were raised.
        _ => Decision::DeleteJob,
    }
}

/// When the Job of a run can be deleted. `None` until a full snapshot includes the revisions of the run,
/// because the next decision needs the record on the Job.
fn delete_job_at(backlog: Backlog, run: &LastRun) -> Option<Timestamp> {
    let included = backlog.full_revision >= run.last_revision;
    included.then(|| later(run.finished_at, DELETE_JOB_AFTER))
}

/// How long to wait after so many failures in a row.
pub fn retry_delay(failures: u32) -> SignedDuration {
    let doublings = failures.saturating_sub(1).min(10);
    (MIN_RETRY_DELAY * (1 << doublings)).min(MAX_RETRY_DELAY)
}

fn later(time: Timestamp, delay: SignedDuration) -> Timestamp {
    time.checked_add(delay).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const LIMITS: Thresholds = Thresholds {
        events: 100,
        bytes: Some(1000),
        full_snapshot_events: 300,
        failed_jobs: 3,
    };

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_700_000_000 + second).unwrap()
    }

    fn deltas(events: i64, bytes: Option<u64>) -> Backlog {
        Backlog {
            full_revision: 1000,
            last_revision: 1000 + events,
            events,
            bytes,
            ..Backlog::default()
        }
    }

    #[test]
    fn a_newer_full_snapshot_includes_a_failed_compaction() {
        let input = |backlog, last_run| input(backlog, last_run, true);
        let run = failed(1, Reason::ProcessFailure);
        let (before, after) = (run.last_revision - 1, run.last_revision);
        let full_at = |full_revision| Backlog {
            full_revision,
            last_revision: full_revision,
            ..Backlog::default()
        };
        assert!(!input(full_at(before), Some(run.clone())).is_covered_by_full_snapshot());
        assert!(input(full_at(after), Some(run)).is_covered_by_full_snapshot());
        assert!(input(deltas(99, None), None).is_covered_by_full_snapshot());
        assert!(!input(deltas(100, None), None).is_covered_by_full_snapshot());
    }

    fn failed(attempt: u32, reason: Reason) -> LastRun {
        LastRun {
            attempt,
            succeeded: false,
            reason: reason.into(),
            finished_at: at(0),
            last_revision: 1100,
        }
    }

    fn succeeded(last_revision: i64) -> LastRun {
        LastRun {
            succeeded: true,
            last_revision,
            ..failed(1, Reason::None)
        }
    }

    #[test]
    fn decides_by_backlog_last_run_and_time() {
        use Decision::{Compact, DeleteJob, FullSnapshot, Nothing, WaitUntil};
        let first = Compact { attempt: 1 };
        let crashed = || Some(failed(1, Reason::ProcessFailure));
        let timed_out = || Some(failed(1, Reason::DeadlineExceeded));
        for (backlog, last_run, members_run, now, want) in [
            (deltas(0, None), None, true, 0, Nothing),
            (deltas(99, Some(999)), None, true, 0, Nothing),
            (deltas(100, None), None, true, 0, first),
            (deltas(1, Some(1000)), None, true, 0, first),
            // The reported size is older than the full snapshot.
            (deltas(0, Some(1000)), None, true, 0, Nothing),
            (deltas(299, None), None, true, 0, first),
            (deltas(300, None), None, true, 0, FullSnapshot),
            // No member runs that could take a full snapshot.
            (deltas(300, None), None, false, 0, first),
            (deltas(100, None), crashed(), true, 299, WaitUntil(at(300))),
            (deltas(100, None), crashed(), true, 300, Compact { attempt: 2 }),
            (deltas(300, None), crashed(), true, 0, FullSnapshot),
            (deltas(99, None), crashed(), true, 300, Nothing),
            // Another Job would only take longer.
            (deltas(100, None), timed_out(), true, 0, FullSnapshot),
            (deltas(100, None), timed_out(), false, 0, WaitUntil(at(300))),
            // Compacted, though the backup owner still reports the old full snapshot.
            (deltas(150, Some(5000)), Some(succeeded(1100)), true, 0, Nothing),
            (deltas(200, Some(5000)), Some(succeeded(1100)), true, 0, first),
            // Compacted, and reported by the backup owner.
            (deltas(100, None), Some(succeeded(900)), true, 0, first),
            // Six hours after its end, a Job that no decision needs is deleted.
            (
                deltas(50, None),
                Some(succeeded(1000)),
                true,
                0,
                WaitUntil(at(21_600)),
            ),
            (deltas(50, None), Some(succeeded(1000)), true, 21_600, DeleteJob),
        ] {
            let input = DecisionInput {
                backlog,
                thresholds: LIMITS,
                last_run,
                members_run,
                now: at(now),
            };
            assert_eq!(decide(&input), want, "{input:?}");
        }
    }

    fn input(backlog: Backlog, last_run: Option<LastRun>, members_run: bool) -> DecisionInput {
        DecisionInput {
            backlog,
            thresholds: LIMITS,
            last_run,
            members_run,
            now: at(0),
        }
    }

    #[test]
    fn a_full_snapshot_follows_too_many_failed_jobs() {
        for (attempt, members_run, want) in [
            (2, true, Decision::WaitUntil(at(600))),
            (3, true, Decision::FullSnapshot),
            (3, false, Decision::WaitUntil(at(1200))),
        ] {
            let input = input(
                deltas(100, None),
                Some(failed(attempt, Reason::EvictionByEvictionApi)),
                members_run,
            );
            assert_eq!(decide(&input), want, "{input:?}");
        }
    }

    #[test]
    fn thresholds_count_while_a_job_waits() {
        use Decision::{DeleteJob, FullSnapshot, Nothing};
        for (events, last_revision, members_run, want) in [
            (150, 1100, true, Nothing),
            (300, 1100, true, FullSnapshot),
            (300, 1100, false, Nothing),
            (150, 1000, true, DeleteJob),
            (99, 1099, true, DeleteJob),
        ] {
            let input = input(deltas(events, None), None, members_run);
            assert_eq!(decide_while_waiting(&input, last_revision), want, "{input:?}");
        }
    }

    #[test]
    fn retry_delays_double_up_to_two_hours() {
        let delays: Vec<_> = (1..=7).map(|failures| retry_delay(failures).as_mins()).collect();
        assert_eq!(delays, [5, 10, 20, 40, 80, 120, 120]);
    }

    /// While the Etcd is scaled to zero, no member reports what a Job has compacted: without the Job, it
    /// would be compacted again.
    #[test]
    fn a_job_is_kept_until_a_full_snapshot_includes_its_revisions() {
        for (last, want) in [
            (succeeded(1100), None),
            (succeeded(1000), Some(at(6 * 60 * 60))),
            (failed(3, Reason::ProcessFailure), None),
            (
                LastRun {
                    last_revision: 900,
                    ..failed(3, Reason::ProcessFailure)
                },
                Some(at(6 * 60 * 60)),
            ),
        ] {
            assert_eq!(delete_job_at(deltas(150, None), &last), want, "{last:?}");
        }
    }

    #[test]
    fn only_the_default_size_follows_the_database() {
        let backlog = Backlog {
            database_bytes: 1 << 30,
            ..Backlog::default()
        };
        let etcd = Etcd::new("main", api::v1alpha1::EtcdSpec::default());
        for (settings, bytes) in [
            (json!({}), Some(2 << 30)),
            (json!({"deltaSizeThreshold": "Auto"}), Some(2 << 30)),
            (json!({"deltaSizeThreshold": "512Mi"}), Some(512 << 20)),
            (json!({"deltaSizeThreshold": 1024}), Some(1024)),
            (json!({"deltaSizeThreshold": null}), None),
        ] {
            let config = serde_json::from_value(settings).unwrap();
            assert_eq!(Thresholds::of(&etcd, &config, &backlog).bytes, bytes);
        }
    }

    #[test]
    fn the_spec_overrides_the_thresholds() {
        let etcd = |compaction: serde_json::Value| -> Etcd {
            serde_json::from_value(json!({
                "apiVersion": "druid.gardener.cloud/v1alpha1", "kind": "Etcd", "metadata": {"name": "m"},
                "spec": {"replicas": 1, "backup": {"snapshotCompaction": compaction}},
            }))
            .unwrap()
        };
        let config = Config::default();
        let default = Thresholds::of(&etcd(json!({})), &config, &Backlog::default());
        assert_eq!(
            (default.events, default.bytes, default.full_snapshot_events),
            (1_000_000, Some(512 << 20), 3_000_000)
        );
        let own = json!({
            "eventsThreshold": 10, "triggerFullSnapshotThreshold": 20, "deltaSizeThreshold": "1Mi",
        });
        let own = Thresholds::of(&etcd(own), &config, &Backlog::default());
        assert_eq!(
            (own.events, own.bytes, own.full_snapshot_events),
            (10, Some(1 << 20), 20)
        );
    }
}

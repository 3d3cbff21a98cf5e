//! Automatic maintenance by the steward beside the leader: defragmentation when a database comes close to its quota, alarms,
//! and comparisons of the members' data. Without Kubernetes, also defragmentation by schedule.

mod consistency;
mod large_database;
mod space;
mod term;

use std::{convert::Infallible, future::pending, time::Duration};

use api::{
    conditions::member as condition,
    defragmentation::{MIN_GAIN_BYTES, MIN_GAIN_PERCENT, reason},
    quantity,
    schedule::Schedule,
    v1alpha1::MemberRole,
};
use jiff::Timestamp;
use service::backoff::until;
use steward_proto::v1::{Operation, OperationState, operation};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use self::term::{EarlierTerms, TermState};
use super::{Maintenance, Selection, Threshold};
use crate::{
    backup_handle::BackupHandle,
    etcd::session::Session,
    member::MemberContext,
    operations::{OperationFailure, Operations, wait},
};

/// Members with less to gain aren't defragmented.
const MIN_GAIN: Threshold = Threshold {
    bytes: MIN_GAIN_BYTES,
    percent: MIN_GAIN_PERCENT,
    size: 0,
};
/// Between the scheduled times a database is defragmented when it has reached this part of its quota…
const QUOTA_PRESSURE_PERCENT: u64 = 80;
/// … and at least this part of the quota would become free.
const MIN_QUOTA_GAIN_PERCENT: u64 = 10;
/// etcd has no watch for alarms.
const ALARM_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How long a former leader goes on reporting a member that differs, for the next leader to read.
const DOUBT_HANDOVER_TIME: Duration = Duration::from_mins(1);
/// What the Events of maintenance have as their action.
const ACTION: &str = "Maintain";

#[derive(Debug)]
pub struct MaintenanceScheduler {
    pub context: MemberContext,
    pub maintenance: Maintenance,
    /// `None` if the opstask-controller follows it.
    pub defragmentation_schedule: Option<Schedule>,
    /// `None`: the members' data is compared only when etcd reports corruption, and no member is replaced.
    pub comparison_period: Option<Duration>,
    pub operations: Operations,
    pub backups: Option<BackupHandle>,
}

impl MaintenanceScheduler {
    /// Works while this member leads. Work that has begun continues when the leadership moves: defragmentation
    /// itself moves it.
    pub async fn run(self, shutdown: CancellationToken) {
        let mut earlier = EarlierTerms::default();
        let terms = async {
            loop {
                self.wait_for_leadership(true).await;
                earlier = self.lead(earlier).await;
                self.context.metrics.set_differing(0);
                if earlier.has_difference {
                    let _ = timeout(DOUBT_HANDOVER_TIME, self.wait_for_leadership(true)).await;
                }
                self.context.status.remove_condition(condition::DATA_CONSISTENT);
            }
        };
        shutdown.run_until_cancelled(terms).await;
    }

    /// Works until another member leads.
    async fn lead(&self, earlier: EarlierTerms) -> EarlierTerms {
        let mut term = TermState::new(
            self.defragmentation_schedule.as_ref(),
            self.comparison_period,
            earlier,
        );
        let session = Session::new(&self.context.connector);
        while self.is_leader() {
            tokio::select! {
                () = sleep(ALARM_POLL_INTERVAL) => {}
                () = sleep_until(term.next_defragmentation) => {}
                () = sleep_until(term.next_comparison) => {}
                () = self.wait_for_leadership(false) => break,
            }
            if is_due(term.next_defragmentation) {
                let succeeded = self.defragment(reason::SCHEDULED).await;
                term.defragmented(self.defragmentation_schedule.as_ref(), succeeded);
            } else if !self.has_quota_pressure() {
                // The pause is only for a defragmentation that hasn't helped.
                term.last_unscheduled_defragmentation = None;
            } else if term.may_defragment_unscheduled() {
                term.last_unscheduled_defragmentation = Some(Instant::now());
                self.defragment(reason::NEAR_QUOTA).await;
            }
            self.handle_alarms(&mut term, &session).await;
            self.spare_large_database(&mut term, &session).await;
            if is_due(term.next_comparison) {
                self.check_consistency(&mut term).await;
            }
        }
        term.end()
    }

    fn is_leader(&self) -> bool {
        let status = &self.context.status;
        status.read(|status| status.role == Some(MemberRole::Leader))
    }

    /// Waits until this member leads, or until it doesn't.
    async fn wait_for_leadership(&self, leads: bool) {
        let mut status = self.context.status.subscribe();
        if status
            .wait_for(|status| (status.role == Some(MemberRole::Leader)) == leads)
            .await
            .is_err()
        {
            pending::<Infallible>().await;
        }
    }

    fn has_quota_pressure(&self) -> bool {
        let (size, in_use) = self
            .context
            .status
            .read(|status| (status.db_size.clone(), status.db_size_in_use.clone()));
        let bytes = |size: Option<_>| size.and_then(|size| quantity::bytes(&size).ok());
        match (bytes(size), bytes(in_use)) {
            (Some(size), Some(in_use)) => has_quota_pressure(size, in_use, self.maintenance.quota_bytes()),
            _ => false,
        }
    }

    /// Returns whether all members are done.
    async fn defragment(&self, cause: &str) -> bool {
        info!(cause, "defragmenting the members that are worth it");
        let (maintenance, selection) = (self.maintenance.clone(), Selection::new(MIN_GAIN, cause));
        let operation = self
            .operations
            .start_internal("Defragment", |progress| async move {
                let result = maintenance.defragment(&selection, &progress).await;
                result
                    .map(operation::Result::Defragment)
                    .map_err(|error| OperationFailure::from(&error))
            });
        self.has_succeeded(&wait(operation, None).await, "DefragmentationFailed")
            .await
    }

    /// Publishes an Event with this reason if the operation has failed or was cancelled.
    async fn has_succeeded(&self, operation: &Operation, reason: &'static str) -> bool {
        if operation.state() == OperationState::Succeeded {
            return true;
        }
        let message = operation
            .error
            .as_ref()
            .map_or("it was cancelled", |error| error.message.as_str());
        warn!(reason, message, "maintenance isn't done, trying again later");
        self.publish_warning(reason, message).await;
        false
    }

    async fn publish(&self, reason: &str, note: &str) {
        if let Some(kubernetes) = &self.context.kubernetes {
            kubernetes.normal_event(ACTION, reason, note).await;
        }
    }

    async fn publish_warning(&self, reason: &str, note: &str) {
        if let Some(kubernetes) = &self.context.kubernetes {
            kubernetes.warning_event(ACTION, reason, note).await;
        }
    }
}

fn has_quota_pressure(size: u64, in_use: u64, quota: u64) -> bool {
    let percent = |part: u64| part.saturating_mul(100) / quota.max(1);
    percent(size) >= QUOTA_PRESSURE_PERCENT && percent(size.saturating_sub(in_use)) >= MIN_QUOTA_GAIN_PERCENT
}

fn is_due(time: Option<Timestamp>) -> bool {
    time.is_some_and(|time| time <= Timestamp::now())
}

/// `None` is never.
async fn sleep_until(time: Option<Timestamp>) {
    match time {
        Some(time) => sleep(until(time)).await,
        None => pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nearly_full_database_with_much_to_gain_is_under_pressure() {
        for (size, in_use, expected) in [
            (79, 10, false),
            (80, 71, false),
            (80, 70, true),
            (100, 95, false),
            (120, 100, true),
        ] {
            assert_eq!(
                has_quota_pressure(size, in_use, 100),
                expected,
                "{in_use} of {size}"
            );
        }
    }
}

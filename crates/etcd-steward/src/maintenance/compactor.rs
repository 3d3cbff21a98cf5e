//! Compacts the history regularly, in place of etcd's own compactor. Every steward marks [safe](super::compaction)
//! revisions as they come. The leader's steward compacts at one that has outlived the retention, and the others do so if
//! that is overdue. See docs/design/0017-history-compaction.md.
//!
//! # Invariants
//!
//! - The history is only compacted at a mark, and never within the retention.
//! - Revisions that the backups lack are kept longer, but not forever. A store that is down must not fill the
//!   database.
//! - Stewards don't coordinate. A compaction at a revision that somebody has compacted already changes nothing.
//!
//! # Example
//!
//! The retention is 30 minutes. At 12:00 the cluster is at revision 100, and each steward marks 99. At 12:30 the leader's
//! steward compacts there. If it is down, the others still find revision 98 readable at 13:18, and compact at their marks
//! of 12:42.

mod marks;

use std::{convert::Infallible, time::Duration};

use api::{
    conditions::HISTORY_COMPACTED,
    v1alpha1::{Condition, ConditionStatus, MemberRole, find_condition},
};
use etcd_backup::{continuous::BackupHandle, etcd::session::Session};
use jiff::Timestamp;
use process_basics::error_chain;
use reason_codes::Reason;
use tokio::time::{Instant, timeout};
use tracing::{debug, info, warn};
use user_input::go_duration::InvalidDuration;

use self::marks::Marks;
use super::{
    MaintenanceError,
    compaction::{compact_physically, is_readable, safe_revision},
};
use crate::{
    etcd::{EtcdError, linearizable_read},
    etcd_config::{self, ConfigError, retention::Retention},
    member::{MemberContext, status::is_locked_out},
};

/// The longest wait after a failure, and between two looks at a configuration without a retention.
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// A failure is reported after an interval, within these bounds. Elections and restarts cause shorter ones.
const MIN_FAILURE_TIME: Duration = Duration::from_secs(20);
const MAX_FAILURE_TIME: Duration = Duration::from_mins(5);
/// To check a revision, etcd loads all later ones while writes wait. A longer retention gets its marks early.
const MAX_CHECKED_AGE: i64 = 10_000;

#[derive(Debug, thiserror::Error)]
enum CompactorError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("autoCompactionRetention: {0}")]
    Retention(#[from] InvalidDuration),
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    #[error(transparent)]
    Maintenance(#[from] MaintenanceError),
}

/// What a retention means for marks and compactions. The intervals are those of etcd's own compactor.
#[derive(Debug, Clone, Copy)]
struct Pace {
    kept_time: Duration,
    kept_revisions: i64,
    /// The time between two compactions by the leader's steward.
    interval: Duration,
    /// The time between two marks.
    spacing: Duration,
}

impl Pace {
    fn of(retention: Retention) -> Self {
        match retention {
            Retention::Time(kept_time) => {
                let interval = kept_time.clamp(Duration::from_secs(5), Duration::from_hours(1));
                Self {
                    kept_time,
                    kept_revisions: 0,
                    interval,
                    spacing: (interval / 10).max(kept_time / 100),
                }
            }
            Retention::Revisions(kept_revisions) => Self {
                kept_time: Duration::ZERO,
                kept_revisions,
                interval: Duration::from_mins(5),
                spacing: Duration::from_mins(5),
            },
        }
    }

    /// The age at which a mark is compacted even if the backups lack it.
    fn without_backup(self) -> Duration {
        self.kept_time + self.interval / 5
    }

    /// While the leader's steward works, every mark is compacted before it reaches this age.
    fn overdue(self) -> Duration {
        self.kept_time + self.interval * 3 / 2 + self.spacing
    }
}

#[derive(Debug)]
pub struct Compactor {
    context: MemberContext,
    backups: Option<BackupHandle>,
    session: Session,
    /// `None` until etcd has answered: before that, the volume may be another member's.
    marks: Option<Marks>,
    /// The newest revision for which a mark was looked for.
    examined: i64,
    /// The history is known to be compacted up to this revision.
    compacted: i64,
    last_compaction: Option<Instant>,
    failing_since: Option<Instant>,
}

impl Compactor {
    pub fn new(context: MemberContext, backups: Option<BackupHandle>) -> Self {
        Self {
            session: Session::new(&context.connector),
            context,
            backups,
            marks: None,
            examined: 0,
            compacted: 0,
            last_compaction: None,
            failing_since: None,
        }
    }

    pub async fn run(mut self) -> Infallible {
        let mut status = self.context.status.subscribe();
        loop {
            let role = status.borrow().role.clone();
            let pause = self.take_turn(role.as_ref()).await;
            // The sender exists as long as the context.
            let _ = timeout(pause, status.wait_for(|status| status.role != role)).await;
        }
    }

    /// Does what is due, reports the result, and returns the time until the next turn.
    async fn take_turn(&mut self, role: Option<&MemberRole>) -> Duration {
        let pace = match self.read_pace() {
            Ok(Some(pace)) => pace,
            Ok(None) => {
                self.context.status.remove_condition(HISTORY_COMPACTED);
                return MAX_PAUSE;
            }
            Err(error) => {
                self.report_failure(&error, MIN_FAILURE_TIME);
                return MAX_PAUSE;
            }
        };
        let pause = pace.interval / 10;
        let votes = role.is_some_and(|role| *role != MemberRole::Learner);
        if !votes && !self.context.status.read(is_locked_out) {
            self.failing_since = None;
            return pause;
        }
        if let Err(error) = Box::pin(self.work(pace, role == Some(&MemberRole::Leader))).await {
            self.report_failure(&error, pace.interval.clamp(MIN_FAILURE_TIME, MAX_FAILURE_TIME));
            return pause.min(MAX_PAUSE);
        }
        self.failing_since = None;
        self.context.status.set_condition(
            HISTORY_COMPACTED,
            ConditionStatus::True,
            Reason::CompactedOnSchedule,
            "the history is compacted when it is due",
        );
        pause
    }

    fn read_pace(&self) -> Result<Option<Pace>, CompactorError> {
        let config = etcd_config::read(&self.context.config_file())?;
        Ok(Retention::of(&config)?.map(Pace::of))
    }

    async fn work(&mut self, pace: Pace, leads: bool) -> Result<(), CompactorError> {
        let read = |client| async move { linearizable_read("read the revision", &client).await };
        let answer = self.session.request(read).await?;
        let Some(header) = answer.header() else {
            return Ok(());
        };
        let mut marks = self
            .marks
            .take()
            .unwrap_or_else(|| Marks::read(&self.context.volume));
        if marks.reset_unless_of(header.cluster_id(), header.revision()) {
            (self.examined, self.compacted) = (0, 0);
        }
        marks.limit_times(Timestamp::now());
        // Earlier marks are still used if no new one can be made.
        let marked = self.mark(&mut marks, pace, header.revision()).await;
        let expired = header.revision() - pace.kept_revisions;
        marks.keep_young_above(expired, Timestamp::now());
        let compacted = self.compact_if_due(&marks, pace, leads, expired).await;
        marks.drop_before(marks.newest(pace.overdue(), i64::MAX, Timestamp::now()));
        self.marks = Some(marks);
        Ok(compacted.and(marked)?)
    }

    /// A revision is checked now, and not when it is due: to send its events then, etcd would load all later history.
    async fn mark(&mut self, marks: &mut Marks, pace: Pace, current: i64) -> Result<(), MaintenanceError> {
        let (newest, now) = (
            current - pace.kept_revisions.min(MAX_CHECKED_AGE),
            Timestamp::now(),
        );
        if newest <= self.examined.max(1) || !marks.has_none_within(pace.spacing, now) {
            return Ok(());
        }
        let connector = &self.context.connector;
        let revision = safe_revision(connector, &mut connector.local().await?, newest, current).await?;
        self.examined = newest;
        if marks.add(revision, now)
            && let Err(error) = marks.write(&self.context.volume)
        {
            debug!(%error, "the marks for compactions are only in memory");
        }
        Ok(())
    }

    /// The retention keeps the revisions above `expired`, whatever their age.
    async fn compact_if_due(
        &mut self,
        marks: &Marks,
        pace: Pace,
        leads: bool,
        expired: i64,
    ) -> Result<(), MaintenanceError> {
        let now = Timestamp::now();
        let stored = match &self.backups {
            Some(backups) if leads => backups.state.borrow().last_stored_revision,
            // Only the backup owner knows what is stored.
            Some(_) => 0,
            None => i64::MAX,
        };
        let revision = marks
            .newest(pace.kept_time, stored.min(expired), now)
            .max(marks.newest(pace.without_backup(), i64::MAX, now));
        let has_turn = leads
            && self
                .last_compaction
                .is_none_or(|last| last.elapsed() >= pace.interval);
        let due = if has_turn {
            revision
        } else {
            marks.newest(pace.overdue(), i64::MAX, now)
        };
        if due <= self.compacted.max(1) {
            return Ok(());
        }
        // Another steward may have compacted, or a client such as Kubernetes' API server.
        let is_left = |mut client| async move { is_readable(&mut client, due - 1).await };
        if !self.session.request(is_left).await? {
            self.compacted = due;
            return Ok(());
        }
        let begin = Instant::now();
        let compact = |mut client| async move { compact_physically(&mut client, revision).await };
        self.session.request(compact).await?;
        info!(revision, leads, "compacted the history");
        (self.compacted, self.last_compaction) = (revision, Some(begin));
        Ok(())
    }

    fn report_failure(&mut self, error: &CompactorError, after: Duration) {
        let (status, error) = (&self.context.status, error_chain(error));
        if self.failing_since.get_or_insert_with(Instant::now).elapsed() < after {
            return debug!(error, "the history isn't compacted, trying again");
        }
        let is_reported = status.read(|status| {
            find_condition(&status.conditions, HISTORY_COMPACTED).is_some_and(Condition::is_false)
        });
        if !is_reported {
            warn!(error, "the history isn't compacted, retrying");
        }
        let reason = Reason::HistoryCompactionFailed;
        status.set_condition(HISTORY_COMPACTED, ConditionStatus::False, reason, &error);
    }
}

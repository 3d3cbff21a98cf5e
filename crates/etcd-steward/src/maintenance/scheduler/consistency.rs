//! Compares the members' data regularly, reports the members that differ and has them replaced, and disarms
//! etcd's alarm when all members agree again.

use std::{mem, time::Duration};

use api::{conditions::member as condition, v1alpha1::ConditionStatus};
use etcd_backup::continuous::SnapshotMarks;
use process_basics::error_chain;
use reason_codes::Reason;
use snapstore::SnapshotKind;
use tokio::time::sleep;
use tracing::{debug, warn};

use super::{
    MaintenanceScheduler,
    term::{Compactions, TermState},
};
use crate::maintenance::{
    MaintenanceError,
    comparison::{Comparison, MemberId},
    replacement::Replacement,
};

/// A member counts as different only if it still differs after this time.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(2);

impl MaintenanceScheduler {
    /// Compares the members' data, schedules the next comparison, and acts on the result.
    pub(super) async fn check_consistency(&self, term: &mut TermState) {
        let result = self.compare_twice().await;
        let all_agree = matches!(&result, Ok(Some(comparison)) if comparison.all_agree);
        term.compared(self.comparison_period, all_agree);
        term.compactions = Compactions::Unseen;
        term.has_difference = match &result {
            Ok(None) => true,
            Ok(Some(comparison)) if !comparison.differing.is_empty() => true,
            // An earlier difference stands until all members agree, because the member that differs may not have
            // answered this time.
            _ => term.has_difference && !all_agree,
        };
        if mem::take(&mut term.has_unreported_corruption) {
            self.report_corruption(&result).await;
        }
        if self.comparison_period.is_none() {
            return;
        }
        match result {
            Ok(Some(comparison)) => {
                self.report_differences(&comparison).await;
                if comparison.all_agree {
                    term.last_replacement_note = None;
                    // A single member agrees with itself, which is no evidence against the alarm.
                    if comparison.members > 1 {
                        self.disarm_corrupt().await;
                    }
                } else if !comparison.differing.is_empty() && term.may_replace_member() {
                    self.replace(&comparison.differing, term).await;
                }
            }
            Ok(None) => warn!("no majority of the members has the same data, or too few of them answer"),
            Err(error) => debug!(%error, "the members' data can't be compared"),
        }
    }

    /// Compares the members' data. A member counts as differing only if a second comparison confirms it.
    async fn compare_twice(&self) -> Result<Option<Comparison>, MaintenanceError> {
        let Some(first) = self.maintenance.compare().await? else {
            return Ok(None);
        };
        if first.differing.is_empty() {
            return Ok(Some(first));
        }
        sleep(CONFIRMATION_DELAY).await;
        let second = self.maintenance.compare().await?;
        Ok(second.map(|mut second| {
            second.differing.retain(|member| first.differing.contains(member));
            second
        }))
    }

    /// Replaces one member. Others that differ are replaced after later comparisons.
    async fn replace(&self, differing: &[MemberId], term: &mut TermState) {
        let result = self.maintenance.replace(differing).await;
        let is_removed = matches!(result, Ok(Some(Replacement::Removed(_))));
        let (reason, note) = match result {
            Ok(None) => return,
            Ok(Some(Replacement::LeadershipTransferred)) => {
                let note =
                    "this member's data differs from that of the majority, so the leadership has moved to \
                     another member"
                        .to_owned();
                (Reason::LeadershipMoved, note)
            }
            Ok(Some(Replacement::Removed(member))) => {
                term.member_replaced(self.comparison_period);
                let note = format!(
                    "member {member} was removed and rejoins, because its data differed from that of the \
                     majority; its old data is moved aside on its volume. Backups that were taken while it \
                     was the leader may contain the wrong data, so a new full snapshot is taken"
                );
                (Reason::MemberReplaced, note)
            }
            Err(error) => {
                let note = format!(
                    "a member whose data differs can't be replaced now: {}",
                    error_chain(&error)
                );
                (Reason::MemberNotReplaced, note)
            }
        };
        // Retries that end the same way publish only one Event.
        if term.last_replacement_note.replace(note.clone()).as_ref() != Some(&note) {
            warn!(reason = reason.as_str(), note, "the members' data differs");
            self.publish_warning(reason, &note).await;
        }
        if is_removed {
            self.take_full_snapshot().await;
        }
    }

    /// Begins a new chain, because the newest backups may have been taken from the member that was replaced.
    async fn take_full_snapshot(&self) {
        let Some(backups) = &self.backups else { return };
        if let Err(error) = backups.take(SnapshotKind::Full, SnapshotMarks::default()).await {
            warn!(%error, "no full snapshot was taken after the replacement of a member");
        }
    }

    async fn disarm_corrupt(&self) {
        match self.maintenance.disarm_corrupt().await {
            Ok(false) => {}
            Ok(true) => {
                let note = "all members have the same data: writes are accepted again";
                self.publish(Reason::CorruptCleared, note).await;
            }
            Err(error) => warn!(%error, "failed to clear the alarm CORRUPT"),
        }
    }

    /// Sets the condition and the metric, and publishes an Event when the number of differing members has
    /// changed.
    pub(super) async fn report_differences(&self, comparison: &Comparison) {
        let number = comparison.differing.len();
        let previous = self.context.metrics.set_differing(number);
        if number == 0 {
            let message = "all members that answer have the same data";
            self.context.status.set_condition(
                condition::DATA_CONSISTENT,
                ConditionStatus::True,
                Reason::MembersAgree,
                message,
            );
            return;
        }
        let message = format!(
            "the data of {} differs from that of the majority: each such member is removed and rejoins, one \
             at a time, as long as the other members have a quorum without it",
            comparison.differing_names()
        );
        self.context.status.set_condition(
            condition::DATA_CONSISTENT,
            ConditionStatus::False,
            Reason::MemberDiffers,
            &message,
        );
        if previous != number {
            warn!(
                reason = Reason::MemberDiffers.as_str(),
                message, "the members' data differs"
            );
            self.publish_warning(Reason::MemberDiffers, &message).await;
        }
    }

    async fn report_corruption(&self, result: &Result<Option<Comparison>, MaintenanceError>) {
        let message = match result {
            Ok(Some(comparison)) if comparison.differing.is_empty() => {
                "alarm CORRUPT; at the newest revision all members that answer have the same data".to_owned()
            }
            Ok(Some(comparison)) => format!(
                "alarm CORRUPT; the data of {} differs from that of the majority",
                comparison.differing_names()
            ),
            Ok(None) => "alarm CORRUPT; no majority of the members has the same data".to_owned(),
            Err(error) => format!("alarm CORRUPT; the members' data can't be compared: {error}"),
        };
        warn!(message, "data is corrupt");
        self.publish_warning(Reason::Corrupt, &message).await;
    }
}

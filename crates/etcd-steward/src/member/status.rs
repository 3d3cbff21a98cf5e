//! The member's status. All parts of the steward write to it, and it is written to the member's EtcdMember.

mod merge;

use api::{
    conditions::member as condition,
    v1alpha1::{
        Condition, ConditionStatus, EtcdMemberStatus, Initialization, MemberState, MemberSubState,
        MemberTransition, find_condition,
    },
};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use process_basics::clock::whole_seconds;
use reason_codes::Reason;
use tokio::sync::watch;
use tracing::{info, warn};

/// A handle to the member's status. Clones share it.
#[derive(Debug, Clone)]
pub struct Status(watch::Sender<EtcdMemberStatus>);

impl Status {
    /// Continues the status that an earlier process of this steward has written.
    pub fn new(previous: EtcdMemberStatus) -> Self {
        Self(watch::Sender::new(merge::without_process_state(previous)))
    }

    /// Adds what an earlier process has written, when that could be read only now. Newer values win.
    pub fn merge_previous(&self, previous: EtcdMemberStatus) {
        self.update(|status| {
            if let Err(error) = merge::merge(previous, status) {
                warn!(
                    %error,
                    "failed to merge this member's status from before the steward's restart into the current status"
                );
            }
        });
    }

    pub fn subscribe(&self) -> watch::Receiver<EtcdMemberStatus> {
        self.0.subscribe()
    }

    /// Gives `read` access to the status. Writers wait until it returns.
    pub fn read<T>(&self, read: impl FnOnce(&EtcdMemberStatus) -> T) -> T {
        read(&self.0.borrow())
    }

    /// Changes the status. Subscribers are only notified if it differs afterwards.
    pub fn update(&self, change: impl FnOnce(&mut EtcdMemberStatus)) {
        self.0.send_if_modified(|status| {
            let before = status.clone();
            change(status);
            *status != before
        });
    }

    /// Moves the member to a state and substate, unless it is there already.
    pub fn transition(
        &self,
        state: MemberState,
        sub_state: Option<MemberSubState>,
        reason: Reason,
        message: &str,
    ) {
        self.update(|status| {
            if status.state.as_ref() != Some(&state) || status.sub_state != sub_state {
                add_transition(status, state, sub_state, reason, message);
            }
        });
    }

    /// Records a failure as a transition to the state that the member is in. Repeated failures with the same
    /// reason are recorded once.
    pub fn record_failure(&self, reason: Reason, message: &str) {
        self.update(|status| {
            let last = status.transitions.last();
            let is_recorded = last.is_some_and(|last| last.reason == reason);
            if let (Some(state), false) = (status.state.clone(), is_recorded) {
                add_transition(status, state, status.sub_state.clone(), reason, message);
            }
        });
    }

    /// Sets a condition. Its transition time changes only with its status.
    pub fn set_condition(
        &self,
        type_: &str,
        condition_status: ConditionStatus,
        reason: Reason,
        message: &str,
    ) {
        self.put_condition(Condition::new(type_, condition_status, reason, message));
    }

    /// Like [`Self::set_condition`], for a condition with a cause.
    pub fn put_condition(&self, condition: Condition) {
        self.update(|status| {
            let condition = condition.since(&status.conditions, now().0);
            let mut conditions = status.conditions.iter_mut();
            match conditions.find(|existing| existing.type_ == condition.type_) {
                Some(existing) => *existing = condition,
                None => status.conditions.push(condition),
            }
        });
    }

    pub fn remove_condition(&self, type_: &str) {
        self.update(|status| status.conditions.retain(|condition| condition.type_ != type_));
    }

    /// Sets how far the preparation of the data directory is.
    pub fn set_progress(&self, percent: i32, message: &str) {
        self.update(|status| {
            status.initialization = Some(Initialization {
                progress_percent: percent,
                message: message.to_owned(),
            });
        });
    }
}

fn add_transition(
    status: &mut EtcdMemberStatus,
    state: MemberState,
    sub_state: Option<MemberSubState>,
    reason: Reason,
    message: &str,
) {
    info!(%state, sub_state = sub_state.as_ref().map(tracing::field::display), reason = reason.as_str(), message, "transition");
    status.transition(MemberTransition {
        state,
        sub_state,
        reason: reason.to_string(),
        transition_time: Some(now()),
        message: message.to_owned(),
    });
}

/// Whether the member serves, by its condition `Ready`.
pub fn is_ready(status: &EtcdMemberStatus) -> bool {
    find_condition(&status.conditions, condition::READY).is_some_and(Condition::is_true)
}

/// Whether the member's database accepts no login of its steward.
pub fn is_locked_out(status: &EtcdMemberStatus) -> bool {
    let login = find_condition(&status.conditions, condition::LOGIN_ACCEPTED);
    login.is_some_and(|login| login.reason == Reason::LockedOut)
}

/// The current time as statuses contain it.
pub fn now() -> Time {
    Time(whole_seconds(Timestamp::now()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A damaged directory is checked again every few seconds.
    #[test]
    fn records_a_repeated_failure_once() {
        let status = Status::new(EtcdMemberStatus::default());
        let full = Some(MemberSubState::DbValidationFull);
        for _ in 0..3 {
            status.transition(
                MemberState::Initializing,
                full.clone(),
                Reason::DetectedPreviousUncleanExit,
                "",
            );
            status.record_failure(Reason::DbValidationFailed, "page 7");
        }
        let reasons = status.read(|status| {
            let reasons = status.transitions.iter().map(|one| one.reason.clone());
            reasons.collect::<Vec<_>>()
        });
        assert_eq!(reasons, ["DetectedPreviousUncleanExit", "DBValidationFailed"]);
        assert_eq!(status.read(|status| status.sub_state.clone()), full);
    }
}

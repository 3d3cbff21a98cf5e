//! Decides from the records of the other members whether this steward repairs the stewards' user. Pods get a changed Secret at
//! different times, so a steward that is locked out may only have an outdated password.
//!
//! Invariants:
//! - No steward ends its own lock-out while another one gets in, or may: it would lock that one out.
//! - If the leader's steward is locked out, one that gets in does its work.

use std::collections::HashMap;

use api::v1alpha1::{EtcdMemberStatus, MemberRole};
use jiff::Timestamp;
use tokio::time::Instant;

use crate::member::{MemberContext, is_locked_out, is_ready, kubernetes::heartbeat::Heartbeat};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OtherSteward {
    GetsIn {
        leads: bool,
    },
    LockedOut,
    /// Its member doesn't serve, or its heartbeats have ended.
    Down,
    /// Its record can't be read.
    Unknown,
}

pub(super) fn may_unlock(others: &[OtherSteward]) -> bool {
    others
        .iter()
        .all(|other| matches!(other, OtherSteward::LockedOut | OtherSteward::Down))
}

/// Whether a steward that gets in has to stand in for the leader's. One that is locked out doesn't know its role.
pub(super) fn must_stand_in(others: &[OtherSteward]) -> bool {
    let may_lead = |other: &OtherSteward| {
        matches!(
            other,
            OtherSteward::GetsIn { leads: true } | OtherSteward::Unknown
        )
    };
    others.contains(&OtherSteward::LockedOut) && !others.iter().any(may_lead)
}

/// For each member, the time in its last heartbeat, and when this steward first saw that. The members' clocks may differ.
#[derive(Debug, Default)]
pub(super) struct OtherStewards(HashMap<String, (Timestamp, Instant)>);

impl OtherStewards {
    pub(super) async fn read(&mut self, context: &MemberContext) -> Vec<OtherSteward> {
        let Some(kubernetes) = &context.kubernetes else {
            return Vec::new();
        };
        let mut others = Vec::new();
        for (name, record) in kubernetes.member_statuses().await {
            if name == context.member.name {
                continue;
            }
            let heartbeat = kubernetes.last_heartbeat(&name).await;
            others.push(match (record, heartbeat) {
                (Ok(Some(status)), Ok(Some(heartbeat))) => {
                    self.judge(name, &status, heartbeat, Instant::now())
                }
                (Ok(_), Ok(_)) => OtherSteward::Down,
                _ => OtherSteward::Unknown,
            });
        }
        others
    }

    fn judge(
        &mut self,
        name: String,
        status: &EtcdMemberStatus,
        heartbeat: Heartbeat,
        now: Instant,
    ) -> OtherSteward {
        let (sent_at, seen_at) = self.0.entry(name).or_insert((heartbeat.sent_at, now));
        if *sent_at != heartbeat.sent_at {
            (*sent_at, *seen_at) = (heartbeat.sent_at, now);
        }
        if !is_ready(status) || now.duration_since(*seen_at) > heartbeat.valid_for {
            OtherSteward::Down
        } else if is_locked_out(status) {
            OtherSteward::LockedOut
        } else {
            let leads = status.role == Some(MemberRole::Leader);
            OtherSteward::GetsIn { leads }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::{
        OtherSteward::{Down, GetsIn, LockedOut, Unknown},
        *,
    };

    #[test]
    fn a_follower_that_gets_in_holds_up_an_unlock_until_its_heartbeats_end() {
        let status = json!({"role": "Follower", "conditions": [{"type": "Ready", "status": "True"}]});
        let status = serde_json::from_value(status).unwrap();
        let (mut others, start) = (OtherStewards::default(), Instant::now());
        for (sent_at, seconds, unlocks) in [(0, 0, false), (1, 600, false), (1, 640, false), (1, 641, true)] {
            let heartbeat = Heartbeat {
                sent_at: Timestamp::from_second(sent_at).unwrap(),
                valid_for: Duration::from_secs(40),
            };
            let now = start + Duration::from_secs(seconds);
            let other = others.judge("t1-1".to_owned(), &status, heartbeat, now);
            assert_eq!(may_unlock(&[other, LockedOut]), unlocks, "{seconds}");
        }
    }

    #[test]
    fn the_user_is_repaired_with_a_login_where_one_is_left() {
        let (leader, follower) = (GetsIn { leads: true }, GetsIn { leads: false });
        for (others, unlocks, stands_in) in [
            (&[][..], true, false),
            (&[LockedOut, Down], true, true),
            (&[LockedOut, follower], false, true),
            (&[LockedOut, leader], false, false),
            (&[LockedOut, Unknown], false, false),
            (&[follower, Down], false, false),
        ] {
            assert_eq!(
                (may_unlock(others), must_stand_in(others)),
                (unlocks, stands_in),
                "{others:?}"
            );
        }
    }
}

//! Reads from a member's record and claim whether Druid has announced that the member stops.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use reason_codes::Reason;

use crate::{
    annotations::{MemberOrders, RecoveryOrder},
    conditions::{READY, member},
    v1alpha1::{Condition, EtcdMember, EtcdMemberStatus, EtcdStatus, find_condition},
};

/// An announcement explains a stop only if the two are less than this far apart.
const VALIDITY: Duration = Duration::from_mins(2);

impl EtcdMemberStatus {
    /// The condition by which the steward says that it restarts its etcd, or is about to. `None` also while the member
    /// waits for its turn or refuses the restart, because its etcd keeps running then.
    pub fn restart(&self) -> Option<&Condition> {
        find_condition(&self.conditions, member::RESTARTING).filter(|restart| restart.is_true())
    }
}

/// Why Druid has stopped a member, or hasn't started it yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AnnouncedStop {
    /// The member joins the cluster, or leaves it.
    MembershipChange,
    /// The cluster is recovered or rewound.
    Recovery,
    /// The member gets a new volume, which the others can fill.
    NewVolume,
    /// The member's clients were sent away for a defragmentation.
    Drain,
    /// The member's pod is replaced, or its etcd restarts.
    Restart,
}

impl AnnouncedStop {
    /// The announcement that explains a stop at the time `stopped_at`. That of a pod's replacement stays on the record
    /// or the claim, so it explains no stop at another time, or at an unknown one.
    pub(super) fn of(
        cluster: &EtcdStatus,
        record: &EtcdMember,
        claim: Option<&PersistentVolumeClaim>,
        stopped_at: Option<Timestamp>,
    ) -> Option<Self> {
        let orders = record.orders();
        if orders.joins_as_learner || orders.leaves {
            return Some(Self::MembershipChange);
        }
        if orders.recovery != RecoveryOrder::None {
            return Some(Self::Recovery);
        }
        if claim
            .zip(stopped_at)
            .is_some_and(|(claim, at)| is_volume_replaced(cluster, claim, at))
        {
            return Some(Self::NewVolume);
        }
        match record.status.as_ref().and_then(EtcdMemberStatus::restart) {
            Some(restart) if restart.reason == Reason::Drained => Some(Self::Drain),
            Some(_) => Some(Self::Restart),
            None => {
                let at = stopped_at?;
                let announced = [orders.pod_replaced_at, claim.and_then(pod_replaced_at)];
                announced
                    .into_iter()
                    .flatten()
                    .any(|time| is_close(time, at))
                    .then_some(Self::Restart)
            }
        }
    }
}

/// When `druidctl restart --member` has last replaced the pod that uses this claim.
///
/// That announcement isn't on the member's record, which users may lack the right to write. There, the etcd-controller
/// would also take it for a stop of its own, and could roll a new setup back because of it.
fn pod_replaced_at(claim: &PersistentVolumeClaim) -> Option<Timestamp> {
    MemberOrders::of(claim).pod_replaced_at
}

/// Whether the member with this claim has stopped at the time `at` to get a new volume.
///
/// Users of `druidctl replace` may lack the right to write a member's record, so the deletion of the claim is the
/// announcement. A claim that was deleted long before its pod is an accident, and so is one without a quorum.
fn is_volume_replaced(cluster: &EtcdStatus, claim: &PersistentVolumeClaim, at: Timestamp) -> bool {
    let deleted = claim.metadata.deletion_timestamp.as_ref();
    // Once the old pod is gone, only the new claim shows the replacement.
    let created = claim.metadata.creation_timestamp.as_ref();
    let replaced = deleted.or_else(|| created.filter(|created| created.0 >= at));
    let has_quorum = find_condition(&cluster.conditions, READY).is_some_and(Condition::is_true);
    has_quorum && replaced.is_some_and(|time| is_close(time.0, at))
}

/// Whether an announcement at one of these times can explain a stop at the other. They come from different clocks, so
/// their order doesn't count.
fn is_close(one: Timestamp, other: Timestamp) -> bool {
    one.duration_since(other).unsigned_abs() < VALIDITY
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_member_that_waits_for_its_turn_does_not_restart() {
        for (type_, value, expected) in [
            ("Restarting", "True", true),
            ("Restarting", "False", false),
            ("Ready", "True", false),
        ] {
            let status = json!({"conditions": [{"type": type_, "status": value}]});
            let status: EtcdMemberStatus = from_value(status).unwrap();
            assert_eq!(status.restart().is_some(), expected, "{type_} {value}");
        }
    }
}

//! Reads from a member's record whether Druid has announced that the member stops. The custodian and druidctl both
//! tell a planned stop from a fault by this.

use std::time::Duration;

use jiff::Timestamp;

use crate::{
    annotations::RecoveryOrder,
    conditions::member,
    v1alpha1::{EtcdMember, find_condition},
};

/// An announcement explains a stop only if the two are less than this far apart.
const VALIDITY: Duration = Duration::from_mins(2);

/// Why Druid has stopped a member, or hasn't started it yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnnouncedStop {
    /// The member joins the cluster, or leaves it.
    MembershipChange,
    /// The cluster is recovered or rewound.
    Recovery,
    /// The member's clients were sent away for a defragmentation.
    Drain,
    /// The member's pod is replaced, or its etcd restarts.
    Restart,
}

impl AnnouncedStop {
    /// The announcement that explains a stop at the time `stopped_at`. That of a pod's replacement stays on the record,
    /// so it explains no stop at another time, or at an unknown one.
    pub fn of(record: &EtcdMember, stopped_at: Option<Timestamp>) -> Option<Self> {
        let orders = record.orders();
        if orders.joins_as_learner || orders.leaves {
            return Some(Self::MembershipChange);
        }
        if orders.recovery != RecoveryOrder::None {
            return Some(Self::Recovery);
        }
        let restart = record
            .status
            .as_ref()
            .and_then(|status| find_condition(&status.conditions, member::RESTARTING))
            .filter(|restart| restart.is_true());
        match restart {
            Some(restart) if restart.reason == member::DRAINED => Some(Self::Drain),
            Some(_) => Some(Self::Restart),
            None => is_close(orders.pod_replaced_at?, stopped_at?).then_some(Self::Restart),
        }
    }
}

/// Whether an announcement at one of these times can explain a stop at the other. They come from different clocks, so
/// their order doesn't count.
pub fn is_close(one: Timestamp, other: Timestamp) -> bool {
    one.duration_since(other).unsigned_abs() < VALIDITY
}

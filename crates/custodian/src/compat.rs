//! Special cases for the status that earlier releases have written. Pure.

use api::{
    conditions::READY,
    v1alpha1::{EtcdStatus, find_condition},
};
use reason_codes::Reason;

/// Releases up to 0.2.0 don't write `hadQuorum`. It is true if their last reason of `Ready` is one of `after_quorum`.
pub(crate) fn had_quorum(previous: &EtcdStatus, after_quorum: &[Reason]) -> bool {
    find_condition(&previous.conditions, READY)
        .is_none_or(|last| Reason::is_among(&last.reason, after_quorum))
}

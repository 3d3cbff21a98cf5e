//! Reports each kind of failure once instead of at every retry.

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::Mutex;
use reason_codes::Reason;

/// The reasons that were reported since the last success. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct EventDeduplicator(Arc<Mutex<BTreeSet<Reason>>>);

impl EventDeduplicator {
    /// Records a failure. Returns true if its reason is new since the last success, and so has to be reported.
    pub(super) fn is_new_failure(&self, reason: Reason) -> bool {
        self.0.lock().insert(reason)
    }

    /// Records a success. Returns true if anything was reported since the last one.
    pub(super) fn is_recovery(&self) -> bool {
        !std::mem::take(&mut *self.0.lock()).is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_is_new_once_until_a_recovery() {
        let reported = EventDeduplicator::default();
        assert!(!reported.is_recovery());
        let new = [
            Reason::AccessDenied,
            Reason::AccessDenied,
            Reason::StoreUnreachable,
            Reason::AccessDenied,
        ]
        .map(|reason| reported.is_new_failure(reason));
        assert_eq!(new, [true, false, true, false]);
        assert!(reported.is_recovery());
        assert!(!reported.is_recovery());
        assert!(reported.is_new_failure(Reason::AccessDenied));
    }
}

//! Decides up to which index the member's Raft log is known to be on disk. The heartbeat puts that index into the
//! Lease. If the log ends before it at a later start, the volume was put back to an earlier state. See
//! docs/design/0005-member-startup.md#stale-data.
//!
//! # Invariants
//!
//! - The index never exceeds what is on disk. Otherwise a mere crash would make intact data look stale.
//! - An index is never carried over to another log, such as that of a member that has rejoined or restored.
//!
//! # Example
//!
//! etcd reports the index 5. It may not have written that entry yet, so nothing counts as stored. When it reports 9,
//! entry 5 is on disk, and 5 is published, for as long as etcd stays at 9. If the member then reports 3, or another ID,
//! it has other data, and the tracker starts over.

use api::v1alpha1::EtcdMemberStatus;
use bootstrap_decision::facts::StoredIndex;

/// Derives the stored index from the indexes that etcd reports.
#[derive(Debug, Default)]
pub(super) struct StoredIndexTracker {
    /// The newest index that etcd has reported, which may not be on disk yet.
    last: Option<StoredIndex>,
    stored: Option<StoredIndex>,
}

impl StoredIndexTracker {
    /// Takes the current status and returns the newest index that is known to be stored. etcd may report an
    /// index just before it has stored the entry, but it stores that entry before it reports a higher index.
    pub(super) fn observe(&mut self, status: &EtcdMemberStatus) -> Option<&StoredIndex> {
        let current = StoredIndex::reported(status)?;
        match self.last.take() {
            Some(last) if last.is_same_log(&current) && current.index == last.index => {}
            Some(last) if last.is_same_log(&current) && current.index > last.index => {
                self.stored = Some(last);
            }
            // The member has got other data, for example from a restore.
            _ => self.stored = None,
        }
        self.last = Some(current);
        self.stored.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(id: &str, index: i64) -> EtcdMemberStatus {
        EtcdMemberStatus {
            id: Some(id.to_owned()),
            cluster_id: Some("c".to_owned()),
            raft_index: Some(index),
            ..EtcdMemberStatus::default()
        }
    }

    #[test]
    fn an_index_is_stored_once_a_higher_one_is_reported() {
        let mut tracker = StoredIndexTracker::default();
        let mut observe = |id, index| tracker.observe(&status(id, index)).map(ToString::to_string);
        assert_eq!(observe("a", 5), None);
        assert_eq!(observe("a", 5), None);
        assert_eq!(observe("a", 9).as_deref(), Some("a:c:5"));
        assert_eq!(observe("a", 9).as_deref(), Some("a:c:5"));
        assert_eq!(observe("b", 12), None, "it is another member");
        assert_eq!(observe("b", 13).as_deref(), Some("b:c:12"));
        assert_eq!(observe("b", 3), None, "it was restored");
        assert_eq!(observe("b", 4).as_deref(), Some("b:c:3"));
    }
}

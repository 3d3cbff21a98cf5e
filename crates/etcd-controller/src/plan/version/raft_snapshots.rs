//! Has the members store snapshots of their raft logs before etcd 3.7 reads them. When members of 3.5 start, they write
//! entries that 3.7 can't read any more: it panics. etcd only reads what is newer than its last snapshot, but may not store
//! one for months if there are few writes. It has no call for that, but does it at a downgrade. So one is enabled and
//! cancelled again.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// How far the members of a cluster are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RaftSnapshots {
    /// The downgrade is enabled.
    Begun,
    Stored,
}

/// By the UID of the Etcd. After a restart of this controller, a downgrade that is under way is cancelled, and enabled
/// again.
#[derive(Debug, Default)]
pub(crate) struct RaftSnapshotProgress(Mutex<HashMap<String, RaftSnapshots>>);

impl RaftSnapshotProgress {
    pub(crate) fn get(&self, uid: &str) -> Option<RaftSnapshots> {
        self.all().get(uid).copied()
    }

    pub(crate) fn set(&self, uid: &str, progress: RaftSnapshots) {
        self.all().insert(uid.to_owned(), progress);
    }

    /// To be called when the members don't change from 3.6 to 3.7 any more.
    pub(crate) fn forget(&self, uid: &str) {
        self.all().remove(uid);
    }

    fn all(&self) -> MutexGuard<'_, HashMap<String, RaftSnapshots>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

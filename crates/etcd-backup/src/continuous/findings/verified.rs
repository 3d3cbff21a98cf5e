//! Which snapshots were read back and found intact.

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::Mutex;
use snapstore::{Listing, SnapshotName};
use tokio::sync::{Notify, OwnedMutexGuard};

/// The snapshots that were found intact. The set outlives a loss of the leadership, so that a steward that becomes the
/// backup owner again doesn't read them again. Clones share the set.
#[derive(Debug, Clone, Default)]
pub(in crate::continuous) struct VerifiedSnapshots {
    names: Arc<Mutex<BTreeSet<SnapshotName>>>,
    reading: Arc<tokio::sync::Mutex<()>>,
    recheck: Arc<Notify>,
}

impl VerifiedSnapshots {
    pub(in crate::continuous) fn names(&self) -> BTreeSet<SnapshotName> {
        self.names.lock().clone()
    }

    pub(in crate::continuous) fn contains(&self, name: &SnapshotName) -> bool {
        self.names.lock().contains(name)
    }

    pub(in crate::continuous) fn insert(&self, name: SnapshotName) {
        self.names.lock().insert(name);
    }

    pub(in crate::continuous) fn remove(&self, name: &SnapshotName) {
        self.names.lock().remove(name);
    }

    /// Forgets snapshots that aren't in the store any more.
    pub(in crate::continuous) fn retain_listed(&self, listing: &Listing) {
        let listed: BTreeSet<_> = listing.snapshots.iter().map(|stored| &stored.name).collect();
        self.names.lock().retain(|name| listed.contains(name));
    }

    /// Requests an early verification of the newest chain, because a stored object or the keys may have changed.
    pub(in crate::continuous) fn request_recheck(&self) {
        self.recheck.notify_one();
    }

    pub(in crate::continuous) async fn recheck_requested(&self) {
        self.recheck.notified().await;
    }

    /// Takes the lock that lets only one verification read snapshots at a time.
    pub(in crate::continuous) async fn lock_reading(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.reading).lock_owned().await
    }
}

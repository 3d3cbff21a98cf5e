//! Tells retention that a snapshot has found no room, and whether deleting backups could make some.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use tokio::sync::Notify;

/// Clones share the requests.
#[derive(Debug, Clone, Default)]
pub(super) struct RoomRequests {
    needed: Arc<Notify>,
    is_store_full: Arc<AtomicBool>,
}

impl RoomRequests {
    pub(super) fn request(&self, is_store_full: bool) {
        self.is_store_full.fetch_or(is_store_full, Ordering::Relaxed);
        self.needed.notify_one();
    }

    pub(super) async fn next(&self) {
        self.needed.notified().await;
    }

    /// Whether the store was found full since the last call.
    pub(super) fn take_store_full(&self) -> bool {
        self.is_store_full.swap(false, Ordering::Relaxed)
    }
}

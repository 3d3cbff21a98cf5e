//! Tells retention that a snapshot has found no room, and whether deleting backups could make some. Tells the uploads
//! when it has.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use tokio::sync::{Notify, watch};

/// Clones share the requests.
#[derive(Debug, Clone, Default)]
pub(super) struct RoomRequests {
    needed: Arc<Notify>,
    is_store_full: Arc<AtomicBool>,
    made: watch::Sender<()>,
}

impl RoomRequests {
    pub(super) fn request(&self, is_store_full: bool) {
        self.is_store_full.fetch_or(is_store_full, Ordering::Relaxed);
        self.needed.notify_one();
    }

    pub(super) async fn next(&self) {
        self.needed.notified().await;
    }

    /// An upload that has failed before this call may fit now, so its request is void.
    pub(super) fn announce_made(&self) {
        self.take_store_full();
        self.made.send_replace(());
    }

    /// Changes whenever room was made.
    pub(super) fn made(&self) -> watch::Receiver<()> {
        self.made.subscribe()
    }

    /// Whether the store was found full since the last call.
    pub(super) fn take_store_full(&self) -> bool {
        self.is_store_full.swap(false, Ordering::Relaxed)
    }
}

//! Shares the listing of the newest chains among the backup tasks, because a store charges for each request.

use std::{sync::Arc, time::Duration};

use snapstore::{Extent, Listing, Result, SnapshotStore, StoredSnapshot};
use tokio::{sync::Mutex, time::Instant};

/// The tasks that one event wakes get the same listing if they ask within this time.
const SIMULTANEOUS: Duration = Duration::from_secs(1);

/// The last listing of one store, and when it has arrived. Clones share it.
#[derive(Debug, Clone, Default)]
pub(in crate::continuous) struct SharedListing(Arc<Mutex<Option<(Listing, Instant)>>>);

impl SharedListing {
    /// A listing that begins after this call.
    pub(in crate::continuous) async fn fresh(&self, store: &SnapshotStore) -> Result<Listing> {
        self.unless(store, |_, _| false).await
    }

    /// A listing of this moment, which has the `newest` snapshot unless the store has lost that.
    pub(in crate::continuous) async fn current(
        &self,
        store: &SnapshotStore,
        newest: Option<&StoredSnapshot>,
    ) -> Result<Listing> {
        self.unless(store, |listing, age| {
            let is_listed =
                |newest: &StoredSnapshot| listing.snapshots.iter().any(|one| one.name == newest.name);
            age < SIMULTANEOUS && newest.is_some_and(is_listed)
        })
        .await
    }

    /// The last listing, of any age.
    pub(in crate::continuous) async fn last(&self, store: &SnapshotStore) -> Result<Listing> {
        self.unless(store, |_, _| true).await
    }

    /// Lists the store, unless the last listing and its age `will_do`. A failure forgets the last one.
    async fn unless(
        &self,
        store: &SnapshotStore,
        will_do: impl FnOnce(&Listing, Duration) -> bool,
    ) -> Result<Listing> {
        let mut last = self.0.lock().await;
        if let Some((listing, at)) = &*last
            && will_do(listing, at.elapsed())
        {
            return Ok(listing.clone());
        }
        *last = None;
        let extent = Extent {
            is_routine: true,
            needs_order: true,
            ..Extent::default()
        };
        let listing = store.list_excerpt(&extent).await?;
        *last = Some((listing.clone(), Instant::now()));
        Ok(listing)
    }
}

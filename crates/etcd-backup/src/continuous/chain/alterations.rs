//! Compares the newest chain with listings of the store, to detect snapshots that were removed or altered. Verification
//! alone would miss a changed snapshot, because it reads each one only once, and its next run may be an hour away.

use std::collections::HashMap;

use snapstore::{Listing, SnapshotName, StoredSnapshot};
use tracing::warn;

use crate::continuous::{
    findings::verified::VerifiedSnapshots,
    handle::{BackupError, NewestChain},
};

/// A difference counts only in so many listings in a row, because a single listing may predate the snapshot.
const LISTINGS_TO_CONFIRM: u32 = 2;

type ListedSnapshots<'a> = HashMap<&'a SnapshotName, &'a StoredSnapshot>;

/// Counts the consecutive listings that differ from the chain.
#[derive(Debug, Default)]
pub(in crate::continuous) struct Alterations {
    /// The listings that lacked an end of the chain: its full snapshot, or its last delta.
    without_end: u32,
    /// For each snapshot, the listings in which it was missing or had another size.
    by_snapshot: HashMap<SnapshotName, u32>,
}

impl Alterations {
    /// Fails if an end of the chain is gone, because no delta can continue the chain then. Any other confirmed
    /// difference requests a verification, once for each snapshot.
    pub(in crate::continuous) fn check(
        &mut self,
        chain: &NewestChain,
        listing: &Listing,
        verified: &VerifiedSnapshots,
    ) -> Result<(), BackupError> {
        let listed = listing.snapshots.iter().chain(&listing.awaiting_manifest);
        let listed: ListedSnapshots<'_> = listed.map(|stored| (&stored.name, stored)).collect();
        self.check_ends(chain, &listed)?;
        self.check_sizes(chain, &listed, verified);
        Ok(())
    }

    /// Whether the last listing has shown a difference that the next one has to confirm.
    pub(in crate::continuous) fn is_unconfirmed(&self) -> bool {
        self.without_end > 0
            || self
                .by_snapshot
                .values()
                .any(|count| *count < LISTINGS_TO_CONFIRM)
    }

    fn check_ends(&mut self, chain: &NewestChain, listed: &ListedSnapshots<'_>) -> Result<(), BackupError> {
        let mut ends = chain.full.iter().chain(chain.deltas.last());
        let Some(missing) = ends.find(|end| listed.get(&end.name).is_none_or(|stored| stored.excluded))
        else {
            self.without_end = 0;
            return Ok(());
        };
        self.without_end += 1;
        if self.without_end < LISTINGS_TO_CONFIRM {
            return Ok(());
        }
        Err(BackupError::SnapshotMissing(missing.name.to_string()))
    }

    fn check_sizes(
        &mut self,
        chain: &NewestChain,
        listed: &ListedSnapshots<'_>,
        verified: &VerifiedSnapshots,
    ) {
        let before = std::mem::take(&mut self.by_snapshot);
        for stored in chain.snapshots() {
            let name = &stored.name;
            let size = listed.get(name).map(|listed| listed.object.size);
            if size == Some(stored.object.size) {
                continue;
            }
            let count = before.get(name).map_or(1, |count| count.saturating_add(1));
            if count == LISTINGS_TO_CONFIRM {
                warn!(%name, stored = stored.object.size, listed = size, "a snapshot was removed or altered in the store");
                verified.remove(name);
                verified.request_recheck();
            }
            self.by_snapshot.insert(name.clone(), count);
        }
    }
}

//! Detects in a listing that a snapshot of the newest chain was removed, or has changed its size. Verification alone
//! would miss a changed snapshot, because it reads each one only once, and its next run may be an hour away.

use std::collections::HashMap;

use snapstore::{Listing, SnapshotName};
use tracing::warn;

use crate::{backup::findings::verified::VerifiedSnapshots, backup_handle::NewestChain};

/// A difference counts only in so many listings in a row, because a single listing may predate the snapshot.
const LISTINGS_TO_CONFIRM: u32 = 2;

/// Counts for each snapshot the consecutive listings in which it was missing or had another size.
#[derive(Debug, Default)]
pub(in crate::backup) struct Alterations(HashMap<SnapshotName, u32>);

impl Alterations {
    /// Compares the chain with the listing. When a difference is confirmed, the snapshot loses its status as verified,
    /// and a verification is requested. That happens once for each snapshot.
    pub(in crate::backup) fn check(
        &mut self,
        chain: &NewestChain,
        listing: &Listing,
        verified: &VerifiedSnapshots,
    ) {
        let listed = listing.snapshots.iter().chain(&listing.awaiting_manifest);
        let sizes: HashMap<_, _> = listed.map(|listed| (&listed.name, listed.object.size)).collect();
        let before = std::mem::take(&mut self.0);
        for stored in chain.snapshots() {
            let (name, size) = (&stored.name, sizes.get(&stored.name).copied());
            if size == Some(stored.object.size) {
                continue;
            }
            let count = before.get(name).map_or(1, |count| count.saturating_add(1));
            if count == LISTINGS_TO_CONFIRM {
                warn!(%name, stored = stored.object.size, listed = size, "a snapshot was removed or altered in the store");
                verified.remove(name);
                verified.request_recheck();
            }
            self.0.insert(name.clone(), count);
        }
    }
}

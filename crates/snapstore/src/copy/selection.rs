//! Selects the snapshots of a copy by their age and number.

use std::cmp::Reverse;

use jiff::Timestamp;

use super::CopyOptions;
use crate::{
    chain::{self, Chain},
    listing::{Listing, StoredSnapshot},
    name::SnapshotName,
};

/// What a copy has to bring to the target.
pub(super) struct Selection<'a> {
    /// The chain with the newest full snapshot first.
    pub(super) chains: Vec<Chain<'a>>,
    /// Snapshots within the limits that are too short to be copied.
    pub(super) unusable: Vec<SnapshotName>,
}

impl<'a> Selection<'a> {
    pub(super) fn new(listing: &'a Listing, options: &CopyOptions) -> Self {
        let now = Timestamp::now();
        // Select once with unusable full snapshots too, to learn which of them fall within the limits.
        let wanted = select(listing, options, now, |full| !full.excluded);
        let wanted = wanted.iter().flat_map(Chain::snapshots);
        let unusable = wanted.filter(|stored| !stored.excluded && !stored.is_usable());
        Self {
            chains: select(listing, options, now, StoredSnapshot::is_usable),
            unusable: unusable.map(|stored| stored.name.clone()).collect(),
        }
    }

    /// The snapshots to copy.
    pub(super) fn names(&self) -> impl Iterator<Item = &SnapshotName> {
        let all = self.chains.iter().flat_map(Chain::snapshots);
        all.filter(|stored| stored.is_usable()).map(|stored| &stored.name)
    }
}

/// The chains within the limits, the one with the newest full snapshot first.
fn select<'a>(
    listing: &'a Listing,
    options: &CopyOptions,
    now: Timestamp,
    is_base: fn(&StoredSnapshot) -> bool,
) -> Vec<Chain<'a>> {
    let (mut chains, _) = chain::group(&listing.snapshots, is_base);
    let created = |chain: &Chain<'_>| chain.base.map(|base| base.name.created_on);
    let is_young = |created: Timestamp| {
        options
            .max_age
            .is_none_or(|age| now.duration_since(created) <= age)
    };
    chains.retain(|chain| created(chain).is_some_and(is_young));
    // By revision before time: a clock may have been wrong, and names have no fractions of a second.
    let rank = |chain: &Chain<'_>| {
        chain
            .base
            .map(|base| (base.name.last_revision, base.name.created_on))
    };
    chains.sort_by_key(|chain| Reverse(rank(chain)));
    chains.truncate(options.max_backups.unwrap_or(usize::MAX));
    chains
}

//! Which full snapshots have a plausible number of keys, see [`crate::continuous::verification::key_counts`].

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::Mutex;
use snapstore::SnapshotName;

/// The result of the latest comparison of key counts. Clones share it.
#[derive(Debug, Clone, Default)]
pub(in crate::continuous) struct PlausibleFulls(Arc<Mutex<Plausibility>>);

/// The compared full snapshots, by their verdict. The names lack the suffix `.final`.
#[derive(Debug, Clone, Default)]
pub(in crate::continuous) struct Plausibility {
    pub(in crate::continuous) plausible: BTreeSet<SnapshotName>,
    pub(in crate::continuous) implausible: BTreeSet<SnapshotName>,
}

impl PlausibleFulls {
    /// Whether retention may delete older chains because of this full snapshot. False until it was compared.
    pub(in crate::continuous) fn contains(&self, full: &SnapshotName) -> bool {
        self.0.lock().plausible.contains(&full.clone().with_final(false))
    }

    /// The full snapshots that were compared, and don't allow retention to delete older chains.
    pub(in crate::continuous) fn implausible(&self) -> BTreeSet<SnapshotName> {
        self.0.lock().implausible.clone()
    }

    pub(in crate::continuous) fn replace(&self, plausibility: Plausibility) {
        *self.0.lock() = plausibility;
    }
}

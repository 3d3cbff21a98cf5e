//! Groups snapshots into chains.

use etcd_storage::chain::{SnapshotKind, plan};

use crate::listing::StoredSnapshot;

/// A full snapshot and the deltas up to the next one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chain<'a> {
    /// The full snapshot. `None` if the deltas are older than all full snapshots.
    pub base: Option<&'a StoredSnapshot>,
    /// Ascending. There may be gaps, overlaps and excluded deltas.
    pub deltas: Vec<&'a StoredSnapshot>,
}

impl<'a> Chain<'a> {
    /// All snapshots in the order in which a restore needs them.
    pub fn snapshots(&self) -> impl DoubleEndedIterator<Item = &'a StoredSnapshot> + '_ {
        self.base.into_iter().chain(self.deltas.iter().copied())
    }

    /// Whether the chain's usable snapshots lead to `revision` without a gap, judged by their names.
    pub(crate) fn reaches(&self, revision: i64) -> bool {
        let usable = self.snapshots().filter(|stored| stored.is_usable()).enumerate();
        let links: Vec<_> = usable.map(|(index, stored)| stored.name.to_ref(index)).collect();
        plan(&links, Some(revision)).is_ok()
    }
}

/// Groups ascending snapshots into ascending chains. Full snapshots for which `is_base` is false begin no
/// chain: they are returned separately, and the deltas after them belong to the previous chain.
pub fn group<'a>(
    snapshots: impl IntoIterator<Item = &'a StoredSnapshot>,
    is_base: impl Fn(&StoredSnapshot) -> bool,
) -> (Vec<Chain<'a>>, Vec<&'a StoredSnapshot>) {
    let (mut chains, mut others) = (Vec::<Chain<'_>>::new(), Vec::new());
    for snapshot in snapshots {
        match (snapshot.name.kind, chains.last_mut()) {
            (SnapshotKind::Full, _) if is_base(snapshot) => {
                chains.push(Chain {
                    base: Some(snapshot),
                    deltas: Vec::new(),
                });
            }
            (SnapshotKind::Full, _) => others.push(snapshot),
            (SnapshotKind::Delta, Some(chain)) => chain.deltas.push(snapshot),
            (SnapshotKind::Delta, None) => chains.push(Chain {
                base: None,
                deltas: vec![snapshot],
            }),
        }
    }
    (chains, others)
}

//! Finds full snapshots of this cluster that the backup owner hasn't stored itself, but a compaction Job or a person
//! with the command line. The newest one that passes the [`continuity`] check becomes the start of the owner's chain.

use std::collections::HashSet;

use snapstore::{Listing, SnapshotKind, SnapshotName, StoredSnapshot};
use tracing::{info, warn};

use super::continuity::{self, Continuity};
use crate::continuous::{
    context::BackupContext,
    handle::{BackupError, BackupState},
};

#[derive(Debug, Default)]
pub(in crate::continuous) struct ExternalSnapshots {
    /// Full snapshots that were checked and can't be used.
    rejected: HashSet<SnapshotName>,
}

impl ExternalSnapshots {
    /// Returns the newest full snapshot that is newer than the owner's, and provably of this cluster. The caller must
    /// have read the listing's manifests into `context.manifests`.
    pub(in crate::continuous) async fn newest(
        &mut self,
        context: &BackupContext,
        listing: &Listing,
        cluster: &str,
    ) -> Result<Option<StoredSnapshot>, BackupError> {
        let listed: HashSet<_> = listing.snapshots.iter().map(|stored| &stored.name).collect();
        self.rejected.retain(|name| listed.contains(name));
        let state = context.state();
        let is_own = |name: &SnapshotName| {
            let origin = context.manifests.timeline_of(name);
            origin.is_some_and(|origin| origin.id == cluster)
        };
        for full in newer_fulls(&state, listing, is_own) {
            if self.rejected.contains(&full.name) {
                continue;
            }
            match check_continuity(context, &state, full).await? {
                Continuity::Own => return Ok(Some(full.clone())),
                Continuity::Other(why) => {
                    warn!(name = %full.name, why, "ignoring a full snapshot that doesn't match this cluster's data");
                }
                Continuity::Unproven(why) => {
                    info!(
                        name = %full.name, why,
                        "ignoring a full snapshot: nothing shows that it was taken from this cluster"
                    );
                }
            }
            self.rejected.insert(full.name.clone());
        }
        Ok(None)
    }
}

/// The full snapshots of this cluster that are newer than the owner's, the newest first. Snapshots beyond the cluster's
/// current revision are left out, because they can't match its history.
fn newer_fulls<'a>(
    state: &BackupState,
    listing: &'a Listing,
    is_own: impl Fn(&SnapshotName) -> bool,
) -> impl Iterator<Item = &'a StoredSnapshot> {
    let newest = state.chain.full.as_ref().map(|full| full.name.clone());
    let current = state.current_revision;
    listing.snapshots.iter().rev().filter(move |stored| {
        let name = &stored.name;
        // A final snapshot ends a chain, but this cluster continues.
        let is_usable = name.kind == SnapshotKind::Full && !name.is_final && stored.is_usable();
        let is_newer = newest.as_ref().is_some_and(|newest| name > newest);
        is_usable && is_newer && name.last_revision <= current && is_own(name)
    })
}

/// Checks `full` against etcd. If that proves nothing, as when etcd has compacted the revision, `full` is compared with
/// the snapshot of the owner's chain that ends at the same revision.
async fn check_continuity(
    context: &BackupContext,
    state: &BackupState,
    full: &StoredSnapshot,
) -> Result<Continuity, BackupError> {
    let continuity = Box::pin(continuity::check(context, full, full)).await?;
    if !matches!(continuity, Continuity::Unproven(_)) {
        return Ok(continuity);
    }
    let end = full.name.last_revision;
    let chain = &state.chain;
    let mut own = chain.deltas.iter().chain(&chain.full);
    match own.find(|stored| stored.name.last_revision == end) {
        Some(own) if Box::pin(continuity::ends_with_same_event(context, full, own)).await? => {
            Ok(Continuity::Own)
        }
        _ => Ok(continuity),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::continuous::{handle::NewestChain, testing::stored};

    const OWN: &str = "Full-00000000-00000005-1700000000";
    const COMPACTED: &str = "Full-00000000-00000020-1700000100";
    const LATER: &str = "Full-00000000-00000030-1700000200";
    const SAME_REVISION: &str = "Full-00000000-00000005-1700000100";
    const OLDER: &str = "Full-00000000-00000004-1700000100";
    const FINAL: &str = "Full-00000000-00000020-1700000100.final";
    const DELTA: &str = "Incr-00000006-00000020-1700000100";

    fn state(full: Option<&str>, current_revision: i64) -> BackupState {
        BackupState {
            chain: NewestChain {
                full: full.map(stored),
                deltas: Vec::new(),
            },
            current_revision,
            ..BackupState::default()
        }
    }

    #[test]
    fn only_newer_fulls_of_this_cluster_are_found() {
        let own = |_: &SnapshotName| true;
        let none = |_: &SnapshotName| false;
        let not_later = |name: &SnapshotName| name.last_revision < 30;
        for (current, names, is_own, expected) in [
            (30, vec![OWN], own as fn(&SnapshotName) -> bool, vec![]),
            (30, vec![OWN, COMPACTED, LATER], own, vec![LATER, COMPACTED]),
            // Of another or an unknown cluster.
            (30, vec![OWN, COMPACTED, LATER], none, vec![]),
            (30, vec![OWN, COMPACTED, LATER], not_later, vec![COMPACTED]),
            // Beyond the cluster's revision.
            (29, vec![OWN, COMPACTED, LATER], own, vec![COMPACTED]),
            (19, vec![OWN, COMPACTED], own, vec![]),
            // A compaction of the owner's chain.
            (5, vec![OWN, SAME_REVISION], own, vec![SAME_REVISION]),
            (30, vec![OLDER, OWN], own, vec![]),
            (30, vec![OWN, DELTA], own, vec![]),
            (30, vec![OWN, FINAL], own, vec![]),
        ] {
            let listing = Listing {
                snapshots: names.iter().copied().map(stored).collect(),
                ..Listing::default()
            };
            let found: Vec<_> = newer_fulls(&state(Some(OWN), current), &listing, is_own)
                .map(|full| full.name.to_string())
                .collect();
            assert_eq!(found, expected, "{current} {names:?}");
        }
    }

    #[test]
    fn excluded_and_truncated_fulls_are_ignored() {
        let mut excluded = stored(COMPACTED);
        excluded.excluded = true;
        let mut truncated = stored(COMPACTED);
        truncated.object.size = 20;
        for unusable in [excluded, truncated] {
            let listing = Listing {
                snapshots: vec![unusable],
                ..Listing::default()
            };
            assert_eq!(newer_fulls(&state(Some(OWN), 30), &listing, |_| true).count(), 0);
        }
    }

    #[test]
    fn the_first_full_of_a_chain_must_be_the_owners() {
        let listing = Listing {
            snapshots: vec![stored(COMPACTED)],
            ..Listing::default()
        };
        assert_eq!(newer_fulls(&state(None, 30), &listing, |_| true).count(), 0);
    }
}

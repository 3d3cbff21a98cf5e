//! The default amount by which a restore from a store raises the revision.

use etcd_storage::object::Chain;
use snapstore::timeline::Timeline;

use super::flags::RestoredCluster;
use crate::restore::{Backups, Plan, common_bump, revision_bump};

/// The revisions that clients have seen, as far as the store tells.
pub(super) struct StoredRevisions {
    highest: i64,
    timelines: Vec<Timeline>,
}

impl StoredRevisions {
    pub(super) fn of(backups: &Backups) -> Self {
        Self {
            highest: backups.highest_revision(),
            timelines: backups.timelines(),
        }
    }

    pub(super) fn bump(&self, new: &RestoredCluster, plan: &Plan, chain: &Chain) -> i64 {
        if !new.is_shared {
            let seen = Some(self.highest);
            return revision_bump(chain, plan.target, plan.revision, plan.covered_until(), seen);
        }
        // The members that were restored first may already be running and storing backups. A member that is restored
        // later needs the same revision that they started with, so ignore their backups.
        let seen = if self.has_backups_of(new) {
            let others = self.timelines.iter().filter(|timeline| !is_of(timeline, new));
            let ends = others.filter_map(|timeline| Some(timeline.newest.as_ref()?.last_revision));
            ends.max().unwrap_or(0)
        } else {
            self.highest
        };
        common_bump(chain, plan.target, plan.revision, seen)
    }

    /// Warns about an ambiguity: this may be a late member of an earlier restore, or the first member of a new
    /// restore that reuses the token.
    pub(super) fn note(&self, new: &RestoredCluster) -> Option<String> {
        self.has_backups_of(new).then(|| {
            "the store already contains backups of a cluster with the same cluster ID, so the restored member \
             counts as a member of that existing cluster. To create a new cluster instead, restore all members \
             with a new --initial-cluster-token"
                .to_owned()
        })
    }

    fn has_backups_of(&self, new: &RestoredCluster) -> bool {
        new.is_shared && self.timelines.iter().any(|timeline| is_of(timeline, new))
    }
}

fn is_of(timeline: &Timeline, new: &RestoredCluster) -> bool {
    let record = timeline.record.as_ref();
    let id = record.and_then(|record| record.owner.cluster_id.as_ref());
    u64::from_str_radix(id.unwrap_or(&timeline.id), 16) == Ok(new.cluster.id().0)
}

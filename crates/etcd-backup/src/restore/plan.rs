//! The restore plan: the snapshots to read, and what to expect of them.

use std::iter;

use etcd_storage::{auth::AuthState, object::RestoreTarget};
use jiff::Timestamp;
use serde::Serialize;
use snapstore::{
    Hasher, StoredSnapshot,
    manifest::{Manifest, SnapshotMetadata},
};

use super::refusal::Refusal;
use crate::catalog::{PassedOver, RevisionRange, UnusableSnapshot};

#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Plan {
    pub full: PlannedSnapshot,
    pub deltas: Vec<PlannedSnapshot>,
    /// Where in these snapshots the restore stops.
    pub target: RestoreTarget,
    /// The revision that the restore reaches, judged by the names of the snapshots. For a time, this is an upper bound.
    pub revision: i64,
    /// The newest authentication state that the cluster's last manifests record. Snapshots after the point count too,
    /// because earlier data needs the same protection as the newest.
    pub newest_auth: Option<AuthState>,
    /// Damaged snapshots that would have been used.
    pub left_out: Vec<UnusableSnapshot>,
    /// Revisions that a fallback gives up.
    pub lost: Option<RevisionRange>,
    /// The damage or gap that made the fallback necessary, as a message.
    pub gap: Option<String>,
    pub passed_over: Vec<PassedOver>,
}

#[derive(Debug, Clone)]
pub struct PlannedSnapshot {
    pub stored: StoredSnapshot,
    /// The snapshot's manifest, if it has an accepted one. Reading the snapshot fails if its hash differs.
    pub manifest: Option<Manifest>,
}

impl PlannedSnapshot {
    pub fn metadata(&self) -> Option<&SnapshotMetadata> {
        self.manifest.as_ref().map(|manifest| &manifest.metadata)
    }
}

/// Identifies a plan and its result. It has a fixed size however long the chain is, so that it fits into a task's
/// `consent`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PinnedPlan {
    pub full_snapshot: String,
    /// Hash of the names, sizes and hashes of the snapshots up to `revision`.
    pub sha256: String,
    pub revision: i64,
    /// `None` if the snapshots were only verified.
    pub keys: Option<i64>,
}

impl Plan {
    /// The full snapshot, and then the deltas.
    pub fn snapshots(&self) -> impl DoubleEndedIterator<Item = &PlannedSnapshot> {
        iter::once(&self.full).chain(&self.deltas)
    }

    pub fn names(&self) -> Vec<String> {
        self.snapshots()
            .map(|snapshot| snapshot.stored.name.to_string())
            .collect()
    }

    pub fn last(&self) -> &PlannedSnapshot {
        self.deltas.last().unwrap_or(&self.full)
    }

    /// Bytes of all snapshots in the store.
    pub fn stored_size(&self) -> u64 {
        self.snapshots().map(|snapshot| snapshot.stored.object.size).sum()
    }

    /// ID of the cluster that was backed up, in hexadecimal.
    pub fn cluster_id(&self) -> Option<&str> {
        self.snapshots()
            .find_map(|snapshot| snapshot.metadata()?.cluster_id.as_deref())
    }

    /// The public keys that the snapshots are encrypted for, with repetitions.
    pub fn recipients(&self) -> impl Iterator<Item = &str> {
        self.snapshots()
            .filter_map(|snapshot| Some(snapshot.metadata()?.encryption.as_ref()?.recipient.as_str()))
    }

    /// The authentication state that the restored data will have, if the full snapshot's manifest tells.
    pub fn auth(&self) -> Option<AuthState> {
        self.full.metadata()?.stored_auth()
    }

    /// The time up to which the plan has the cluster's writes. Later writes aren't restored.
    pub fn covered_until(&self) -> Timestamp {
        let last = self.last();
        let compacted = last.metadata().and_then(|metadata| metadata.state_time);
        let taken = compacted.unwrap_or(last.stored.name.created_on);
        match self.target {
            RestoreTarget::Time(time) => taken.min(time),
            RestoreTarget::Latest | RestoreTarget::Revision(_) => taken,
        }
    }

    /// Pins this plan, given the `revision` and the number of `keys` that running it gave.
    ///
    /// Deltas after `revision` aren't hashed. A plan for a time includes them only to find the last write before that
    /// time, and a plan for the resulting revision must give the same hash.
    pub fn pin(&self, revision: i64, keys: Option<i64>) -> PinnedPlan {
        let mut hasher = Hasher::default();
        for PlannedSnapshot { stored, manifest } in self.snapshots() {
            let sha256 = manifest.as_ref().map_or("", |manifest| &manifest.sha256);
            hasher.update(format!("{} {} {sha256}\n", stored.name, stored.object.size).as_bytes());
            if stored.name.last_revision >= revision {
                break;
            }
        }
        PinnedPlan {
            full_snapshot: self.full.stored.name.to_string(),
            sha256: hasher.finish().sha256,
            revision,
            keys,
        }
    }
}

impl PinnedPlan {
    /// Fails unless `plan` has the pinned snapshots, and running it gave the pinned `revision` and number of `keys`.
    pub fn compare(&self, plan: &Plan, revision: i64, keys: Option<i64>) -> Result<(), Refusal> {
        // Without a rehearsal, the pinned revision comes from the name of a snapshot, and a full snapshot may contain
        // more revisions than its name says.
        let may_be_later = self.keys.is_none() && plan.target == RestoreTarget::Latest;
        let difference = if revision < self.revision || (revision > self.revision && !may_be_later) {
            format!(
                "the restore reaches revision {revision} instead of {}",
                self.revision
            )
        } else if plan.pin(self.revision, self.keys) != *self {
            format!(
                "the snapshots to restore (full snapshot {} or its deltas) were replaced",
                self.full_snapshot
            )
        } else if let (Some(promised), Some(keys)) = (self.keys, keys)
            && promised != keys
        {
            format!("the number of keys is {keys} instead of {promised}")
        } else {
            return Ok(());
        };
        Err(Refusal::PlanChanged(difference))
    }
}

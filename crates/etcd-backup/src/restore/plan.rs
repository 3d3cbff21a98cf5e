//! A plan as a value: the objects to read, and what to expect of them.

use std::iter;

use etcd_storage::{auth::AuthState, object::RestoreTarget};
use jiff::Timestamp;
use serde::Serialize;
use snapstore::{
    Hasher, StoredSnapshot,
    manifest::{Manifest, SnapshotMetadata},
};

use super::{recorded::Mismatch, refusal::Refusal};
use crate::catalog::{PassedOver, RevisionRange, UnusableSnapshot};

#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Plan {
    pub full: PlannedSnapshot,
    pub deltas: Vec<PlannedSnapshot>,
    /// Where in these snapshots the restore stops.
    pub target: RestoreTarget,
    /// The revision that it reaches, by their names. For a time, the highest that it can reach.
    pub revision: i64,
    /// The authentication that the cluster had last. Snapshots after the point count too: earlier data needs the same
    /// protection.
    pub newest_auth: Option<AuthState>,
    /// Damaged snapshots that would have been used.
    pub left_out: Vec<UnusableSnapshot>,
    /// Revisions that a fallback gives up.
    pub lost: Option<RevisionRange>,
    /// Why it gives them up.
    pub gap: Option<String>,
    pub passed_over: Vec<PassedOver>,
    /// What contradicts the members' records, if the rules let that pass.
    pub mismatch: Option<Mismatch>,
}

#[derive(Debug, Clone)]
pub struct PlannedSnapshot {
    pub stored: StoredSnapshot,
    /// Its accepted manifest. Reading fails if the object has another hash.
    pub manifest: Option<Manifest>,
}

impl PlannedSnapshot {
    pub fn metadata(&self) -> Option<&SnapshotMetadata> {
        self.manifest.as_ref().map(|manifest| &manifest.metadata)
    }
}

/// A plan and its result, short enough for a consent however long the chain is.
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

    /// The authentication that comes back, if a manifest says so.
    pub fn auth(&self) -> Option<AuthState> {
        self.full.metadata()?.stored_auth()
    }

    /// What was written after this time doesn't come back.
    pub fn covered_until(&self) -> Timestamp {
        let last = self.last();
        let compacted = last.metadata().and_then(|metadata| metadata.state_time);
        let taken = compacted.unwrap_or(last.stored.name.created_on);
        match self.target {
            RestoreTarget::Time(time) => taken.min(time),
            RestoreTarget::Latest | RestoreTarget::Revision(_) => taken,
        }
    }

    /// Names this plan, which has given `revision` with so many `keys`. Later deltas don't count: a plan for a time has
    /// them only to see where that time ends.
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
    /// Fails unless `plan` is this one, and has given what was promised.
    pub fn compare(&self, plan: &Plan, revision: i64, keys: Option<i64>) -> Result<(), Refusal> {
        // Without a rehearsal the revision is that in a name, and a full snapshot may hold more.
        let may_be_later = self.keys.is_none() && plan.target == RestoreTarget::Latest;
        let difference = if revision < self.revision || (revision > self.revision && !may_be_later) {
            format!("revision {revision} instead of {}", self.revision)
        } else if plan.pin(self.revision, self.keys) != *self {
            format!("snapshots in the chain of {} were replaced", self.full_snapshot)
        } else if let (Some(promised), Some(keys)) = (self.keys, keys)
            && promised != keys
        {
            format!("{keys} keys instead of {promised}")
        } else {
            return Ok(());
        };
        Err(Refusal::PlanChanged(difference))
    }
}

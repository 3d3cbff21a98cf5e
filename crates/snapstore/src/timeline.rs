//! The timelines that the snapshots below one prefix belong to, and which of them has replaced which.
//!
//! A timeline is the unbroken history of one cluster. Each restore begins a new one, in which the same revision means
//! another write. Its steward states the timeline's place in a [`Record`], and each manifest names the timeline. Readers
//! only read the records, and [`choose`] among the timelines in the same way. What no steward has stated is left to
//! [`guess`]. See docs/design/0013-timelines.md.
//!
//! # Invariants
//!
//! - No two timelines replace each other, and none replaces itself. Otherwise neither would count as current.
//! - A timeline replaces another only if its own record says so. The other's record may be gone.
//! - A timeline that has provably gone on after another one began isn't replaced by it, unless one Etcd ran both. The later
//!   one is only a copy, and both are current.
//!
//! # Example
//!
//! Cluster `a` is rewound, which makes `b`, whose record names `a`. Then an Etcd of the same name in another Kubernetes
//! cluster restores `c` from the backups of `b`. The record of `c` says that `b` had reached revision 900. As soon as `b`
//! takes a snapshot of revision 901, `c` doesn't count as its replacement, and a reader that knows neither has to pick one.

mod choice;
pub mod guess;
#[cfg(test)]
mod tests;
mod writer;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use jiff::Timestamp;

pub use self::{
    choice::{Choice, Doubt, Point, Undecided, Wanted, choose},
    writer::{generations, has_jumped, was_restored},
};
use crate::{
    SnapshotKind, key_loss::is_key_loss, lineage::Lineage, manifest::SnapshotMetadata, name::SnapshotName,
};
pub use crate::{
    record::{Fork, GoodState, Owner, Record},
    stored_record::StoredRecord,
};

/// What the record and the manifests below one prefix say about one timeline.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Timeline {
    /// In hexadecimal digits. For an Etcd of Druid, this is the ID of the cluster.
    pub id: String,
    pub lineage: Lineage,
    /// UID of the Etcd that has run the cluster last. A steward that runs alone names none, and neither does release 0.1.0.
    pub etcd_uid: Option<String>,
    /// UIDs of deleted Etcds that ran the cluster before, on the same volumes.
    pub earlier_uids: BTreeSet<String>,
    /// `<namespace>/<name>` of the Etcd.
    pub etcd: Option<String>,
    /// Since when the cluster stores its backups below this prefix.
    pub since: Timestamp,
    /// When the last snapshot was taken of the cluster. A compaction doesn't count: it shows nothing of the cluster's life.
    pub until: Timestamp,
    /// The revision of the first full snapshot.
    pub first_revision: Option<i64>,
    /// The revision of the newest final snapshot.
    pub final_revision: Option<i64>,
    /// The snapshot with the highest revision.
    pub newest: Option<SnapshotName>,
    /// The revision of the newest full snapshot that has counted its keys, and their number.
    pub counted_keys: Option<(i64, i64)>,
    /// The later timelines that this timeline's steward found in the store while it kept storing snapshots.
    pub outlives: BTreeSet<String>,
    /// All that the steward has stated. In the result of [`Timeline::gather`], a missing record is [guessed](guess::records).
    pub record: Option<Arc<Record>>,
}

/// Collects what the manifests of single snapshots say, in memory that grows only with the number of timelines.
///
/// Of each timeline, only the most trusted manifests count. So a forged manifest can't alter what genuine ones say, and a
/// timeline without genuine ones is still known to exist.
#[derive(Debug)]
pub struct Gathering<Trust>(BTreeMap<String, (Timeline, Trust)>);

impl<Trust> Default for Gathering<Trust> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<Trust: Ord> Gathering<Trust> {
    pub fn add(&mut self, timeline: Timeline, trust: Trust) {
        match self.0.get_mut(&timeline.id) {
            Some((_, highest)) if trust < *highest => {}
            Some((known, highest)) if trust == *highest => known.merge(timeline),
            _ => {
                self.0.insert(timeline.id.clone(), (timeline, trust));
            }
        }
    }

    /// Adds the store's `records`, and returns its timelines.
    pub fn finish(self, records: &[StoredRecord]) -> Vec<Timeline> {
        let mut timelines: Vec<_> = self.0.into_values().map(|(timeline, _)| timeline).collect();
        for record in records.iter().filter_map(|stored| stored.record.clone()) {
            let recorded = Timeline::of_record(record);
            match timelines.iter_mut().find(|timeline| timeline.id == recorded.id) {
                // The manifests are more current than the record about which Etcd ran the cluster last.
                Some(timeline) => timeline.merge(Timeline {
                    until: Timestamp::MIN,
                    ..recorded
                }),
                None => timelines.push(recorded),
            }
        }
        guess::records(&mut timelines);
        timelines
    }
}

impl Timeline {
    /// What the manifest of one snapshot says. `None` if it names no timeline.
    pub fn of_snapshot(name: &SnapshotName, metadata: &SnapshotMetadata) -> Option<Self> {
        let id = metadata.cluster_id.clone()?;
        let revision = (name.kind == SnapshotKind::Full).then_some(name.last_revision);
        let ends_loss = |good: &GoodState| {
            metadata.fewer_keys_accepted || metadata.keys.is_some_and(|keys| !is_key_loss(good.keys, keys))
        };
        let record = metadata.record.as_deref().filter(|record| record.id == id);
        Some(Self {
            record: record.map(|record| {
                Arc::new(Record {
                    lost_keys: record.lost_keys.clone().filter(|good| !ends_loss(good)),
                    ..record.clone()
                })
            }),
            lineage: Lineage::of(&id, [&metadata.lineage]),
            id,
            etcd_uid: metadata.etcd_uid.clone(),
            etcd: metadata.etcd.clone(),
            since: metadata.owner_since.unwrap_or(name.created_on),
            until: metadata.state_time.unwrap_or(name.created_on),
            final_revision: revision.filter(|_| metadata.is_final || name.is_final),
            first_revision: revision,
            newest: Some(name.clone()),
            counted_keys: revision.zip(metadata.keys),
            outlives: metadata.outlives.clone(),
            ..Self::default()
        })
    }

    /// A timeline without snapshots.
    pub fn of_record(record: Arc<Record>) -> Self {
        Self {
            id: record.id.clone(),
            lineage: Lineage::of(&record.id, [&record.lineage]),
            etcd_uid: record.owner.etcd_uid.clone(),
            etcd: record.owner.etcd.clone(),
            since: record.since,
            until: record.since,
            record: Some(record),
            ..Self::default()
        }
    }

    /// The timelines of a store, from its records and from what the manifests of single `snapshots` say.
    pub fn gather<Trust: Ord>(
        records: &[StoredRecord],
        snapshots: impl IntoIterator<Item = (Self, Trust)>,
    ) -> Vec<Self> {
        let mut gathering = Gathering::default();
        for (timeline, trust) in snapshots {
            gathering.add(timeline, trust);
        }
        gathering.finish(records)
    }

    /// Adds what else is known about the same timeline. Where two manifests name different Etcds, the newer one wins.
    fn merge(&mut self, mut other: Self) {
        if (other.until, &other.newest) >= (self.until, &self.newest) {
            std::mem::swap(self, &mut other);
        }
        self.lineage = Lineage::of(&self.id, [&self.lineage, &other.lineage]);
        self.since = self.since.min(other.since);
        self.first_revision = self.first_revision.into_iter().chain(other.first_revision).min();
        self.final_revision = self.final_revision.max(other.final_revision);
        self.newest = self.newest.take().max(other.newest);
        self.counted_keys = self.counted_keys.max(other.counted_keys);
        self.outlives.extend(other.outlives);
        self.record = self
            .record
            .take()
            .into_iter()
            .chain(other.record)
            .reduce(Record::merged);
        self.etcd = self.etcd.take().or(other.etcd);
        self.earlier_uids.extend(other.earlier_uids);
        if self.etcd_uid.is_none() {
            self.etcd_uid = other.etcd_uid;
        } else if self.etcd_uid != other.etcd_uid {
            self.earlier_uids.extend(other.etcd_uid);
        }
    }

    pub fn has_snapshots(&self) -> bool {
        self.newest.is_some()
    }

    /// 0 without snapshots.
    pub fn last_revision(&self) -> i64 {
        self.newest.as_ref().map_or(0, |newest| newest.last_revision)
    }

    /// The lowest revision whose state may be this timeline's own. `None` without a full snapshot.
    ///
    /// A full snapshot contains etcd's history, and so reaches back: to the fork if the parent is still among the `history`,
    /// but never across a raised revision.
    fn earliest_revision(&self, history: &[&Self]) -> Option<i64> {
        let first = self.first_revision?;
        let after_fork = match self.fork() {
            Some((parent, revision)) if history.iter().any(|timeline| timeline.id == parent) => {
                revision.saturating_add(1).min(first)
            }
            // Druid has restored the cluster, and has taken the first full snapshot at once.
            None if self.etcd_uid.is_some() && !self.lineage.replaces_nothing() => first,
            Some(_) | None => 0,
        };
        Some(after_fork.max(first.saturating_sub(guess::RESTORED_FROM)))
    }

    /// The parent's ID, and the last revision that both have in common, if the record names both.
    fn fork(&self) -> Option<(&str, i64)> {
        let fork = self.record.as_ref()?.parent.as_ref()?;
        Some((&fork.timeline, fork.revision?))
    }

    /// The number of keys in the newest full snapshot that has counted them.
    pub fn keys(&self) -> Option<i64> {
        self.counted_keys.map(|(_, keys)| keys)
    }

    /// Whether the record states a loss of keys that still stands, or can't rule one out.
    pub fn may_have_begun_with_loss(&self) -> bool {
        self.record
            .as_ref()
            .is_some_and(|record| record.lost_keys.is_some() || record.needs_comparison())
    }

    /// When the cluster began to serve, or else when it began to store its backups here.
    pub fn began(&self) -> Timestamp {
        let serving = self.record.as_ref().and_then(|record| record.serving_since);
        serving.map_or(self.since, |serving| serving.min(self.since))
    }

    /// Whether the Etcd with this UID has ever run the cluster.
    pub fn was_run_by(&self, etcd_uid: &str) -> bool {
        self.uids().any(|uid| uid == etcd_uid)
    }

    /// Whether one Etcd was the last to run both clusters.
    pub fn is_of_same_etcd(&self, other: &Self) -> bool {
        self.etcd_uid.is_some() && self.etcd_uid == other.etcd_uid
    }

    /// Whether the timeline is of this owner, judged by its record and its manifests.
    pub fn is_of(&self, owner: &Owner) -> bool {
        owner.etcd_uid.as_ref().is_some_and(|uid| self.was_run_by(uid))
            || self
                .record
                .as_ref()
                .is_some_and(|record| record.owner.is_same_as(owner))
    }

    /// Whether this timeline began to use the prefix after `other`. Never true in both directions.
    ///
    /// The starts only break ties: between timelines that were stored apart, and between two that began at the same moment.
    pub fn came_after(&self, other: &Self) -> bool {
        match (self.end_seen_of(other), other.end_seen_of(self)) {
            (Some(_), None) => true,
            (None, Some(_)) => false,
            _ => (self.since, &self.id) > (other.since, &other.id),
        }
    }

    /// Whether `other` was abandoned for this timeline. Never true in both directions.
    pub fn replaces(&self, other: &Self) -> bool {
        self.follows(other) && (self.is_of_same_etcd(other) || !other.went_on_beside(self))
    }

    /// Whether this timeline looked like the replacement of `other`, but `other` has stored snapshots since.
    pub fn is_outlived_by(&self, other: &Self) -> bool {
        self.follows(other) && !self.replaces(other)
    }

    /// Whether there is evidence that this timeline's cluster still ran after `later` began: its steward says so, or it has
    /// taken a snapshot of further revisions since. Further revisions alone are no evidence, because `later` may have begun
    /// in a second store that never received them.
    pub fn went_on_beside(&self, later: &Self) -> bool {
        let has_gone_on = match later.end_seen_of(self) {
            // Names have whole seconds. What `later` hasn't seen of its first second may have been taken after it began.
            Some(end) => self.last_revision() > end && self.until.as_second() >= later.since.as_second(),
            None => self.until > later.since,
        };
        has_gone_on || self.outlives.contains(&later.id)
    }

    /// Whether a restore may choose this timeline, because none of `others` has taken its place.
    pub fn is_current_among<'a>(&self, others: impl IntoIterator<Item = &'a Self>) -> bool {
        // A person has created the Etcd again on the volumes of the earlier cluster, and so has chosen that one.
        let is_resumed = |other: &Self| {
            self.is_outlived_by(other) && self.etcd_uid.as_ref().is_some_and(|uid| other.was_run_by(uid))
        };
        !others
            .into_iter()
            .any(|other| other.replaces(self) || is_resumed(other))
    }

    /// Whether this timeline was meant to take the place of `other`. If each names the other, they did so in different
    /// stores, and the later statement holds.
    fn follows(&self, other: &Self) -> bool {
        self.id != other.id && self.names(&other.id) && (!other.names(&self.id) || self.came_after(other))
    }

    /// Whether the record says that this timeline replaces the one with this ID.
    fn names(&self, id: &str) -> bool {
        self.record
            .as_ref()
            .is_some_and(|record| record.replaces.contains(id))
    }

    /// The revision that `other` had reached in the store when this timeline began, if the record names it.
    fn end_seen_of(&self, other: &Self) -> Option<i64> {
        self.record.as_ref()?.earlier.get(&other.id).copied()
    }

    fn uids(&self) -> impl Iterator<Item = &String> {
        self.etcd_uid.iter().chain(&self.earlier_uids)
    }

    /// Who has stored the timeline, for messages.
    pub fn owner(&self) -> String {
        let peer_url = self
            .record
            .as_ref()
            .and_then(|record| record.owner.peer_urls.first());
        match (&self.etcd, &self.etcd_uid, peer_url) {
            (Some(etcd), Some(uid), _) => format!("{etcd} with UID {uid}"),
            (_, Some(uid), _) => format!("the Etcd with UID {uid}"),
            (_, _, Some(url)) => format!("the etcd at {url}"),
            _ => "an unnamed etcd".to_owned(),
        }
    }
}

/// All that a person needs to pick a timeline.
impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "timeline {} of {}, from {:.0}",
            self.id,
            self.owner(),
            self.began()
        )?;
        let (Some(first), Some(newest)) = (self.first_revision, &self.newest) else {
            return f.write_str(", without a full snapshot");
        };
        write!(
            f,
            " to {:.0}, revisions {first} to {}",
            self.until, newest.last_revision
        )?;
        if let Some(keys) = self.keys() {
            write!(f, ", keys in its last full snapshot: {keys}")?;
        }
        write!(f, ", ending with {newest}")
    }
}

//! Decides which snapshot a log reads for which revisions. Does no I/O.
//!
//! Deltas are preferred, because only they record times. For revisions that no delta has, the next full snapshot may
//! still have the history.
//!
//! # Invariants
//!
//! - Each revision of a cluster is read from at most one snapshot, even if deltas overlap. Otherwise changes would
//!   appear twice.
//! - Revisions between two snapshots that neither has are reported in a note. Otherwise a gap would look like a time
//!   without changes.
//!
//! # Example
//!
//! The store has a full snapshot at revision 8, a delta for 9 to 14, a full snapshot at 20, and a delta for 21 to 26.
//! The log reads 21 to 26 from the newer delta, 15 to 20 from the history in the full snapshot at 20, 9 to 14 from the
//! older delta, and 2 to 8 from the full snapshot at 8.

use std::{cmp::Reverse, mem};

use bytes::Bytes;
use etcd_storage::{
    keys::LogEntry,
    object::{Object, RestoreTarget},
};
use jiff::{SignedDuration, Timestamp};
use snapstore::{
    Extent, Point, SnapshotKind, StoredSnapshot,
    timeline::{Timeline, guess},
};

use super::Note;
use crate::{
    restore::{PlannedSnapshot, ReadManifest, RevisionRange, UnusableSnapshot},
    snapshot::Downloads,
};

/// An empty cluster is at revision 1.
const FIRST_CHANGE: i64 = 2;
/// By how much the clocks of members may differ.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(10);
/// The time in which a steward stores the changes that it has missed during an outage.
const CATCH_UP: SignedDuration = SignedDuration::from_mins(5);

/// The changes after `since`, up to and including `until`. `Latest` sets no bound.
#[derive(Debug, Clone, Copy, Default)]
pub struct Span {
    pub since: RestoreTarget,
    pub until: RestoreTarget,
}

impl Span {
    /// The part of a store that has the changes.
    pub(super) fn extent(self) -> Extent {
        let point = |bound, open| match bound {
            RestoreTarget::Latest => open,
            RestoreTarget::Revision(revision) => Point::Revision(revision),
            RestoreTarget::Time(time) => Point::Time(time),
        };
        Extent {
            periods: vec![(point(self.since, Point::Oldest), point(self.until, Point::Newest))],
            ..Extent::default()
        }
    }

    /// The span in the timeline of this `age`, if its revisions are those of the first timeline.
    pub(super) fn of_age(self, age: usize) -> Self {
        match self.until {
            RestoreTarget::Revision(_) if age > 0 => Self {
                until: RestoreTarget::Latest,
                ..self
            },
            _ => self,
        }
    }

    /// Whether a change may lie within the span, as far as its times tell.
    pub(super) fn may_have(self, entry: &LogEntry) -> bool {
        let Some(latest) = entry.time() else {
            return true;
        };
        let earliest = entry.not_before().unwrap_or(latest);
        !matches!(self.since, RestoreTarget::Time(since) if latest <= since)
            && !matches!(self.until, RestoreTarget::Time(until) if earliest > until)
    }

    /// The part of these revisions that may lie within the span.
    pub fn clamp(self, mut from: i64, mut to: i64) -> Option<RevisionRange> {
        if let RestoreTarget::Revision(since) = self.since {
            from = from.max(since.saturating_add(1));
        }
        if let RestoreTarget::Revision(until) = self.until {
            to = to.min(until);
        }
        RevisionRange::new(from.max(FIRST_CHANGE), to)
    }

    /// Sorts the snapshots for [`Steps::add`], and drops those that were taken too long after the span.
    ///
    /// The first delta after the span has its last changes. After an outage they may be spread over several deltas, so
    /// those within [`CATCH_UP`] of it stay too.
    pub(super) fn newest_first(self, mut snapshots: Vec<StoredSnapshot>) -> Vec<StoredSnapshot> {
        snapshots.retain(|stored| !stored.excluded);
        let later = snapshots
            .iter()
            .filter(|stored| stored.name.kind == SnapshotKind::Delta && self.ends_before(stored));
        if let Some(end) = later.map(|delta| delta.name.created_on).min() {
            snapshots.retain(|stored| stored.name.created_on.duration_since(end) <= CATCH_UP);
        }
        // Of several full snapshots at one revision, the oldest comes last and is the one that is read. The newer ones
        // may be compacted, and lack the history.
        snapshots.sort_by_key(|StoredSnapshot { name, .. }| {
            (Reverse(name.last_revision), name.kind, Reverse(name.created_on))
        });
        snapshots
    }

    fn ends_before(self, stored: &StoredSnapshot) -> bool {
        matches!(self.until, RestoreTarget::Time(until) if until < stored.name.created_on)
    }

    fn begins_after(self, stored: &StoredSnapshot) -> bool {
        match self.since {
            RestoreTarget::Latest => false,
            RestoreTarget::Revision(since) => stored.name.last_revision <= since,
            RestoreTarget::Time(since) => latest_time(stored) <= since,
        }
    }

    fn may_reach_beyond(self, stored: &StoredSnapshot) -> bool {
        !self.ends_before(stored)
            && !matches!(self.until, RestoreTarget::Revision(until) if until <= stored.name.last_revision)
    }
}

/// A time after all changes in a snapshot: a second after the time in its name, which is rounded down.
pub(super) fn latest_time(stored: &StoredSnapshot) -> Timestamp {
    let named = stored.name.created_on;
    named.checked_add(SignedDuration::from_secs(1)).unwrap_or(named)
}

/// The note about revisions that no snapshot has.
pub(super) fn missing(revisions: RevisionRange, are_oldest: bool) -> Note {
    if are_oldest {
        Note::Beginning {
            revision: revisions.to,
        }
    } else {
        Note::Gap(revisions)
    }
}

/// The clusters in a store. Each restore of an Etcd has made a new one.
pub(super) struct Clusters {
    /// The Etcd's current cluster, and then its earlier ones, newest first. A cluster's index is called its `age`.
    /// Empty if no manifest names a cluster.
    own: Vec<Timeline>,
    others: Vec<Timeline>,
}

impl Clusters {
    pub(super) fn new(timelines: Vec<Timeline>, current: Option<&str>) -> Self {
        let named = timelines
            .iter()
            .find(|timeline| Some(timeline.id.as_str()) == current);
        let current = named.or_else(|| timelines.last()).cloned().unwrap_or_default();
        let is_own = |timeline: &Timeline| *timeline == current || current.replaces(timeline);
        let (mut own, others): (Vec<_>, Vec<_>) = timelines.into_iter().partition(is_own);
        own.sort_by_key(|timeline| (*timeline != current, Reverse(timeline.since)));
        Self { own, others }
    }

    pub(super) fn len(&self) -> usize {
        self.own.len().max(1)
    }

    pub(super) fn others(&self) -> impl Iterator<Item = Note> {
        self.others.iter().map(|timeline| Note::OtherCluster {
            cluster: timeline.id.clone(),
            etcd_uid: timeline.etcd_uid.clone(),
        })
    }

    /// The note that precedes the changes of an abandoned cluster. `None` for the current one.
    pub(super) fn abandoned(&self, age: usize) -> Option<Note> {
        Some(Note::Abandoned {
            time: self.own[age.checked_sub(1)?].since,
            cluster: self.own[age].id.clone(),
        })
    }

    /// Whether a snapshot may belong to the cluster of this `age`, judged by its name. That saves reading most
    /// manifests.
    pub(super) fn may_have(&self, age: usize, stored: &StoredSnapshot) -> bool {
        age + 1 == self.len() || self.own[age].since.duration_since(stored.name.created_on) <= MAX_CLOCK_SKEW
    }

    /// Whether a snapshot belongs to the cluster of this `age`. One that names no cluster, like those of etcd-druid, is
    /// attributed to the cluster that was current when it was taken.
    fn has(&self, age: usize, stored: &StoredSnapshot, named: Option<&str>) -> bool {
        if let Some((named, timeline)) = named.zip(self.own.get(age)) {
            return named == timeline.id;
        }
        let guessed = guess::timeline_of(&stored.name, &self.own);
        let guessed = self.own.iter().position(|timeline| Some(timeline) == guessed);
        guessed.unwrap_or_else(|| self.len() - 1) == age
    }
}

pub(super) enum Step {
    Read(Box<Reading>),
    Note(Note),
}

/// Where the changes of a snapshot come from.
#[derive(PartialEq, Eq)]
pub(super) enum Content {
    InStore,
    /// These stored bytes came with the manifest, and match it.
    Fetched(Bytes),
    /// An index says that the snapshot changes no selected key.
    Unaffected,
}

pub(super) struct Reading {
    pub(super) content: Content,
    pub(super) snapshot: PlannedSnapshot,
    pub(super) revisions: RevisionRange,
    /// Whether the cluster has no snapshot before these revisions.
    pub(super) is_oldest: bool,
}

impl Reading {
    pub(super) fn object(&self, downloads: &Downloads) -> Object {
        let PlannedSnapshot { stored, manifest } = &self.snapshot;
        match &self.content {
            Content::Fetched(bytes) => downloads.fetched(stored, manifest.clone(), bytes.clone()),
            Content::InStore | Content::Unaffected => downloads.object(stored, manifest.clone()),
        }
    }
}

/// Takes the snapshots of a store in the order of [`Span::newest_first`], and makes the steps for those of one cluster.
pub(super) struct Steps<'a> {
    clusters: &'a Clusters,
    age: usize,
    span: Span,
    /// The highest revision that no step has dealt with. `None` before the first snapshot.
    next: Option<i64>,
    /// The oldest full snapshot so far. Its history may have the revisions up to `next`.
    full: Option<PlannedSnapshot>,
    is_complete: bool,
    pending: Vec<Step>,
}

impl<'a> Steps<'a> {
    pub(super) fn new(clusters: &'a Clusters, age: usize, span: Span) -> Self {
        Self {
            clusters,
            age,
            span,
            next: None,
            full: None,
            is_complete: false,
            pending: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, stored: &StoredSnapshot, manifest: &ReadManifest, content: Content) {
        let (name, claimed) = (&stored.name, manifest.claimed());
        let cluster = claimed.and_then(|metadata| metadata.cluster_id.as_deref());
        if self.is_complete || !self.clusters.has(self.age, stored, cluster) {
            return;
        }
        if self.next.is_none() && self.age == 0 && self.span.may_reach_beyond(stored) {
            let time = claimed
                .and_then(|metadata| metadata.state_time)
                .unwrap_or(name.created_on);
            self.pending.push(Step::Note(Note::End {
                revision: name.last_revision,
                time,
            }));
        }
        let next = self.next.unwrap_or(name.last_revision);
        if !self.span.ends_before(stored) {
            self.fill(name.last_revision.saturating_add(1), next, false);
        }
        let next = *self.next.insert(next.min(name.last_revision));
        let snapshot = PlannedSnapshot {
            stored: stored.clone(),
            manifest: manifest.accepted().cloned(),
        };
        if self.span.begins_after(stored) {
            self.is_complete = true;
        } else if let ReadManifest::Rejected { reason, .. } = manifest {
            let (object, reason) = (name.to_string(), reason.clone());
            self.pending
                .push(Step::Note(Note::Unusable(UnusableSnapshot { object, reason })));
        } else if name.kind == SnapshotKind::Full {
            self.full = Some(snapshot);
        } else if let Some(revisions) = self.span.clamp(name.start_revision, next) {
            self.next = Some(name.start_revision - 1);
            self.pending.push(Step::Read(Box::new(Reading {
                content,
                snapshot,
                revisions,
                is_oldest: false,
            })));
        }
    }

    /// Whether the beginning of the span is reached.
    pub(super) fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub(super) fn take_steps(&mut self) -> Vec<Step> {
        mem::take(&mut self.pending)
    }

    /// The last steps, after the oldest snapshot.
    pub(super) fn finish(mut self) -> Vec<Step> {
        self.fill(FIRST_CHANGE, self.next.unwrap_or(0), true);
        self.pending
    }

    /// Adds a step for revisions that no delta has: reading them from the next full snapshot, or else a note.
    fn fill(&mut self, from: i64, to: i64, is_oldest: bool) {
        let step = |revisions| match self.full.clone() {
            Some(snapshot) => Step::Read(Box::new(Reading {
                content: Content::InStore,
                snapshot,
                revisions,
                is_oldest,
            })),
            None => Step::Note(missing(revisions, is_oldest)),
        };
        let step = self.span.clamp(from, to).map(step);
        self.pending.extend(step);
    }
}

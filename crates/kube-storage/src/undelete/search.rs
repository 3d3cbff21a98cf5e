//! Finds the revisions at which the last deletion of the selected objects began, in a log that is read newest first.
//!
//! Kubernetes deletes many objects in steps: a put marks the object as terminating, more puts may follow, and then the
//! key goes. The deletion begins with the first of those puts.
//!
//! # Invariants
//!
//! - An object that is named comes back however long ago it was deleted.
//! - Another object comes back only if it went within [`WINDOW`] of the selection's last deletion. So a restore doesn't bring
//!   back what somebody deleted on purpose yesterday.
//! - The objects of a deleted Namespace or CustomResourceDefinition are those that it had when its deletion began.
//! - The result depends on the log alone, and not on the clock or the cluster. So a second attempt finds the same objects.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};

use super::Obstacle;
use crate::{
    id::{NAMESPACES, ObjectId},
    selector::{Match, Selector},
    value::{MAX_CLOCK_SKEW, Metadata, Unreadable},
};

/// Long enough for one command that deletes many objects, such as `helm uninstall`.
const WINDOW: SignedDuration = SignedDuration::from_mins(10);

/// A put, or without a value a deletion.
#[derive(Clone, Copy)]
#[expect(missing_debug_implementations, reason = "the value must not reach a log")]
pub struct Change<'a> {
    pub key: &'a [u8],
    pub value: Option<&'a [u8]>,
    pub revision: i64,
    pub is_creation: bool,
    /// For a change without a time of its own, that of its snapshot.
    pub time: Timestamp,
}

#[derive(Debug, Clone, Copy)]
struct Deletion {
    began: i64,
    /// `i64::MAX` while the object is terminating.
    ended: i64,
    /// The time of its last step.
    time: Timestamp,
    progress: Progress,
}

/// How far the search has followed a deletion back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// Earlier puts may be steps of it too.
    Open,
    /// It is of a Namespace whose puts are encrypted, and the search hasn't yet passed the deletion of its content.
    Encrypted,
    /// It is of such a Namespace, and begins with the last put before the content was deleted, which had this time.
    Presumed(Timestamp),
    /// Another put came shortly before that one. It is the first step if pods had to stop, and otherwise an ordinary update.
    Doubtful,
    Settled,
}

#[derive(Debug)]
pub struct Search {
    selector: Selector,
    deletions: BTreeMap<ObjectId, Deletion>,
    /// The time of the selection's last deletion.
    last: Option<Timestamp>,
    /// The earliest time at which a deletion is known to have begun.
    earliest_mark: Option<Timestamp>,
    /// The Namespaces whose content was deleted after the changes that are yet to be read.
    emptied: BTreeSet<ObjectId>,
}

impl Search {
    /// `earliest_mark` makes the search go back to that time at least.
    pub fn new(selector: Selector, earliest_mark: Option<Timestamp>) -> Self {
        Self {
            selector,
            deletions: BTreeMap::new(),
            last: None,
            earliest_mark,
            emptied: BTreeSet::new(),
        }
    }

    /// Whether a restore has to know about a key: that of a selected object, or of one that may be its container or its dependent.
    pub fn concerns(selector: &Selector, key: &[u8]) -> bool {
        let is_context =
            |id: ObjectId| id.is_container() || id.comes_with_namespace() || selector.may_be_dependent(&id);
        selector.contains(key) || selector.registry().id(key).is_some_and(is_context)
    }

    pub fn add(&mut self, change: Change<'_>) {
        let Some(id) = self.selector.registry().id(change.key) else {
            return;
        };
        let metadata = change.value.map(Metadata::decode);
        let mark = metadata
            .as_ref()
            .and_then(|metadata| metadata.as_ref().ok()?.deleted_at());
        let Some(deletion) = self.deletions.get_mut(&id) else {
            if metadata.is_none() || mark.is_some() {
                self.start(id, change, mark);
            }
            return;
        };
        let is_hidden =
            id.folder == NAMESPACES && matches!(metadata, Some(Err(Unreadable::Encrypted { .. })));
        let mut needed = mark;
        (deletion.progress, deletion.began) = match deletion.progress {
            Progress::Settled | Progress::Doubtful => return,
            Progress::Presumed(later)
                if !change.is_creation && later.duration_since(change.time) <= WINDOW =>
            {
                (Progress::Doubtful, change.revision)
            }
            Progress::Presumed(_) => (Progress::Settled, deletion.began),
            _ if mark.is_some() => (Progress::Open, change.revision),
            _ if is_hidden && self.emptied.contains(&id) => {
                needed = change.time.checked_sub(WINDOW).ok();
                (Progress::Presumed(change.time), change.revision)
            }
            _ if is_hidden => (Progress::Encrypted, change.revision),
            Progress::Encrypted => return,
            Progress::Open => (Progress::Settled, deletion.began),
        };
        self.earliest_mark = self.earliest_mark.into_iter().chain(needed).min();
    }

    /// Follows the last deletion of an object, if it is part of what the user wants back.
    fn start(&mut self, id: ObjectId, change: Change<'_>, mark: Option<Timestamp>) {
        let (by, time) = (self.selector.matches(&id), change.time);
        if id.comes_with_namespace() {
            let namespace = id.namespace_object();
            self.emptied
                .extend(namespace.filter(|namespace| self.deletions.contains_key(namespace)));
        }
        // Controllers delete pods all the time, so those don't say when something has happened.
        let is_incident = by.is_some_and(|by| by > Match::Contained || !id.is_of_derived_kind());
        if is_incident && self.last.is_none() {
            self.last = Some(time);
            let is_related = |id: &ObjectId, later: &mut Deletion| {
                id.is_container() || later.time.duration_since(time) <= WINDOW
            };
            self.deletions.retain(is_related);
        }
        let is_recent = self.last.is_none_or(|last| last.duration_since(time) <= WINDOW);
        if by == Some(Match::Name)
            || (is_recent && (by.is_some() || id.is_container() || self.selector.may_be_dependent(&id)))
        {
            let deletion = Deletion {
                began: change.revision,
                ended: mark.map_or(change.revision, |_| i64::MAX),
                time,
                progress: Progress::Open,
            };
            self.earliest_mark = self.earliest_mark.into_iter().chain(mark).min();
            self.deletions.insert(id, deletion);
        }
    }

    /// Whether changes up to this time can't alter the result.
    pub fn is_complete(&self, time: Timestamp) -> bool {
        self.last.is_some_and(|last| last.duration_since(time) > WINDOW)
            && self
                .earliest_mark
                .is_none_or(|mark| mark.duration_since(time) > MAX_CLOCK_SKEW)
            && self
                .deletions
                .values()
                .all(|deletion| deletion.progress != Progress::Encrypted)
            && self.selector.unmatched(&self.deletions.keys()).is_empty()
    }

    /// Ends a search that isn't complete, because the changes just before `revision` are unknown. Reading on could find an
    /// earlier deletion of the same name.
    pub fn finish_at_gap(self, revision: i64) -> Result<Cutoffs, Obstacle> {
        match self.last {
            Some(_) => Err(Obstacle::Gap(revision)),
            None => self.finish(),
        }
    }

    pub fn finish(mut self) -> Result<Cutoffs, Obstacle> {
        if self.last.is_none() {
            self.deletions.clear();
        }
        let is_unknown =
            |deletion: &&Deletion| matches!(deletion.progress, Progress::Encrypted | Progress::Doubtful);
        if let Some(deletion) = self.deletions.values().find(is_unknown) {
            return Err(Obstacle::UnknownBeginning(deletion.began - 1));
        }
        Ok(Cutoffs {
            selector: self.selector,
            deletions: self.deletions,
        })
    }
}

/// For each deleted object, the first revision of its deletion.
#[derive(Debug)]
pub struct Cutoffs {
    selector: Selector,
    deletions: BTreeMap<ObjectId, Deletion>,
}

impl Cutoffs {
    /// All values that [`Self::of`] may have.
    pub fn revisions(&self) -> BTreeSet<i64> {
        let used = self.deletions.keys().flat_map(|id| {
            let of_containers = id
                .containers()
                .filter_map(|container| self.deletions.get(&container));
            let of_containers = of_containers.filter(|_| self.selector.matches(id).is_some());
            of_containers
                .map(|container| container.began)
                .chain(self.of_object(id))
        });
        used.collect()
    }

    /// Tells the user which deletions are undone, and which earlier ones aren't.
    pub fn notes(&self) -> Vec<String> {
        let selected = self
            .deletions
            .iter()
            .filter(|(id, _)| self.selector.matches(id).is_some());
        let (undone, earlier): (Vec<_>, Vec<_>) = selected
            .partition(|(id, deletion)| self.of_object(id).is_some_and(|cutoff| cutoff <= deletion.ended));
        let times = || undone.iter().map(|(_, deletion)| deletion.time);
        let span = times().min().zip(times().max());
        let span = span
            .map(|(first, last)| format!("the restore undoes deletions between {first:.0} and {last:.0}"));
        let earlier: Vec<_> = earlier
            .iter()
            .filter(|(id, _)| !id.is_of_derived_kind())
            .collect();
        let before = earlier
            .iter()
            .map(|(_, deletion)| deletion.began - 1)
            .min()
            .map(|revision| {
                format!(
                    "objects that were deleted shortly before their namespace or CustomResourceDefinition \
                     aren't restored ({} in total). To include them, restore from rev:{revision}",
                    earlier.len()
                )
            });
        span.into_iter().chain(before).collect()
    }

    /// `None` for a key that doesn't come back.
    pub fn of(&self, key: &[u8]) -> Option<i64> {
        self.of_object(&self.selector.registry().id(key)?)
    }

    fn of_object(&self, id: &ObjectId) -> Option<i64> {
        let (by, own) = (self.selector.matches(id), self.deletions.get(id));
        if by.is_none() {
            return own.filter(|_| id.folder != NAMESPACES).map(|own| own.began);
        }
        let containers = id
            .containers()
            .filter_map(|container| self.deletions.get(&container));
        // A container that was back before the object's deletion has nothing to do with that deletion.
        let containers = containers.filter(|container| own.is_none_or(|own| own.began < container.ended));
        let of_container = containers.map(|container| container.began).min();
        let own = own.map(|own| own.began);
        if by == Some(Match::Name) {
            return own.into_iter().chain(of_container).min();
        }
        of_container.or(own)
    }
}

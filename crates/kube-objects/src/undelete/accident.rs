//! Groups deletions into accidents, and chooses the one that the user means.
//!
//! # Invariants
//!
//! - An accident contains all deletions that follow from its first ones, however long they take.
//! - Unrelated deletions are one accident only if one command could have made them, and if the moment before the first one
//!   has the latest content of all their objects.
//! - If more than one accident could be meant, none is chosen.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    fmt,
};

use jiff::{SignedDuration, Timestamp};
use serde::Serialize;

use super::{
    Obstacle,
    deletion::{Deletion, MAX_PAUSE, NEARBY, Step},
    facts::Tie,
    references,
};
use crate::{id::ObjectId, selector::Selector};

/// The longest pause between the writes of a Namespace whose deletion has begun, while its pods stop.
const POD_SHUTDOWN: SignedDuration = SignedDuration::from_mins(1);
/// How many accidents a message lists.
const MAX_CHOICES: usize = 5;

/// Deletions that belong together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Accident {
    /// When it began.
    pub time: Timestamp,
    /// The last revision before it.
    pub revision_before: i64,
    /// Its last revision. `None` while an object is terminating.
    pub last_revision: Option<i64>,
    /// The object with which it began.
    pub first_object: String,
    /// Without the objects that Kubernetes' controllers manage, such as pods.
    pub objects: usize,
    pub restored: bool,
    #[serde(skip)]
    named: Vec<Named>,
}

/// An object of an accident that the user has named.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Named {
    id: ObjectId,
    changed: i64,
}

/// Names no object.
impl fmt::Display for Accident {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let noun = if self.objects == 1 { "object" } else { "objects" };
        write!(
            f,
            "rev:{} for {} {noun} at {:.0}",
            self.revision_before, self.objects, self.time
        )
    }
}

pub(super) fn choices(accidents: &[Accident]) -> String {
    let listed = accidents.iter().take(MAX_CHOICES).map(ToString::to_string);
    let more = accidents.len().checked_sub(MAX_CHOICES).filter(|more| *more > 0);
    let more = more.map(|more| format!("and {more} earlier"));
    listed.chain(more).collect::<Vec<_>>().join(", ")
}

/// The accidents that have hit a selection.
#[derive(Debug)]
pub struct Accidents {
    /// Newest first.
    pub all: Vec<Accident>,
    /// The oldest change that was searched, if the changes before it are unknown.
    cut_off: Option<Step>,
}

impl Accidents {
    pub(super) fn new(
        selector: &Selector,
        mut deletions: Vec<Deletion>,
        hidden_updates: &[Step],
        cut_off: Option<Step>,
    ) -> Self {
        find_hidden_beginnings(&mut deletions);
        deletions.sort_unstable_by(|one, other| (one.first, &one.id).cmp(&(other.first, &other.id)));
        let selected = deletions.iter().filter(|deletion| deletion.is_selected);
        let offers: HashSet<_> = selected
            .clone()
            .flat_map(|deletion| &deletion.facts.offers)
            .collect();
        let namespaces: HashSet<_> = selected
            .clone()
            .map(|deletion| &deletion.id.namespace)
            .chain([&None])
            .collect();
        let is_relevant = |deletion: &&Deletion| {
            let is_own = |tie| !matches!(tie, &Tie::Possible(_)) && offers.contains(tie);
            deletion.is_selected || deletion.facts.ties.iter().any(is_own)
        };
        // The same command may have deleted what the selected objects refer to.
        let is_neighbor = |deletion: &&Deletion| {
            references::may_be_needed(&deletion.id)
                && deletion.last.is_some()
                && namespaces.contains(&deletion.id.namespace)
        };
        let cascades = cascades(&deletions).into_iter();
        let groups = commands(
            cascades.filter(|cascade| cascade.iter().any(is_relevant) || cascade.iter().all(is_neighbor)),
        );
        // The user means the last certain accident rather than an earlier one that may not have hit the selection at all.
        let mut has_certain = false;
        let groups = groups.iter().rev().filter(|group| {
            let mut victims = group.iter().filter(|deletion| deletion.is_selected);
            let is_certain = victims.clone().any(|deletion| !deletion.is_suspect);
            has_certain |= is_certain;
            is_certain || (!has_certain && victims.next().is_some())
        });
        Self {
            all: groups
                .map(|group| Accident::of(selector, group, &deletions, hidden_updates))
                .collect(),
            cut_off,
        }
    }

    /// The accident that the user means, and a warning about the others. `None` without accidents.
    pub fn choose(&self) -> Result<Option<(Accident, Option<String>)>, Obstacle> {
        // A restore settles what came before. Running the same command again must not go on to an older accident.
        let unsettled = self.all.iter().take_while(|accident| !accident.restored).count();
        let mut meant: Vec<_> = self.all.iter().take(unsettled.max(1)).cloned().collect();
        if meant.iter().any(|accident| !accident.named.is_empty()) {
            let larger = self.larger_before(&meant).cloned();
            meant.retain(|accident| !accident.named.is_empty());
            meant.extend(larger);
        }
        let Some(chosen) = Accident::joined(&meant) else {
            return if meant.is_empty() {
                Ok(None)
            } else {
                Err(Obstacle::SeveralAccidents(meant))
            };
        };
        if let Some(step) = self
            .cut_off
            .filter(|step| chosen.time.duration_since(step.time) <= POD_SHUTDOWN)
        {
            return Err(Obstacle::Gap(step.revision));
        }
        let is_earlier =
            |other: &&Accident| !other.restored && other.revision_before < chosen.revision_before;
        let earlier: Vec<_> = self.all.iter().filter(is_earlier).cloned().collect();
        let warning = (!earlier.is_empty()).then(|| {
            format!(
                "earlier deletions aren't undone. To include them, restore from {}",
                choices(&earlier)
            )
        });
        Ok(Some((chosen, warning)))
    }

    /// An accident that has deleted more of a named Namespace or CustomResourceDefinition than the deletion of that container
    /// did shortly afterwards. That is what a script does that removes an application.
    fn larger_before(&self, unsettled: &[Accident]) -> Option<&Accident> {
        let named = unsettled.iter().rfind(|accident| !accident.named.is_empty())?;
        let is_larger = |other: &&Accident| {
            other.named.is_empty()
                && other.revision_before < named.revision_before
                && named.time.duration_since(other.time) <= NEARBY
                && other.objects > named.objects
        };
        self.all[..unsettled.len()].iter().find(is_larger)
    }
}

impl Accident {
    fn of(selector: &Selector, group: &[&Deletion], all: &[Deletion], hidden_updates: &[Step]) -> Self {
        let first = group[0];
        let is_pending = |deletion: &&Deletion| {
            // The record of an uninstalled release may stay for good.
            deletion.last.is_none() && !deletion.is_undone && deletion.id.recorded_release().is_none()
        };
        let mut last = group
            .iter()
            .map(|deletion| deletion.last.unwrap_or(deletion.first))
            .fold(first.first, Step::max);
        // Nothing ties an unreadable object to its owner, so those that go right afterwards count too.
        let later = &all[all.partition_point(|deletion| deletion.first <= last)..];
        for deletion in later.iter().filter(|deletion| deletion.facts.uid.is_none()) {
            if deletion.first.time.duration_since(last.time) > MAX_PAUSE {
                break;
            }
            last = deletion.first;
        }
        // The garbage collector updates an object that has another owner left.
        let updates = &hidden_updates
            [hidden_updates.partition_point(|update| update.time.duration_since(last.time) > MAX_PAUSE)..];
        last = updates.first().map_or(last, |update| last.max(*update));
        let counted = || {
            group
                .iter()
                .filter(|deletion| !deletion.id.comes_with_namespace())
        };
        let is_settled = |deletion: &&Deletion| {
            deletion.is_undone || !deletion.is_selected || deletion.is_suspect || deletion.facts.is_managed
        };
        let named = group.iter().filter(|deletion| selector.names(&deletion.id));
        Self {
            time: first.first.time,
            revision_before: first.first.revision - 1,
            last_revision: (!group.iter().any(is_pending)).then_some(last.revision),
            first_object: first.id.to_string(),
            objects: counted().count().max(1),
            restored: group.iter().any(|deletion| deletion.is_undone) && counted().all(is_settled),
            named: named
                .map(|deletion| Named {
                    id: deletion.id.clone(),
                    changed: deletion.changed,
                })
                .collect(),
        }
    }

    /// One accident in place of several, newest first, if each has deleted other named objects, and if none of those has
    /// changed since the first.
    fn joined(accidents: &[Self]) -> Option<Self> {
        let (newest, oldest) = accidents.first().zip(accidents.last())?;
        let mut seen = HashSet::new();
        let mut named = accidents.iter().flat_map(|accident| &accident.named);
        let is_one_moment = accidents.iter().all(|accident| !accident.named.is_empty())
            && named.all(|named| seen.insert(&named.id) && named.changed <= oldest.revision_before);
        (accidents.len() == 1 || is_one_moment).then(|| Self {
            last_revision: newest.last_revision,
            objects: accidents.iter().map(|accident| accident.objects).sum(),
            ..oldest.clone()
        })
    }
}

/// Groups each deletion with that of its parent. The groups, and the deletions in each, are in the order of their beginnings.
fn cascades(deletions: &[Deletion]) -> Vec<Vec<&Deletion>> {
    let (mut groups, mut parents) = (
        Vec::<Vec<&Deletion>>::new(),
        HashMap::<_, (usize, &Deletion)>::new(),
    );
    for deletion in deletions {
        let causes = deletion.facts.ties.iter().filter_map(|tie| {
            let (group, parent) = *parents.get(tie)?;
            let is_during = parent
                .last
                .map(|last| deletion.first.time.duration_since(last.time) <= MAX_PAUSE);
            let existed = deletion.created < groups[group][0].first.revision;
            let is_cause = match tie {
                Tie::Possible(_) => false,
                Tie::Owner(_) => existed || is_during == Some(true),
                _ => is_during.unwrap_or(existed),
            };
            is_cause.then_some(group)
        });
        let group = causes.min().unwrap_or(groups.len());
        if group == groups.len() {
            groups.push(vec![deletion]);
        } else if deletion.created < groups[group][0].first.revision {
            // Others have come and gone during the cascade, like the Job of a Helm hook.
            groups[group].push(deletion);
        }
        parents.extend(deletion.facts.offers.iter().map(|tie| (tie, (group, deletion))));
    }
    groups
}

/// Joins the cascades that follow each other without a pause.
fn commands<'a>(cascades: impl Iterator<Item = Vec<&'a Deletion>>) -> Vec<Vec<&'a Deletion>> {
    let (mut groups, mut steps) = (Vec::<Vec<&Deletion>>::new(), BTreeMap::<Step, usize>::new());
    for cascade in cascades {
        let first = cascade[0].first;
        let is_continued = |(step, group): &(&Step, &usize)| {
            let began = groups[**group][0].first.revision;
            first.time.duration_since(step.time) <= MAX_PAUSE
                && cascade
                    .iter()
                    .all(|deletion| deletion.changed < began || deletion.changed > first.revision)
        };
        let before = steps.range(..=first).next_back().filter(is_continued);
        let group = before.map_or(groups.len(), |(_, group)| *group);
        // `kubectl delete` waits for the end, but not for a finalizer that holds an object for days.
        let all = cascade
            .iter()
            .flat_map(|deletion| [deletion.first].into_iter().chain(deletion.last));
        steps.extend(
            all.filter(|step| step.time.duration_since(first.time) <= NEARBY)
                .map(|step| (step, group)),
        );
        match groups.get_mut(group) {
            Some(group) => group.extend(cascade),
            None => groups.push(cascade),
        }
    }
    groups
}

/// The write that marks an encrypted Namespace or Helm record looks like any other, so it is recognized by the deletions
/// that follow it.
fn find_hidden_beginnings(deletions: &mut [Deletion]) {
    let mut contents: HashMap<&str, Vec<&Deletion>> = HashMap::new();
    for deletion in deletions
        .iter()
        .filter(|deletion| deletion.id.recorded_release().is_none())
    {
        if let Some(namespace) = &deletion.id.namespace {
            contents.entry(namespace).or_default().push(deletion);
        }
    }
    let count = |deletion: &Deletion| match &deletion.id.namespace {
        _ if deletion.hidden.is_empty() => 0,
        Some(namespace) => steps_of_record(
            deletion,
            contents.get(namespace.as_str()).map_or(&[], Vec::as_slice),
        ),
        None => steps_of_namespace(
            deletion,
            contents.get(deletion.id.name.as_str()).map_or(&[], Vec::as_slice),
        ),
    };
    let counts: Vec<_> = deletions.iter().map(count).collect();
    for (deletion, count) in deletions.iter_mut().zip(counts) {
        let (steps, changes) = deletion.hidden.split_at(count);
        deletion.first = steps.last().copied().unwrap_or(deletion.first);
        deletion.changed = deletion
            .changed
            .max(changes.first().map_or(0, |put| put.revision));
    }
}

/// Helm marks the record, deletes the objects at once, and then deletes the record.
fn steps_of_record(record: &Deletion, contents: &[&Deletion]) -> usize {
    let put = record.hidden[0];
    let follows = |other: &&Deletion| {
        let is_of_release = !other.has_value
            || other
                .facts
                .ties
                .iter()
                .any(|tie| record.facts.offers.contains(tie) && matches!(tie, Tie::Release { .. }));
        is_of_release
            && (put..record.first).contains(&other.first)
            && other.first.time.duration_since(put.time) <= MAX_PAUSE
    };
    (record.first.time.duration_since(put.time) <= NEARBY && contents.iter().any(follows)).into()
}

/// Kubernetes marks the Namespace, writes its status while pods stop, and deletes the default ServiceAccount with the other
/// objects. No object can be created after the mark.
fn steps_of_namespace(namespace: &Deletion, contents: &[&Deletion]) -> usize {
    let contents = contents.iter().filter(|other| other.first < namespace.first);
    let emptied = contents.clone().filter(|other| other.id.comes_with_namespace());
    let Some(mut next) = emptied.map(|other| other.first).max() else {
        return 0;
    };
    let created = contents.map(|other| other.created).max().unwrap_or(0);
    let is_step = |put: &&Step| {
        let is_close = next.time.duration_since(put.time) <= POD_SHUTDOWN;
        next = next.min(**put);
        is_close && put.revision > created
    };
    namespace.hidden.iter().take_while(is_step).count()
}

//! What `druidctl` and `etcd-steward` say about a restore of keys or objects into a running etcd, and when they refuse it. Pure.

use std::{collections::BTreeMap, fmt};

use plain_text::counted;
use serde::Serialize;

pub const INCOMPLETE: &str = "not all objects can be restored, so nothing was written: remove the causes above, or \
     add --partial to restore the others";
pub const NOT_AS_THEY_WERE: &str = "not all objects are back as they were: each line above says what to do";
const DIFFERENT: &str =
    "the objects differ from those of the restore point: add --overwrite to replace their content";

/// What the user has asked for.
#[derive(Debug, Clone, Copy, Default)]
pub struct Request {
    /// Whether Kubernetes objects are restored, and not plain keys.
    pub is_for_objects: bool,
    /// Whether the restore finds the moment before the deletion by itself.
    pub is_undelete: bool,
    /// Whether the other objects may be written if some can't be restored.
    pub is_partial: bool,
}

/// What a restore would do with each key, or has done.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Preview {
    #[serde(skip)]
    pub request: Request,
    /// The revision that the keys are taken from.
    pub source_revision: i64,
    pub created: Group,
    pub overwritten: Group,
    /// For objects: those whose deletion is called off, or that get their owners or their claim back.
    #[serde(skip_serializing_if = "Group::is_empty")]
    pub repaired: Group,
    pub deleted: Group,
    pub different: Group,
    pub leased: Group,
    pub changed: Group,
    pub identical: Group,
    /// For objects: how many of each kind are written.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub kinds: BTreeMap<String, i64>,
    /// For objects: those that can't come back as they were, with a sentence in place of each name.
    #[serde(skip_serializing_if = "Group::is_empty")]
    pub problems: Group,
    /// How many of the `problems` aren't written at all.
    #[serde(skip)]
    pub left_out: i64,
}

/// Keys with the same outcome.
#[derive(Debug, Default, Serialize)]
pub struct Group {
    pub count: i64,
    /// The first keys or all objects, escaped. Empty if the names aren't known.
    pub names: Vec<String>,
}

/// One line of a preview.
#[derive(Debug, PartialEq, Eq)]
pub enum Line<'a> {
    /// The title of a group, and its size.
    Title(Effect, &'static str, i64),
    Name(&'a str),
    /// How many keys of a group aren't named.
    More(u64),
    /// The counts of the objects by their kinds.
    Kinds(String),
}

/// What the restore means for a group of keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    Gain,
    /// The present value goes, or the earlier one can't come back.
    Loss,
    None,
}

impl Line<'_> {
    pub const BEFORE_KINDS: &'static str = "To be written, by kind: ";
}

impl fmt::Display for Line<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Title(_, title, count) => write!(f, "{title}: {count}"),
            Self::Name(name) => write!(f, "  {name}"),
            Self::More(count) => write!(f, "  and {count} more"),
            Self::Kinds(counts) => write!(f, "{}{counts}", Self::BEFORE_KINDS),
        }
    }
}

impl Preview {
    pub fn noun(&self) -> &'static str {
        if self.request.is_for_objects {
            "object"
        } else {
            "key"
        }
    }

    pub fn writes(&self) -> i64 {
        self.created.count + self.overwritten.count + self.repaired.count
    }

    pub fn changes_nothing(&self) -> bool {
        self.writes() + self.deleted.count == 0
    }

    pub fn loses_values(&self) -> bool {
        self.overwritten.count + self.deleted.count > 0
    }

    /// Why the writes can't lead to what the user has asked for.
    pub fn refusal(&self) -> Option<&'static str> {
        let request = self.request;
        if !self.changes_nothing() {
            (self.left_out > 0 && !request.is_partial).then_some(INCOMPLETE)
        } else if self.problems.count > 0 {
            Some(NOT_AS_THEY_WERE)
        } else {
            (request.is_for_objects && !request.is_undelete && self.different.count > 0).then_some(DIFFERENT)
        }
    }

    /// What to say if the restore [changes nothing](Self::changes_nothing).
    pub fn nothing_to_write(&self) -> &'static str {
        if self.request.is_undelete && self.problems.is_empty() {
            "There is nothing to write. All objects are back."
        } else {
            "There is nothing to write."
        }
    }

    /// Where the values come from, such as "revision 5".
    pub fn origin(&self) -> String {
        if self.request.is_undelete {
            return "before the deletion".to_owned();
        }
        format!("revision {}", self.source_revision)
    }

    /// What a user consents to. `cluster` follows the words "the running".
    pub fn consequence(&self, cluster: &str) -> String {
        let noun = self.noun();
        let loss = match self.deleted.count {
            0 => String::new(),
            count => format!(", and {} will be deleted", counted(count, noun)),
        };
        format!(
            "In the running {cluster}, {} will be restored from {}{loss}. This isn't atomic: clients see the changes \
             one after another. Any {noun} that changes from now on is left alone.",
            counted(self.writes(), noun),
            self.origin()
        )
    }

    pub fn lines(&self) -> Vec<Line<'_>> {
        let mut lines = lines_of([
            (Effect::Gain, "Missing, to be created", &self.created),
            (
                Effect::Loss,
                "With a different value, to be overwritten",
                &self.overwritten,
            ),
            (
                Effect::Gain,
                "Damaged by the deletion, to be repaired",
                &self.repaired,
            ),
            (Effect::Loss, "Created later, to be deleted", &self.deleted),
            (
                Effect::None,
                "With a different value, left alone without --overwrite",
                &self.different,
            ),
        ]);
        lines.extend(self.left_alone());
        if !self.identical.is_empty() {
            lines.push(Line::Title(
                Effect::None,
                "Already identical",
                self.identical.count,
            ));
        }
        if !self.kinds.is_empty() {
            let counts = self.kinds.iter().map(|(kind, count)| format!("{kind} {count}"));
            lines.push(Line::Kinds(counts.collect::<Vec<_>>().join(", ")));
        }
        lines
    }

    /// The keys that no flag brings back.
    pub fn left_alone(&self) -> Vec<Line<'_>> {
        lines_of([
            (Effect::Loss, "Attached to a lease, left alone", &self.leased),
            (
                Effect::Loss,
                "Changed after the preview, left alone",
                &self.changed,
            ),
            (
                Effect::Loss,
                "Can't be restored exactly as they were",
                &self.problems,
            ),
        ])
    }
}

impl Group {
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }
}

fn lines_of<'a>(groups: impl IntoIterator<Item = (Effect, &'static str, &'a Group)>) -> Vec<Line<'a>> {
    let mut lines = Vec::new();
    for (effect, title, group) in groups.into_iter().filter(|(_, _, group)| !group.is_empty()) {
        lines.push(Line::Title(effect, title, group.count));
        lines.extend(group.names.iter().map(|name| Line::Name(name)));
        let more = group
            .count
            .unsigned_abs()
            .saturating_sub(group.names.len() as u64);
        if more > 0 && !group.names.is_empty() {
            lines.push(Line::More(more));
        }
    }
    lines
}

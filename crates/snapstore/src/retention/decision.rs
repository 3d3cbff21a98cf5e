//! What retention decides about an object.

use jiff::Timestamp;
use serde::Serialize;

use super::rule::Rule;
use crate::{listing::StoredSnapshot, name::SnapshotName, store::Object};

/// What to do with an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    Keep,
    Delete,
    /// The object is due for deletion, but the store's object lock still forbids that.
    Locked,
}

/// The decision about one object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision<'a> {
    pub object: &'a Object,
    /// `None` if the object isn't a snapshot.
    pub name: Option<&'a SnapshotName>,
    /// The manifest of the snapshot, to be deleted after it.
    pub manifest: Option<&'a Object>,
    pub action: Action,
    pub rule: Rule,
    /// When a kept or locked object may be deleted, if that only depends on time.
    pub until: Option<Timestamp>,
}

impl Decision<'_> {
    /// Whether a [`Sweep`](super::Sweep) may delete the object, or deltas of its chain.
    pub fn may_be_due(&self) -> bool {
        self.action == Action::Delete || matches!(self.rule, Rule::DeltasUnlisted | Rule::MayBeRedundant)
    }
}

/// A [`Decision`] that isn't attached to an object yet, so that it can apply to several.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Disposition {
    pub(super) action: Action,
    pub(super) rule: Rule,
    pub(super) until: Option<Timestamp>,
}

impl Disposition {
    pub(super) const fn keep(rule: Rule, until: Option<Timestamp>) -> Self {
        Self {
            action: Action::Keep,
            rule,
            until,
        }
    }

    pub(super) const fn delete(rule: Rule) -> Self {
        Self {
            action: Action::Delete,
            rule,
            until: None,
        }
    }

    pub(super) fn on(self, object: &Object) -> Decision<'_> {
        let Self { action, rule, until } = self;
        Decision {
            object,
            name: None,
            manifest: None,
            action,
            rule,
            until,
        }
    }

    pub(super) fn on_snapshot(self, stored: &StoredSnapshot) -> Decision<'_> {
        Decision {
            name: Some(&stored.name),
            manifest: stored.manifest.as_ref(),
            ..self.on(&stored.object)
        }
    }

    pub(super) fn is_kept(self) -> bool {
        self.action == Action::Keep
    }

    /// Combines this with `other`, which must keep the object if it is set. Keeping wins over deleting, and of two
    /// rules that keep the object, the one that keeps it longer wins.
    pub(super) fn or_kept(self, other: Option<Self>) -> Self {
        let end = |kept: &Self| kept.until.unwrap_or(Timestamp::MAX);
        other
            .filter(|other| !self.is_kept() || end(other) > end(&self))
            .unwrap_or(self)
    }

    /// Turns a deletion into [`Action::Locked`] while the object is immutable.
    pub(super) fn unless_locked(self, object: &Object, now: Timestamp) -> Self {
        match object.immutable_until.filter(|until| *until > now) {
            Some(until) if self.action == Action::Delete => Self {
                action: Action::Locked,
                until: Some(until),
                ..self
            },
            _ => self,
        }
    }
}

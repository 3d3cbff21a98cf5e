//! Finds the accidents that have deleted Kubernetes' objects in a [log](super::log).

use std::io;

use jiff::Timestamp;
use kube_objects::{
    Selector,
    undelete::{Accidents, Change, Search},
};

use super::{Keys, LogItem, Note, Selection};

/// Takes the items of a log with values. If it is [lacking](Self::lacking) values afterwards, [supply](Self::supply) them.
#[derive(Debug)]
pub struct AccidentSearch {
    search: Search,
    /// That of the snapshot that is being read.
    time: Timestamp,
    has_left_timeline: bool,
    /// See [`Self::horizon`].
    horizon: Option<Timestamp>,
    prefix: Vec<u8>,
}

impl AccidentSearch {
    /// `needed` is a time at which a deletion is known to have begun.
    pub fn new(selector: Selector, needed: Option<Timestamp>) -> Self {
        Self {
            prefix: selector.registry().prefix().to_vec(),
            search: Search::new(selector, needed),
            time: Timestamp::now(),
            has_left_timeline: false,
            horizon: None,
        }
    }

    /// The keys that the log has to contain.
    pub fn selection(selector: &Selector) -> Selection {
        let filter = selector.clone();
        Selection::filtered(selector.registry().prefix(), move |key| {
            Search::concerns(&filter, key)
        })
    }

    pub fn add(&mut self, item: &LogItem) {
        match item {
            _ if self.has_left_timeline => {}
            LogItem::Snapshot { time, .. } => self.time = *time,
            LogItem::Change(entry) => self.search.add(Change {
                key: &entry.key,
                value: (!entry.is_deletion).then_some(&entry.value),
                revision: entry.revision,
                is_creation: entry.is_creation,
                time: entry.time().unwrap_or(self.time),
            }),
            // The revisions of an earlier timeline mean other states.
            LogItem::Note(Note::Abandoned { .. }) => self.has_left_timeline = true,
            LogItem::Note(Note::Gap(missing)) => {
                self.horizon.get_or_insert(self.time);
                self.search.cut_off(missing.to + 1, self.time);
            }
            LogItem::Note(Note::Beginning { .. }) => {
                self.horizon.get_or_insert(self.time);
            }
            LogItem::Note(_) => {}
        }
    }

    /// Whether the rest of the log can't alter which accident is meant.
    pub fn is_complete(&self) -> bool {
        self.has_left_timeline || self.search.is_complete(self.time)
    }

    /// The time of the oldest snapshot that was searched, if the backups lack the changes before that snapshot.
    pub fn horizon(&self) -> Option<Timestamp> {
        self.horizon
    }

    /// The keys whose values the log lacks, and the revision that has them.
    pub fn lacking(&self) -> Option<(Selection, i64)> {
        let (keys, revision) = self.search.lacking()?;
        Some((
            Selection::filtered(&self.prefix, move |key| keys.contains(key)),
            revision,
        ))
    }

    pub fn supply(&mut self, keys: Keys) -> io::Result<()> {
        for entry in keys {
            let (key, version) = entry?;
            self.search.supply(&key, &version.value);
        }
        Ok(())
    }

    pub fn finish(self) -> Accidents {
        self.search.finish()
    }
}

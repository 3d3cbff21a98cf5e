//! The revisions at which the history can be compacted safely, each with a time by which the cluster had reached it. They
//! are kept in a file on the data volume, so that a steward that restarts often still finds one that is old enough.

use std::{io, path::Path, time::Duration};

use etcd_launcher::files;
use etcd_storage::safe_path::SafePath;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

const FILE: &str = "history.json";
/// In bytes. There are some hundred marks at most.
const MAX_SIZE: u64 = 1 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Mark {
    time: Timestamp,
    revision: i64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Marks {
    cluster: u64,
    ascending: Vec<Mark>,
}

impl Marks {
    /// Without a readable file there are no marks, which only delays the next compaction.
    pub(super) fn read(volume: &Path) -> Self {
        let text = SafePath::new(volume, FILE).read(MAX_SIZE).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    pub(super) fn write(&self, volume: &Path) -> io::Result<()> {
        files::replace(&volume.join(FILE), &serde_json::to_vec(self)?)
    }

    /// Drops all marks, and returns true, unless they suit this cluster and its `current` revision.
    pub(super) fn reset_unless_of(&mut self, cluster: u64, current: i64) -> bool {
        let is_ahead = self.ascending.last().is_some_and(|last| last.revision > current);
        let is_foreign = is_ahead || self.cluster != cluster;
        if is_foreign {
            *self = Self {
                cluster,
                ascending: Vec::new(),
            };
        }
        is_foreign
    }

    /// Times from a clock that was ahead would delay the compactions until those times are reached.
    pub(super) fn limit_times(&mut self, now: Timestamp) {
        for mark in &mut self.ascending {
            mark.time = mark.time.min(now);
        }
    }

    /// A mark begins to age only when a retention by revisions no longer covers it.
    pub(super) fn keep_young_above(&mut self, revision: i64, now: Timestamp) {
        for mark in self.ascending.iter_mut().filter(|mark| mark.revision > revision) {
            mark.time = now;
        }
    }

    pub(super) fn has_none_within(&self, spacing: Duration, now: Timestamp) -> bool {
        self.ascending
            .last()
            .is_none_or(|last| is_older(last, spacing, now))
    }

    /// Returns false if the revision has a mark already.
    pub(super) fn add(&mut self, revision: i64, time: Timestamp) -> bool {
        let is_new = self.ascending.last().is_none_or(|last| last.revision < revision);
        self.ascending.extend(is_new.then_some(Mark { time, revision }));
        is_new
    }

    /// The newest revision up to `limit` that has at least this age; 0 if there is none.
    pub(super) fn newest(&self, age: Duration, limit: i64, now: Timestamp) -> i64 {
        let fits = |mark: &&Mark| mark.revision <= limit && is_older(mark, age, now);
        self.ascending.iter().rfind(fits).map_or(0, |mark| mark.revision)
    }

    pub(super) fn drop_before(&mut self, revision: i64) {
        self.ascending.retain(|mark| mark.revision >= revision);
    }
}

fn is_older(mark: &Mark, age: Duration, now: Timestamp) -> bool {
    Duration::try_from(now.duration_since(mark.time)).is_ok_and(|passed| passed >= age)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// Of cluster 1, with revision 10 at second 100, and so on up to 30.
    fn three() -> Marks {
        let mut marks = Marks::default();
        marks.reset_unless_of(1, 30);
        for revision in [10, 20, 20, 30] {
            marks.add(revision, at(revision * 10));
        }
        marks
    }

    #[test]
    fn a_mark_is_found_by_its_age_and_a_limit() {
        for (age, limit, expected) in [(0, 99, 30), (100, 99, 20), (100, 19, 10), (201, 99, 0), (0, 9, 0)] {
            assert_eq!(three().newest(Duration::from_secs(age), limit, at(300)), expected);
        }
    }

    #[test]
    fn a_mark_within_the_kept_revisions_does_not_age() {
        let mut marks = three();
        marks.keep_young_above(20, at(900));
        assert_eq!(marks.newest(Duration::from_secs(1), i64::MAX, at(900)), 20);
    }

    #[test]
    fn marks_of_another_history_are_dropped() {
        for (cluster, current, expected) in [(1, 30, 30), (2, 30, 0), (1, 29, 0)] {
            let mut marks = three();
            marks.reset_unless_of(cluster, current);
            assert_eq!(marks.newest(Duration::ZERO, i64::MAX, at(300)), expected);
        }
    }

    #[test]
    fn marks_of_a_clock_that_was_ahead_begin_to_age() {
        let mut marks = three();
        marks.limit_times(at(50));
        assert_eq!(marks.newest(Duration::from_secs(10), i64::MAX, at(60)), 30);
    }
}

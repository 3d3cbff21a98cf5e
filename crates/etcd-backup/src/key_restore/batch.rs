//! Collects the keys of one transaction.

use super::{limits::Limits, verdict::Entry};

#[derive(Default)]
pub(super) struct Batch {
    entries: Vec<Entry>,
    request_bytes: usize,
}

impl Batch {
    /// An empty batch takes any key, however large.
    pub(super) fn has_room_for(&self, entry: &Entry, limits: Limits) -> bool {
        self.entries.is_empty()
            || limits.allow_batch(self.entries.len() + 1, self.request_bytes + entry.request_bytes())
    }

    pub(super) fn push(&mut self, entry: Entry) {
        self.request_bytes += entry.request_bytes();
        self.entries.push(entry);
    }

    pub(super) fn into_entries(self) -> Vec<Entry> {
        self.entries
    }
}

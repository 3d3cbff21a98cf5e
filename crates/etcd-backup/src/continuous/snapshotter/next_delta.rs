//! The delta that is being collected. Its events are compressed as they arrive.
//!
//! A delta has only whole revisions, and no hole between them. Otherwise a restore would apply half of a transaction,
//! or skip one.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use etcd_storage::{
    compression::{self, Compression},
    delta::{Encoder, Event, Format, index::ChangedKeys},
};
use jiff::Timestamp;

use crate::continuous::{
    chunked_buffer::ChunkedBuffer,
    delta::{Delta, DeltaContent},
    handle::BackupError,
};

pub(super) struct NextDelta {
    compression: Compression,
    /// A change applies from the next delta that has no events yet.
    pub(super) format: Format,
    /// Revision before the first event.
    base: i64,
    /// `None` while there are no events.
    encoder: Option<Encoder<compression::Encoder<ChunkedBuffer>>>,
    /// The keys of its events, if they are collected for an index.
    keys: Option<ChangedKeys>,
    /// Bytes that `encoder` has written.
    compressed_len: Arc<AtomicU64>,
    /// Last revision that was collected completely.
    last: i64,
    /// Events of the next revision, which may be incomplete: a fragment of a response ends anywhere.
    pending_events: Vec<Event>,
}

impl std::fmt::Debug for NextDelta {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NextDelta")
            .field("base", &self.base)
            .field("last", &self.last)
            .finish_non_exhaustive()
    }
}

impl NextDelta {
    pub(super) fn new(base: i64, compression: Compression) -> Self {
        Self {
            compression,
            format: Format::Json,
            base,
            encoder: None,
            keys: None,
            compressed_len: Arc::default(),
            last: base,
            pending_events: Vec::new(),
        }
    }

    /// Buffers an event. The first event of a revision shows that the previous revision is complete, and closes it.
    pub(super) fn add(&mut self, event: Event) -> Result<(), BackupError> {
        let is_next_revision = |pending: &Event| pending.mod_revision != event.mod_revision;
        if self.pending_events.last().is_some_and(is_next_revision) {
            self.close_revision()?;
        }
        self.pending_events.push(event);
        Ok(())
    }

    /// Adds the pending events to the delta: their revision is complete. Fails if revisions are missing before it.
    pub(super) fn close_revision(&mut self) -> Result<(), BackupError> {
        let events = std::mem::take(&mut self.pending_events);
        let Some(revision) = events.first().map(|event| event.mod_revision) else {
            return Ok(());
        };
        // A full snapshot already covers this revision, see `drop_covered`.
        if revision <= self.base {
            return Ok(());
        }
        // Each revision has an event, so a hole means that the watch has lost some. etcd before 3.5.18 silently leaves
        // out the first revision of a watch if the history was just compacted at that revision.
        if revision > self.last + 1 {
            return Err(BackupError::Compacted(revision));
        }
        for event in events {
            let encoder = if let Some(encoder) = &mut self.encoder {
                encoder
            } else {
                self.keys = (self.format == Format::Binary).then(ChangedKeys::default);
                let buffer = ChunkedBuffer::default();
                self.compressed_len = buffer.shared_len();
                let compressing = compression::Encoder::fastest(self.compression, buffer);
                self.encoder
                    .insert(Encoder::with_format(self.format, compressing))
            };
            encoder.push(&event)?;
            self.keys = self.keys.take().and_then(|keys| keys.with(event));
        }
        self.last = revision;
        Ok(())
    }

    /// Uncompressed bytes of the next delta.
    pub(super) fn len(&self) -> u64 {
        self.encoder.as_ref().map_or(0, Encoder::len)
    }

    /// Compressed bytes of the next delta.
    pub(super) fn compressed_len(&self) -> u64 {
        match &self.encoder {
            Some(_) => self.compressed_len.load(Ordering::Relaxed),
            None => 0,
        }
    }

    /// Revision before the first event of the next delta.
    pub(super) fn base(&self) -> i64 {
        self.base
    }

    /// Last revision that was collected completely.
    pub(super) fn last(&self) -> i64 {
        self.last
    }

    /// Completes the next delta, or returns `None` if it has no events. All later events must have been written after
    /// `closed_at`.
    pub(super) fn finish(&mut self, closed_at: Timestamp) -> Result<Option<Delta>, BackupError> {
        let Some(encoder) = self.encoder.take() else {
            return Ok(None);
        };
        let format = encoder.format();
        let (encoder, summary) = encoder.finish()?;
        let content = DeltaContent::Memory(encoder.finish()?.finish());
        let start = self.base + 1;
        self.base = summary.last_revision;
        Ok(Some(Delta {
            content,
            start,
            summary,
            format,
            keys: self.keys.take(),
            closed_at,
        }))
    }

    /// Drops the collected events if a full snapshot at `revision` covers all of them. They are already compressed, so
    /// a part of them can't be dropped.
    pub(super) fn drop_covered(&mut self, revision: i64) {
        if self.last <= revision {
            self.encoder = None;
            (self.base, self.last) = (self.base.max(revision), revision);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(revision: i64) -> Event {
        Event {
            key: b"k".to_vec(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            ..Event::default()
        }
    }

    /// A delta with a hole would make a restore fail, or miss a deletion.
    #[test]
    fn a_hole_between_revisions_ends_the_delta_before_it() {
        let mut delta = NextDelta::new(5, Compression::None);
        delta.add(event(7)).unwrap();
        assert!(matches!(delta.close_revision(), Err(BackupError::Compacted(7))));
        assert!(delta.finish(Timestamp::now()).unwrap().is_none());

        let mut delta = NextDelta::new(5, Compression::None);
        for revision in [6, 6, 7, 9] {
            delta.add(event(revision)).unwrap();
        }
        assert!(matches!(delta.close_revision(), Err(BackupError::Compacted(9))));
        let complete = delta.finish(Timestamp::now()).unwrap().unwrap();
        assert_eq!((complete.start, complete.summary.last_revision), (6, 7));
    }
}

//! Selects the records of a chain that etcd's own compaction would leave, and appends only those.
//!
//! Of every key the newest record up to the compact revision stays, and everything later. A tombstone is left
//! out, except at the compact revision itself: etcd 3.5.16 and all newer versions keep that one.

use std::{io, ops::Range, path::Path};

use super::{
    appender::Appender,
    base::Base,
    error::Error,
    options::AssembleOptions,
    placement::{Placement, Reuse},
    progress::ProgressReporter,
    reclaim::Reclaimer,
    replay::Replay,
};
use crate::{
    checksum::Sha256Sum,
    delta::EventKind,
    keep_index::{KeepIndex, KeepIndexBuilder},
    mvcc::RECORD_OVERHEAD,
    object::{Object, Readers, read_ahead},
};

/// The result of the first pass over a chain. Records are known by their ordinals in the whole history.
pub(super) struct Selection<'c> {
    keep: KeepIndex,
    /// Number of records up to the compact revision. All later ones stay.
    examined: u64,
    /// The number of the base's wanted records, and its leaves in their order.
    base_records: u64,
    leaves: Vec<LeafSize>,
    deltas: Vec<ReadDelta<'c>>,
    /// Bytes of all records in the deltas.
    delta_bytes: u64,
    /// Last revision of the history.
    pub(super) revision: i64,
}

/// Four bytes, because a large database has millions of leaves.
#[derive(Clone, Copy)]
struct LeafSize {
    records: u16,
    /// A longer page run counts as one of this length.
    pages: u16,
}

/// What it takes to read a delta again without those before it.
struct ReadDelta<'c> {
    object: &'c Object,
    start: Replay,
    records: Range<u64>,
    sha256: Option<Sha256Sum>,
}

impl<'c> Selection<'c> {
    pub(super) fn read(
        base: &Base,
        readers: Readers<'_, 'c>,
        compact_revision: i64,
        options: AssembleOptions<'_>,
        progress: &mut ProgressReporter<'_, '_>,
    ) -> Result<Self, Error> {
        let mut keep = KeepIndexBuilder::new(options.scratch_dir());
        let (mut count, mut examined) = (0, 0);
        let mut examine = |key: &[u8], revision: i64, tombstone: bool| {
            if revision > compact_revision {
                return Ok(());
            }
            examined += 1;
            // The empty record of an earlier restore gives way to that of this one.
            let is_replaced = key.is_empty() && options.bump_revision.is_some();
            let added = keep.add(key, is_replaced || (tombstone && revision < compact_revision));
            added.map_err(Error::write("write a temporary file"))
        };
        let mut leaves = Vec::new();
        base.for_each_record(progress, &mut |_| {}, &mut |record| {
            count += 1;
            leaves.extend(record.begins_leaf.map(|leaf| LeafSize {
                records: leaf.count,
                pages: u16::try_from(leaf.overflow).unwrap_or(u16::MAX).saturating_add(1),
            }));
            examine(record.value.key, record.key.revision.main, record.key.tombstone)
        })?;
        let mut replay = Replay::after(base.revision, options.target);
        let (base_records, mut deltas, mut delta_bytes) = (count, Vec::new(), 0);
        for (object, reader) in readers {
            let (start, first) = (replay, count);
            let sha256 = replay.apply(object, reader, progress, &mut |positioned| {
                count += 1;
                let event = &positioned.event;
                delta_bytes += (event.key.len() + event.value.len()) as u64 + RECORD_OVERHEAD;
                examine(&event.key, event.mod_revision, event.kind == EventKind::Delete)
            })?;
            progress.object_done(replay.revision)?;
            deltas.push(ReadDelta {
                object,
                start,
                records: first..count,
                sha256,
            });
        }
        Ok(Self {
            revision: replay.finish()?,
            keep: keep.finish().map_err(Error::write("read a temporary file"))?,
            examined,
            base_records,
            leaves,
            deltas,
            delta_bytes,
        })
    }

    /// Number of records that don't stay.
    pub(super) fn dropped(&self) -> u64 {
        self.examined - self.keep.count
    }

    fn contains(&self, ordinal: u64) -> bool {
        ordinal >= self.examined || self.keep.contains(ordinal)
    }

    /// Whether all records stay of a leaf of the base, which begins with the ordinal `first`.
    fn contains_leaf(&self, first: u64, records: u16) -> bool {
        let mut ordinals = first..first + u64::from(records);
        ordinals.end <= self.base_records && ordinals.all(|ordinal| self.contains(ordinal))
    }

    /// What [`Placement::InBase`] would keep of the base, and what it would add.
    pub(super) fn reuse_of(&self, base: &Base) -> Reuse {
        let (mut first, mut kept_pages, mut changed_pages) = (0, 0, 0);
        for leaf in &self.leaves {
            if self.contains_leaf(first, leaf.records) {
                kept_pages += u64::from(leaf.pages);
            } else {
                changed_pages += u64::from(leaf.pages);
            }
            first += u64::from(leaf.records);
        }
        let page_size = base.db.page_size() as u64;
        Reuse {
            base: base.db.size(),
            kept: kept_pages * page_size,
            written: changed_pages * page_size + self.delta_bytes,
        }
    }

    /// The second pass. It uses up `source`, and reads those deltas again of which a record stays.
    pub(super) fn append(
        &self,
        source: Base,
        placement: Placement,
        appender: &mut Appender,
        progress: &mut ProgressReporter<'_, '_>,
    ) -> Result<(), Error> {
        let is_needed = |delta: &&ReadDelta<'_>| delta.records.clone().any(|ordinal| self.contains(ordinal));
        let needed: Vec<_> = self.deltas.iter().filter(is_needed).collect();
        let objects: Vec<_> = needed.iter().map(|delta| delta.object).collect();
        read_ahead(&objects, |readers| {
            self.append_base(&source, placement, appender, progress)?;
            drop(source);
            for (delta, (object, reader)) in needed.iter().zip(readers) {
                let (mut replay, mut ordinal) = (delta.start, delta.records.start);
                let sha256 = replay.apply(object, reader, progress, &mut |event| {
                    if self.contains(ordinal) {
                        appender.append_event(event)?;
                    }
                    ordinal += 1;
                    Ok(())
                })?;
                if sha256 != delta.sha256 {
                    let replaced = io::Error::other("the snapshot was replaced after it was first read");
                    return Err(Error::io("reread", Path::new(&object.name))(replaced));
                }
            }
            Ok(())
        })
    }

    fn append_base(
        &self,
        source: &Base,
        placement: Placement,
        appender: &mut Appender,
        progress: &mut ProgressReporter<'_, '_>,
    ) -> Result<(), Error> {
        let mut reclaimer = (placement == Placement::NewFile).then(|| Reclaimer::new(source));
        let mut release = |run| reclaimer.iter_mut().for_each(|reclaimer| reclaimer.release(run));
        let (mut ordinal, mut leaf_stays) = (0, false);
        source.for_each_record(progress, &mut release, &mut |record| {
            if let Some(leaf) = record.begins_leaf {
                leaf_stays = placement == Placement::InBase && self.contains_leaf(ordinal, leaf.count);
            }
            if leaf_stays {
                appender.keep_record(record)?;
            } else if self.contains(ordinal) {
                appender.append_record(record)?;
            }
            ordinal += 1;
            Ok(())
        })
    }
}

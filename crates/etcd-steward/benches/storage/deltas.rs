//! Stores deltas and their indexes as a steward does.

use std::{borrow::Borrow, io::Write, mem, ops::RangeInclusive, path::Path};

use anyhow::Result;
use etcd_storage::{
    compression::{Compression, Encoder},
    delta::{
        self, Event, Format,
        index::{Builder, ChangedKeys},
    },
};
use jiff::Timestamp;
use snapstore::{
    Body, Provider, SnapshotName, SnapshotStore, StoreConfig,
    manifest::{Signing, SnapshotMetadata},
};

/// The deltas of an hour.
const DELTAS_PER_INDEX: usize = 180;

pub(crate) fn open_store(folder: &Path) -> Result<SnapshotStore> {
    Ok(StoreConfig::new(Provider::Local, folder.to_string_lossy(), "").open(&Signing::default())?)
}

pub(crate) fn format_of(compression: Compression) -> Format {
    match compression {
        Compression::Zstd => Format::Binary,
        _ => Format::Json,
    }
}

pub(crate) fn name_of(
    revisions: &RangeInclusive<i64>,
    time: Timestamp,
    compression: Compression,
) -> SnapshotName {
    let (first, last) = (*revisions.start(), *revisions.end());
    match format_of(compression) {
        Format::Binary => SnapshotName::packed_delta(first, last, time),
        Format::Json => SnapshotName::delta(first, last, time, compression),
    }
}

pub(crate) fn encode<W: Write>(
    format: Format,
    sink: Encoder<W>,
    events: impl IntoIterator<Item: Borrow<Event>>,
) -> Result<W> {
    let mut encoder = delta::Encoder::with_format(format, sink);
    for event in events {
        encoder.push(event.borrow())?;
    }
    Ok(encoder.finish()?.0.finish()?)
}

pub(crate) struct DeltaWriter {
    pub(crate) store: SnapshotStore,
    pub(crate) metadata: SnapshotMetadata,
    compression: Compression,
    index: Builder,
    /// The first revision in `index`.
    indexed_from: Option<i64>,
}

impl DeltaWriter {
    pub(crate) fn new(folder: &Path, compression: Compression) -> Result<Self> {
        Ok(Self {
            store: open_store(folder)?,
            metadata: SnapshotMetadata::default(),
            compression,
            index: Builder::default(),
            indexed_from: None,
        })
    }

    /// Stores a delta with these events, which mustn't be empty. Returns the size of its object.
    pub(crate) async fn put(&mut self, events: Vec<Event>, time: Timestamp) -> Result<u64> {
        let (first, last) = (events[0].mod_revision, events[events.len() - 1].mod_revision);
        let name = name_of(&(first..=last), time, self.compression);
        let sink = Encoder::fastest(self.compression, Vec::new());
        let content = encode(format_of(self.compression), sink, &events)?;
        let size = self.store.put(&name, self.body(content)).await?.object.size;
        let keys = events
            .into_iter()
            .try_fold(ChangedKeys::default(), ChangedKeys::with);
        if let Some(keys) = keys.filter(|_| name.is_packed) {
            self.index.add(name.to_string(), size, keys);
            self.indexed_from.get_or_insert(first);
        }
        let is_due = self.index.deltas() == DELTAS_PER_INDEX || self.index.is_full();
        if let Some(from) = self.indexed_from.take_if(|_| is_due) {
            let sink = Encoder::new(Compression::Zstd, Vec::new(), 1);
            let content = mem::take(&mut self.index).write(sink)?.finish()?;
            let spanned = SnapshotName::packed_delta(from, last, time);
            self.store.put_index(&spanned, self.body(content)).await?;
        }
        Ok(size)
    }

    fn body(&self, content: Vec<u8>) -> Body {
        let metadata = self.metadata.clone();
        Body::from_bytes(content).with_metadata(|| metadata)
    }
}

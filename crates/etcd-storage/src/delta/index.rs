//! An index says which keys have changed in each of some deltas, so that a reader can skip the others. docs/reference/snapshots.md
//! describes the format.

use std::{
    collections::{BTreeMap, HashSet},
    io::{self, Read, Write},
    mem,
};

use prost::Message;

use super::{
    error::Error,
    event::Event,
    messages::{Messages, write_message},
    output::Output,
};
use crate::checksum::ChecksummedReader;

const MAGIC: &[u8] = b"\0INDEX\0\x01";
/// An index is full with this many deltas, or with keys that take this much memory.
const MAX_DELTAS: usize = 4096;
const FULL_AT_BYTES: usize = 8 << 20;
/// The keys of a delta may take this much memory. A delta with more isn't indexed.
const MAX_DELTA_BYTES: usize = 4 << 20;
/// About the memory that a key takes in a collection, beside its own bytes.
const KEY_OVERHEAD: usize = 96;
const MAX_HEAD_BYTES: usize = 128 * MAX_DELTAS;
const MAX_ENTRY_BYTES: usize = MAX_DELTA_BYTES + 4 * MAX_DELTAS;

#[derive(Message)]
struct Head {
    #[prost(message, repeated, tag = "1")]
    deltas: Vec<IndexedDelta>,
}

/// A delta, identified by what a listing shows.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct IndexedDelta {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(uint64, tag = "2")]
    pub size: u64,
    /// The keys that it creates, less those that it deletes.
    #[prost(sint64, optional, tag = "3")]
    pub new_keys: Option<i64>,
}

#[derive(Message)]
struct Entry {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    /// The positions of the deltas that change the key, each as the difference from the one before.
    #[prost(uint32, repeated, tag = "2")]
    steps: Vec<u32>,
}

/// The keys that one delta changes.
#[derive(Debug, Default)]
pub struct ChangedKeys {
    keys: HashSet<Vec<u8>>,
    new_keys: i64,
    bytes: usize,
}

impl ChangedKeys {
    /// `None` once there are too many keys.
    pub fn with(mut self, event: Event) -> Option<Self> {
        self.new_keys += event.new_keys();
        let bytes = event.key.len() + KEY_OVERHEAD;
        if self.keys.insert(event.key) {
            self.bytes += bytes;
        }
        (self.bytes <= MAX_DELTA_BYTES).then_some(self)
    }
}

/// Collects an index in memory. It has to be written when it [is full](Self::is_full).
#[derive(Debug, Default)]
pub struct Builder {
    deltas: Vec<IndexedDelta>,
    positions: BTreeMap<Vec<u8>, Vec<u16>>,
    bytes: usize,
}

impl Builder {
    pub fn add(&mut self, name: String, size: u64, changed: ChangedKeys) {
        let Ok(position) = u16::try_from(self.deltas.len()) else {
            return;
        };
        let new_keys = Some(changed.new_keys);
        self.deltas.push(IndexedDelta { name, size, new_keys });
        for key in changed.keys {
            let bytes = key.len() + KEY_OVERHEAD;
            let positions = self.positions.entry(key).or_default();
            self.bytes += if positions.is_empty() {
                bytes
            } else {
                size_of::<u16>()
            };
            positions.push(position);
        }
    }

    pub fn deltas(&self) -> usize {
        self.deltas.len()
    }

    pub fn is_full(&self) -> bool {
        self.deltas.len() >= MAX_DELTAS || self.bytes >= FULL_AT_BYTES
    }

    /// Writes the uncompressed bytes, and returns the sink.
    pub fn write<W: Write>(self, sink: W) -> io::Result<W> {
        let mut output = Output::new(sink);
        output.buffer.extend_from_slice(MAGIC);
        write_message(&Head { deltas: self.deltas }, &mut output)?;
        for (key, positions) in self.positions {
            let mut before = 0;
            let step = |position| u32::from(position - mem::replace(&mut before, position));
            let steps = positions.into_iter().map(step).collect();
            write_message(&Entry { key, steps }, &mut output)?;
        }
        Ok(output.finish()?.0)
    }
}

/// Reads an uncompressed index, and returns those of its deltas that change no selected key.
pub fn unaffected(
    source: impl Read,
    is_selected: impl Fn(&[u8]) -> bool,
) -> Result<Vec<IndexedDelta>, Error> {
    let mut messages = Messages(ChecksummedReader::new(source));
    messages.expect(MAGIC)?;
    let head: Head = messages.read(MAX_HEAD_BYTES)?;
    let mut deltas: Vec<_> = head.deltas.into_iter().map(Some).collect();
    while messages.has_next()? {
        let Entry { key, steps } = messages.read(MAX_ENTRY_BYTES)?;
        if !is_selected(&key) {
            continue;
        }
        let mut position = 0_usize;
        for step in steps {
            position = position.saturating_add(step as usize);
            *deltas
                .get_mut(position)
                .ok_or_else(|| messages.malformed("unknown delta in an index"))? = None;
        }
    }
    messages.0.verify()?;
    Ok(deltas.into_iter().flatten().collect())
}

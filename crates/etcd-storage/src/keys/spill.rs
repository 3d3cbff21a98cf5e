//! A sorted map that may be larger than memory. Whenever it is full it goes to a temporary file as a run, and the runs are
//! merged while the map is read. A key that is rewritten often takes space once in each run.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap, binary_heap::PeekMut, btree_map},
    fs::File,
    io::{self, BufRead as _, BufReader, BufWriter, Read as _, Seek as _, Write as _},
    marker::PhantomData,
    mem,
};

use super::scratch::Scratch;
use crate::assemble::Error;

const MEMORY_BYTES: usize = 16 << 20;
/// Bytes that are read ahead of each run: 8 MiB for values of 8 GiB.
const READ_AHEAD: usize = 16 << 10;
const WRITE_BUFFER: usize = 256 << 10;

/// What is known about a key from a part of its history.
pub(super) trait Summary: prost::Message + Default {
    /// Adds the part that follows.
    fn append(&mut self, newer: Self);
}

pub(super) struct SpillMap<'a, V> {
    scratch: &'a Scratch<'a>,
    memory: BTreeMap<Vec<u8>, V>,
    /// About how much `memory` takes.
    bytes: usize,
    max_bytes: usize,
    runs: Vec<BufReader<File>>,
}

impl<'a, V: Summary> SpillMap<'a, V> {
    pub(super) fn new(scratch: &'a Scratch<'a>) -> Self {
        Self {
            scratch,
            memory: BTreeMap::new(),
            bytes: 0,
            max_bytes: MEMORY_BYTES,
            runs: Vec::new(),
        }
    }

    pub(super) fn append(&mut self, key: &[u8], newer: V) -> io::Result<()> {
        let summary = match self.memory.entry(key.to_vec()) {
            btree_map::Entry::Occupied(known) => {
                let summary = known.into_mut();
                self.bytes -= summary.encoded_len();
                summary.append(newer);
                summary
            }
            btree_map::Entry::Vacant(place) => {
                // The nodes of the tree are half full at worst.
                self.bytes += key.len() + 2 * size_of::<(Vec<u8>, V)>();
                place.insert(newer)
            }
        };
        self.bytes += summary.encoded_len();
        if self.bytes > self.max_bytes {
            self.spill()?;
        }
        Ok(())
    }

    fn spill(&mut self) -> io::Result<()> {
        let mut out = BufWriter::with_capacity(WRITE_BUFFER, self.scratch.file(self.bytes as u64)?);
        let mut encoded = Vec::new();
        for (key, summary) in mem::take(&mut self.memory) {
            encoded.clear();
            summary.encode(&mut encoded).map_err(io::Error::other)?;
            write_field(&mut out, &key)?;
            write_field(&mut out, &encoded)?;
        }
        self.runs
            .push(BufReader::with_capacity(READ_AHEAD, out.into_inner()?));
        self.bytes = 0;
        Ok(())
    }

    pub(super) fn into_sorted(mut self) -> Result<Sorted<V>, Error> {
        if !self.memory.is_empty() {
            self.spill().map_err(self.scratch.error())?;
        }
        let mut sorted = Sorted {
            runs: self.runs,
            heads: BinaryHeap::new(),
            encoded: Vec::new(),
            summaries: PhantomData,
        };
        sorted.rewind().map_err(self.scratch.error())?;
        Ok(sorted)
    }
}

/// The entries of a map in the order of their keys.
#[derive(Debug)]
pub(super) struct Sorted<V> {
    runs: Vec<BufReader<File>>,
    /// The next key of each run. Its summary may be large, and is read only when it is due.
    heads: BinaryHeap<Reverse<(Vec<u8>, usize)>>,
    /// The summary that was read last. It keeps its capacity for the next one.
    encoded: Vec<u8>,
    summaries: PhantomData<V>,
}

impl<V: Summary> Sorted<V> {
    pub(super) fn rewind(&mut self) -> io::Result<()> {
        self.heads.clear();
        for (index, run) in self.runs.iter_mut().enumerate() {
            run.rewind()?;
            self.heads.extend(read_key(run)?.map(|key| Reverse((key, index))));
        }
        Ok(())
    }

    fn merge_next(&mut self) -> io::Result<Option<(Vec<u8>, V)>> {
        let Some(Reverse((key, index))) = self.heads.pop() else {
            return Ok(None);
        };
        let mut summary = self.take_summary(index)?;
        while let Some(index) = self.pop_head(&key) {
            summary.append(self.take_summary(index)?);
        }
        Ok(Some((key, summary)))
    }

    /// The oldest run that is at this key.
    fn pop_head(&mut self, key: &[u8]) -> Option<usize> {
        let head = self.heads.peek_mut().filter(|head| head.0.0 == key)?;
        Some(PeekMut::pop(head).0.1)
    }

    fn take_summary(&mut self, index: usize) -> io::Result<V> {
        let run = &mut self.runs[index];
        read_field(run, &mut self.encoded)?;
        let summary = V::decode(self.encoded.as_slice()).map_err(io::Error::other)?;
        self.heads.extend(read_key(run)?.map(|key| Reverse((key, index))));
        Ok(summary)
    }
}

impl<V: Summary> Iterator for Sorted<V> {
    type Item = io::Result<(Vec<u8>, V)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.merge_next().transpose()
    }
}

fn write_field(run: &mut BufWriter<File>, field: &[u8]) -> io::Result<()> {
    let len = u32::try_from(field.len()).map_err(io::Error::other)?;
    run.write_all(&len.to_le_bytes())?;
    run.write_all(field)
}

fn read_key(run: &mut BufReader<File>) -> io::Result<Option<Vec<u8>>> {
    if run.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut key = Vec::new();
    read_field(run, &mut key)?;
    Ok(Some(key))
}

/// Replaces the contents of `field`.
fn read_field(run: &mut BufReader<File>, field: &mut Vec<u8>) -> io::Result<()> {
    let mut len = [0; 4];
    run.read_exact(&mut len)?;
    field.resize(u32::from_le_bytes(len) as usize, 0);
    run.read_exact(field)
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::keys::{Options, Selection};

    impl Summary for Vec<u8> {
        fn append(&mut self, newer: Self) {
            self.extend(newer);
        }
    }

    proptest! {
        #[test]
        fn the_size_of_the_memory_makes_no_difference(
            parts in vec((vec(0_u8..3, 0..4), vec(any::<u8>(), 0..9)), 0..200),
            max_bytes in 0_usize..4000,
        ) {
            let options = Options::new(Selection::Prefix(Vec::new()), std::env::temp_dir());
            let scratch = Scratch::new(&options);
            let mut map = SpillMap { max_bytes, ..SpillMap::new(&scratch) };
            let mut expected = BTreeMap::<_, Vec<u8>>::new();
            for (key, part) in parts {
                map.append(&key, part.clone())?;
                expected.entry(key).or_default().extend(part);
            }
            let (mut sorted, expected) = (map.into_sorted()?, Vec::from_iter(expected));
            sorted.next();
            sorted.rewind()?;
            prop_assert_eq!(sorted.collect::<io::Result<Vec<_>>>()?, expected);
        }
    }
}

//! Finds the records that a compaction keeps: of every key the newest one, unless it is a tombstone. (etcd's
//! `treeIndex.Compact` returns the same set, `keep`.)
//!
//! Keys are stored as hashes, and sorted in runs of a fixed size. Runs go to unlinked temporary files, which are
//! merged whenever they have doubled, so that they grow with the live keys and not with the history. The result
//! takes one bit of memory for each record.

use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    fs::File,
    io::{self, BufReader, BufWriter, Read, Seek, Write},
    mem,
    path::PathBuf,
};

use crate::key_hash::{KeyHash, KeyHasher};

/// Entries that are sorted in memory: 16 MiB.
const RUN_LEN: usize = 1 << 19;

/// Length of an entry in a file: the hash, then the ordinal with the flag in its lowest bit.
const ENTRY: usize = 24;

/// Bytes that are read ahead of each run. 30 million records make runs for about 4 MiB.
const READ_AHEAD: usize = 64 << 10;

/// A record. The derived order is that by key, then by age.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    key: KeyHash,
    /// Index among all records.
    ordinal: u64,
    deleted: bool,
}

/// The records that stay, by their ordinals.
#[derive(Debug)]
pub(crate) struct KeepIndex {
    bits: Vec<u64>,
    pub(crate) count: u64,
}

impl KeepIndex {
    pub(crate) fn contains(&self, ordinal: u64) -> bool {
        let word = usize::try_from(ordinal / 64)
            .ok()
            .and_then(|word| self.bits.get(word));
        word.is_some_and(|word| word >> (ordinal % 64) & 1 == 1)
    }

    fn insert(&mut self, ordinal: u64) {
        if let Some(word) = usize::try_from(ordinal / 64)
            .ok()
            .and_then(|word| self.bits.get_mut(word))
        {
            *word |= 1 << (ordinal % 64);
            self.count += 1;
        }
    }
}

/// Takes all records in the order of their revisions.
pub(crate) struct KeepIndexBuilder {
    temp_dir: PathBuf,
    hasher: KeyHasher,
    run_len: usize,
    /// The run that is being filled.
    run: Vec<Entry>,
    /// Sorted runs in temporary files.
    spilled: Vec<File>,
    /// Entries in those files, and how many the last merge has left.
    spilled_len: usize,
    merged_len: usize,
    count: u64,
}

impl KeepIndexBuilder {
    pub(crate) fn new(temp_dir: PathBuf) -> Self {
        Self::with_run_len(temp_dir, RUN_LEN)
    }

    fn with_run_len(temp_dir: PathBuf, run_len: usize) -> Self {
        Self {
            temp_dir,
            hasher: KeyHasher::default(),
            run_len,
            run: Vec::new(),
            spilled: Vec::new(),
            spilled_len: 0,
            merged_len: 0,
            count: 0,
        }
    }

    /// Adds the next record. If it is `deleted` and the newest of its key, no record of that key is kept.
    pub(crate) fn add(&mut self, key: &[u8], deleted: bool) -> io::Result<()> {
        self.run.push(Entry {
            key: self.hasher.hash(key),
            ordinal: self.count,
            deleted,
        });
        self.count += 1;
        if self.run.len() < self.run_len {
            return Ok(());
        }
        self.sort();
        // Many versions of few keys leave room in the run: it is spilled only when more than half of it is
        // left.
        if self.run.len() > self.run_len / 2 {
            self.spill()?;
        }
        if self.spilled_len > 2 * self.merged_len.max(self.run_len) {
            self.merge_spilled()?;
        }
        Ok(())
    }

    /// Sorts the run and drops all but the newest record of each key.
    fn sort(&mut self) {
        self.run
            .sort_unstable_by_key(|entry| (entry.key, Reverse(entry.ordinal)));
        self.run.dedup_by_key(|entry| entry.key);
        if self.spilled.is_empty() {
            // No older record is left for a tombstone to hide.
            self.run.retain(|entry| !entry.deleted);
        }
    }

    fn spill(&mut self) -> io::Result<()> {
        let mut out = BufWriter::new(tempfile::tempfile_in(&self.temp_dir)?);
        self.spilled_len += self.run.len();
        for entry in self.run.drain(..) {
            write_entry(&mut out, entry)?;
        }
        self.add_spilled(out)
    }

    fn merge_spilled(&mut self) -> io::Result<()> {
        let mut out = BufWriter::new(tempfile::tempfile_in(&self.temp_dir)?);
        let mut len = 0;
        merge(mem::take(&mut self.spilled), &mut |entry| {
            len += 1;
            write_entry(&mut out, entry)
        })?;
        (self.spilled_len, self.merged_len) = (len, len);
        self.add_spilled(out)
    }

    fn add_spilled(&mut self, out: BufWriter<File>) -> io::Result<()> {
        let mut file = out.into_inner()?;
        file.rewind()?;
        self.spilled.push(file);
        Ok(())
    }

    pub(crate) fn finish(mut self) -> io::Result<KeepIndex> {
        let words = usize::try_from(self.count.div_ceil(64)).map_err(io::Error::other)?;
        let mut keep = KeepIndex {
            bits: vec![0; words],
            count: 0,
        };
        self.sort();
        if self.spilled.is_empty() {
            for entry in &self.run {
                keep.insert(entry.ordinal);
            }
            return Ok(keep);
        }
        self.spill()?;
        self.run = Vec::new();
        merge(self.spilled, &mut |entry| {
            keep.insert(entry.ordinal);
            Ok(())
        })?;
        Ok(keep)
    }
}

/// Calls `keep` with the newest entry of each live key, in the order of keys.
fn merge(runs: Vec<File>, keep: &mut dyn FnMut(Entry) -> io::Result<()>) -> io::Result<()> {
    let mut runs: Vec<_> = runs
        .into_iter()
        .map(|run| BufReader::with_capacity(READ_AHEAD, run))
        .collect();
    let mut heads = BinaryHeap::new();
    for (index, run) in runs.iter_mut().enumerate() {
        heads.extend(read_entry(run)?.map(|entry| Reverse((entry, index))));
    }
    // The entries of a key come from the oldest to the newest, so the last one before another key counts.
    let mut newest: Option<Entry> = None;
    while let Some(Reverse((entry, index))) = heads.pop() {
        if let Some(previous) = newest.filter(|previous| previous.key != entry.key && !previous.deleted) {
            keep(previous)?;
        }
        newest = Some(entry);
        heads.extend(read_entry(&mut runs[index])?.map(|entry| Reverse((entry, index))));
    }
    if let Some(last) = newest.filter(|last| !last.deleted) {
        keep(last)?;
    }
    Ok(())
}

fn write_entry(run: &mut impl Write, entry: Entry) -> io::Result<()> {
    run.write_all(&entry.key.to_le_bytes())?;
    run.write_all(&(entry.ordinal << 1 | u64::from(entry.deleted)).to_le_bytes())
}

fn read_entry(run: &mut impl Read) -> io::Result<Option<Entry>> {
    let mut bytes = [0; ENTRY];
    match run.read_exact(&mut bytes) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error),
    }
    let (key, rest) = bytes.split_at(16);
    let key = key.first_chunk().copied().map_or(0, KeyHash::from_le_bytes);
    let rest = rest.first_chunk().copied().map_or(0, u64::from_le_bytes);
    Ok(Some(Entry {
        key,
        ordinal: rest >> 1,
        deleted: rest & 1 == 1,
    }))
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn temporary_files_grow_with_the_live_keys_and_not_with_the_history() {
        let dir = tempfile::tempdir().unwrap();
        let mut builder = KeepIndexBuilder::with_run_len(dir.path().to_owned(), 16);
        for key in 0_u32..2000 {
            builder.add(&(key + 100).to_be_bytes(), false).unwrap();
            builder.add(&key.to_be_bytes(), true).unwrap();
            let bytes: u64 = builder
                .spilled
                .iter()
                .map(|run| run.metadata().unwrap().len())
                .sum();
            assert!(bytes <= 2 * 101 * ENTRY as u64, "{bytes} bytes at key {key}");
        }
        assert_eq!(builder.finish().unwrap().count, 100);
    }

    proptest! {
        /// With one run in memory as with many in files.
        #[test]
        fn keeps_the_newest_record_of_each_live_key(
            records in proptest::collection::vec((0_u8..40, any::<bool>()), 0..300),
            run_len in prop_oneof![Just(4_usize), Just(17), Just(1000)],
        ) {
            let dir = tempfile::tempdir().unwrap();
            let mut builder = KeepIndexBuilder::with_run_len(dir.path().to_owned(), run_len);
            let mut newest = HashMap::new();
            for (ordinal, (key, deleted)) in (0_u64..).zip(&records) {
                builder.add(&[*key], *deleted).unwrap();
                newest.insert(*key, (ordinal, *deleted));
            }
            let keep = builder.finish().unwrap();
            for (ordinal, (key, _)) in (0_u64..).zip(&records) {
                prop_assert_eq!(keep.contains(ordinal), newest[key] == (ordinal, false));
            }
            prop_assert_eq!(keep.count, newest.values().filter(|(_, deleted)| !deleted).count() as u64);
        }
    }
}

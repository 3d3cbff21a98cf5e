//! The keys at a point, and how those at two points differ.

use std::{cmp::Ordering, collections::HashMap, fmt, fs::File, io, iter, os::unix::fs::FileExt as _};

use super::{
    Options,
    scratch::Scratch,
    spill::{Sorted, SpillMap, Summary},
};
use crate::{
    assemble::{Change, Error, OnProgress},
    object::{Chain, RestoreTarget},
};

/// What etcd answers for a key.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct Version {
    #[prost(bytes = "vec", tag = "1")]
    pub value: Vec<u8>,
    #[prost(int64, tag = "2")]
    pub create_revision: i64,
    #[prost(int64, tag = "3")]
    pub mod_revision: i64,
    /// Number of puts since the key was created.
    #[prost(int64, tag = "4")]
    pub version: i64,
    /// 0 for none.
    #[prost(int64, tag = "5")]
    pub lease: i64,
    #[prost(bool, tag = "6")]
    is_deletion: bool,
}

/// Leaves out the value, which must not reach a log.
impl fmt::Debug for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Version")
            .field("mod_revision", &self.mod_revision)
            .finish_non_exhaustive()
    }
}

/// The last changes of a key up to a mark, and after it.
#[derive(prost::Message)]
struct LastChanges {
    #[prost(message, optional, tag = "1")]
    earlier: Option<Version>,
    #[prost(message, optional, tag = "2")]
    later: Option<Version>,
}

impl LastChanges {
    fn of(change: &Change<'_>) -> Self {
        let record = change.record;
        let version = Some(Version {
            value: record.value.to_vec(),
            create_revision: record.create_revision,
            mod_revision: record.mod_revision,
            version: record.version,
            lease: record.lease,
            is_deletion: change.is_deletion,
        });
        let (earlier, later) = if change.is_after_mark {
            (None, version)
        } else {
            (version, None)
        };
        Self { earlier, later }
    }
}

impl Summary for LastChanges {
    fn append(&mut self, newer: Self) {
        self.earlier = newer.earlier.or_else(|| self.earlier.take());
        self.later = newer.later.or_else(|| self.later.take());
    }
}

fn live(version: Option<Version>) -> Option<Version> {
    version.filter(|version| !version.is_deletion)
}

/// Also returns the revisions of the two points.
fn last_changes(
    chain: &Chain,
    points: [RestoreTarget; 2],
    options: &Options,
    on_progress: OnProgress<'_>,
) -> Result<(Sorted<LastChanges>, [i64; 2]), Error> {
    let scratch = Scratch::new(options);
    let mut map = SpillMap::new(&scratch);
    let scanned = scratch.scan(chain, points, on_progress, |change| {
        map.append(change.record.key, LastChanges::of(&change))
    })?;
    Ok((map.into_sorted()?, [scanned.mark, scanned.revision]))
}

/// The keys that exist at a revision, in ascending order.
#[derive(Debug)]
pub struct Keys {
    sorted: Sorted<LastChanges>,
    revision: i64,
}

/// The selected keys as a restore to `target` has them.
pub fn state(
    chain: &Chain,
    target: RestoreTarget,
    options: &Options,
    on_progress: OnProgress<'_>,
) -> Result<Keys, Error> {
    let (sorted, [_, revision]) = last_changes(chain, [RestoreTarget::Latest, target], options, on_progress)?;
    Ok(Keys { sorted, revision })
}

impl Keys {
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Goes back to the first key.
    pub fn rewind(&mut self) -> io::Result<()> {
        self.sorted.rewind()
    }

    /// Copies the values of the wanted keys, which have about so many `bytes`, so that they can be read in any order.
    pub fn keep(
        mut self,
        options: &Options,
        bytes: u64,
        mut is_wanted: impl FnMut(&[u8], &Version) -> bool,
    ) -> Result<Values, Error> {
        let scratch = Scratch::new(options);
        let mut copy = || {
            let (file, mut places, mut end) = (scratch.file(bytes)?, HashMap::new(), 0);
            self.rewind()?;
            for entry in &mut self {
                let (key, version) = entry?;
                if is_wanted(&key, &version) {
                    file.write_all_at(&version.value, end)?;
                    places.insert(key, (end, version.value.len()));
                    end += version.value.len() as u64;
                }
            }
            Ok(Values { file, places })
        };
        copy().map_err(scratch.error())
    }
}

impl Iterator for Keys {
    type Item = io::Result<(Vec<u8>, Version)>;

    fn next(&mut self) -> Option<Self::Item> {
        let of_entry = |(key, last): (Vec<u8>, LastChanges)| Some((key, live(last.earlier)?));
        self.sorted.find_map(|entry| entry.map(of_entry).transpose())
    }
}

/// The values of some keys, in a temporary file.
#[derive(Debug)]
pub struct Values {
    file: File,
    /// The offset and the length of each value.
    places: HashMap<Vec<u8>, (u64, usize)>,
}

impl Values {
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.places.keys().map(Vec::as_slice)
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.places.contains_key(key)
    }

    pub fn get(&self, key: &[u8]) -> io::Result<Vec<u8>> {
        let (offset, length) = self.places.get(key).ok_or(io::ErrorKind::NotFound)?;
        let mut value = vec![0; *length];
        self.file.read_exact_at(&mut value, *offset)?;
        Ok(value)
    }
}

/// A key that exists in only one of two states, or has two values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    pub key: Vec<u8>,
    pub from: Option<Version>,
    pub to: Option<Version>,
}

/// The differences between two states, in the order of their keys.
pub struct Differences {
    /// Of the two states.
    pub revisions: [i64; 2],
    /// They may have one value in both.
    candidates: Box<dyn Iterator<Item = io::Result<Difference>> + Send>,
}

/// Compares two states of one chain. `from` must not lie after `to`.
pub fn differences(
    chain: &Chain,
    [from, to]: [RestoreTarget; 2],
    options: &Options,
    on_progress: OnProgress<'_>,
) -> Result<Differences, Error> {
    let (sorted, revisions) = last_changes(chain, [from, to], options, on_progress)?;
    let changed = sorted.filter(|entry| !matches!(entry, Ok((_, LastChanges { later: None, .. }))));
    let candidates = changed.map(|entry| {
        entry.map(|(key, last)| Difference {
            key,
            from: live(last.earlier),
            to: live(last.later),
        })
    });
    Ok(Differences {
        revisions,
        candidates: Box::new(candidates),
    })
}

impl Differences {
    /// Compares any two states, even those of different clusters.
    pub fn between(from: Keys, to: Keys) -> Self {
        let revisions = [from.revision, to.revision];
        let (mut from, mut to) = (from.peekable(), to.peekable());
        let mut next = move || {
            let order = match (from.peek(), to.peek()) {
                (Some(Ok((one, _))), Some(Ok((other, _)))) => one.cmp(other),
                (Some(Ok(_)), None) => Ordering::Less,
                (None, Some(Ok(_))) => Ordering::Greater,
                // Takes from both, and so returns an error of either.
                _ => Ordering::Equal,
            };
            let (one, from) = from.next_if(|_| order.is_le()).transpose()?.unzip();
            let (other, to) = to.next_if(|_| order.is_ge()).transpose()?.unzip();
            Ok(one.or(other).map(|key| Difference { key, from, to }))
        };
        Self {
            revisions,
            candidates: Box::new(iter::from_fn(move || next().transpose())),
        }
    }
}

impl Iterator for Differences {
    type Item = io::Result<Difference>;

    fn next(&mut self) -> Option<Self::Item> {
        let is_same = |Difference { from, to, .. }: &Difference| {
            from.as_ref().map(|from| &from.value) == to.as_ref().map(|to| &to.value)
        };
        self.candidates
            .find(|candidate| !candidate.as_ref().is_ok_and(is_same))
    }
}

impl fmt::Debug for Differences {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Differences")
            .field("revisions", &self.revisions)
            .finish_non_exhaustive()
    }
}

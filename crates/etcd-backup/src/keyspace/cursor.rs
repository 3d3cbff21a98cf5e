//! Divides the keyspace into ranges that are cheap to read. Pure.
//!
//! Whatever the limit of a read, etcd counts all keys of its range, and may hold up writes meanwhile. So pages that all reach to
//! the end of the keyspace take quadratic time. Here a range ends with a prefix of its start, whose length follows the counts.

/// Counting this many keys costs etcd about as much as reading a page.
const CHEAP_COUNT: i64 = 1024;
/// Bounds the number of empty ranges after keys with a long common prefix.
const MAX_PREFIX_BITS: usize = 8 * 512;

/// The next range to read: the keys from `start` on that share its first `prefix_bits`.
#[derive(Debug)]
pub struct Cursor {
    pub start: Vec<u8>,
    prefix_bits: usize,
}

impl Cursor {
    pub fn at(start: Vec<u8>) -> Self {
        Self {
            start,
            prefix_bits: 0,
        }
    }

    /// The first key after the range. `None` if the range reaches to the end of the keyspace.
    pub fn end(&self) -> Option<Vec<u8>> {
        let mut end = self.start.clone();
        end.resize(self.prefix_bits.div_ceil(8), 0);
        if let Some(partial) = end.get_mut(self.prefix_bits / 8) {
            *partial |= u8::MAX >> (self.prefix_bits % 8);
        }
        end.truncate(end.iter().rposition(|byte| *byte < u8::MAX)? + 1);
        *end.last_mut()? += 1;
        Some(end)
    }

    /// The first key after all that have a prefix. `None` if those reach to the end of the keyspace.
    pub fn end_of(prefix: &[u8]) -> Option<Vec<u8>> {
        let (start, prefix_bits) = (prefix.to_vec(), 8 * prefix.len());
        Self { start, prefix_bits }.end()
    }

    /// After a page from `first` to `last`, which had only some of the range's `count` keys.
    #[must_use]
    pub fn after_page(&self, first: &[u8], last: &[u8], count: i64) -> Self {
        let mut prefix_bits = self.prefix_bits;
        if count > CHEAP_COUNT {
            let common = first.iter().zip(last).take_while(|(a, b)| a == b).count();
            prefix_bits = (prefix_bits + 1).max(8 * common).min(MAX_PREFIX_BITS);
        }
        Self {
            start: [last, &[0]].concat(),
            prefix_bits,
        }
    }

    /// After a page with all `count` keys of the range. `None` at the end of the keyspace.
    pub fn after_range(&self, count: i64) -> Option<Self> {
        Some(Self {
            start: self.end()?,
            prefix_bits: self.prefix_bits.saturating_sub(if count == 0 { 4 } else { 1 }),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::MAX_PAGE_KEYS;

    fn check(key: impl Fn(u32) -> Vec<u8>) {
        for total in [10_000, 100_000] {
            let mut keys: Vec<_> = (0..total).map(&key).chain([vec![0], vec![u8::MAX; 9]]).collect();
            keys.sort();
            let position = |bound: &Vec<u8>| keys.partition_point(|key| key < bound);
            let (mut read, mut counted, mut requests) = (0, 0, 0);
            let mut next = Some(Cursor::at(vec![0]));
            while let Some(cursor) = next {
                assert_eq!(position(&cursor.start), read);
                let range = &keys[read..cursor.end().as_ref().map_or(keys.len(), position)];
                let count = range.len().try_into().unwrap();
                next = if range.len() > MAX_PAGE_KEYS {
                    Some(cursor.after_page(&range[0], &range[MAX_PAGE_KEYS - 1], count))
                } else {
                    cursor.after_range(count)
                };
                read += range.len().min(MAX_PAGE_KEYS);
                counted += range.len();
                requests += 1;
            }
            assert_eq!(read, keys.len());
            assert!(
                counted < 30 * read && requests < read / 8,
                "{counted} counted in {requests} requests for {read}"
            );
        }
    }

    #[test]
    fn each_key_is_read_once_and_counted_a_few_times() {
        let scattered = |n: u32| n.wrapping_mul(2_654_435_761);
        check(|n| format!("/registry/pods/{n}").into());
        check(|n| {
            format!(
                "/registry/{}/ns-{}/a-long-name-of-a-deployment-{:x}",
                n % 7,
                n / 700,
                scattered(n)
            )
            .into()
        });
        check(|n| n.to_be_bytes().into());
        check(|n| (!n).to_be_bytes().into());
        check(|n| scattered(n).to_be_bytes().into());
    }
}

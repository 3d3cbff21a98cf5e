//! Finds the leases that a restored database needs beside those of the base.
//!
//! A delta doesn't say when a lease was granted or revoked. A lease is needed if a key is attached to it at
//! the end of the chain. Its TTL is in the events that attach keys to it, unless etcd-backup-restore wrote them.
//! A full snapshot has the leases of its last revision, so a key of an earlier one may lack its lease too.
//! etcd would keep such a key forever.

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::key_hash::{KeyHash, KeyHasher};

/// TTL in seconds of a lease whose own is in no snapshot. It frees an abandoned lock soon, and outlasts the 20
/// seconds after which a session of etcd's client renews its lease by default.
pub const ASSUMED_LEASE_TTL: i64 = 30;

/// Keys with new leases that are tracked, in 8 MiB. If there are more, every new lease counts as needed; the worst of
/// that is a lease without keys, which expires.
const MAX_KEYS: usize = 200_000;

/// Ids of leases without a known TTL that are reported.
const MAX_REPORTED: usize = 1000;

/// TTLs in seconds, by the ids of the leases.
pub(super) type LeaseTtls = BTreeMap<i64, i64>;

/// The leases of a restored database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseReport {
    /// Leases of the base, which are all kept.
    pub kept: u64,
    /// Leases that were created from the events of the deltas.
    pub created: u64,
    /// Leases that keys are attached to, but whose TTL is unknown. A restore gives them [`ASSUMED_LEASE_TTL`].
    /// At most 1000 ids are listed.
    pub unknown: Vec<i64>,
    /// Number of such leases.
    pub unknown_count: u64,
}

impl LeaseReport {
    /// What the user of a restored cluster should know about its leases.
    pub fn warning(&self) -> Option<String> {
        let count = self.unknown_count;
        (count > 0).then(|| {
            format!(
                "no snapshot records the TTL of {count} of the leases, so the attached keys expire \
                 {ASSUMED_LEASE_TTL} s after etcd starts, unless clients renew the leases"
            )
        })
    }
}

/// What becomes of a needed lease whose TTL is in no snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum UnknownTtl {
    /// The user has chosen this TTL.
    Given(i64),
    /// The lease gets [`ASSUMED_LEASE_TTL`], and is reported.
    Assumed,
    /// The lease is only reported. A guess in a snapshot would pass for a fact when that is restored.
    LeftOpen,
}

/// Follows which keys are attached to which leases.
pub(super) struct LeaseTracker {
    in_base: HashSet<i64>,
    new: HashMap<i64, NewLease>,
    /// New leases by the keys that are attached to them.
    keys: HashMap<KeyHash, i64>,
    hasher: KeyHasher,
    /// Whether all keys are tracked.
    exact: bool,
}

#[derive(Clone, Copy, Default)]
struct NewLease {
    /// In seconds.
    ttl: Option<i64>,
    /// Number of keys that are attached.
    keys: u64,
}

impl LeaseTracker {
    pub(super) fn new(in_base: HashSet<i64>) -> Self {
        Self {
            in_base,
            new: HashMap::new(),
            keys: HashMap::new(),
            hasher: KeyHasher::default(),
            exact: true,
        }
    }

    /// Takes the next record. `lease` is 0 for a tombstone, and for a key without a lease.
    pub(super) fn add(&mut self, key: &[u8], lease: i64, ttl: Option<i64>) {
        let lease = if lease == 0 || self.in_base.contains(&lease) {
            0
        } else {
            lease
        };
        if lease != 0 {
            let new = self.new.entry(lease).or_default();
            new.ttl = ttl.filter(|ttl| *ttl > 0).or(new.ttl);
        }
        if !self.exact || (lease == 0 && self.keys.is_empty()) {
            return;
        }
        let key = self.hasher.hash(key);
        let before = if lease == 0 {
            self.keys.remove(&key)
        } else {
            self.keys.insert(key, lease)
        };
        if let Some(before) = before.and_then(|before| self.new.get_mut(&before)) {
            before.keys -= 1;
        }
        if let Some(new) = self.new.get_mut(&lease) {
            new.keys += 1;
        }
        if self.keys.len() > MAX_KEYS {
            self.exact = false;
            self.keys = HashMap::new();
        }
    }

    /// The leases to create, with their TTLs in seconds, and the report.
    pub(super) fn finish(self, unknown_ttl: UnknownTtl) -> (LeaseTtls, LeaseReport) {
        let mut created = BTreeMap::new();
        let mut unknown = Vec::new();
        for (id, lease) in self.new {
            if self.exact && lease.keys == 0 {
                continue;
            }
            match (lease.ttl, unknown_ttl) {
                (Some(ttl), _) | (None, UnknownTtl::Given(ttl)) => drop(created.insert(id, ttl)),
                (None, _) => unknown.push(id),
            }
        }
        let (kept, created_count) = (self.in_base.len() as u64, created.len() as u64);
        if unknown_ttl == UnknownTtl::Assumed {
            created.extend(unknown.iter().map(|id| (*id, ASSUMED_LEASE_TTL)));
        }
        unknown.sort_unstable();
        let unknown_count = unknown.len() as u64;
        unknown.truncate(MAX_REPORTED);
        (
            created,
            LeaseReport {
                kept,
                created: created_count,
                unknown,
                unknown_count,
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn creates_only_leases_with_keys() {
        let mut leases = LeaseTracker::new(HashSet::from([1]));
        let events = [
            ("a", 1, None),
            ("b", 2, Some(20)),
            ("c", 3, Some(30)),
            ("d", 4, None),
            ("e", 5, Some(50)),
            ("f", 6, Some(60)),
            ("f", 6, None),
            ("c", 0, None),
            ("e", 0, None),
            ("b", 7, Some(70)),
            ("b", 2, None),
        ];
        for (key, lease, ttl) in events {
            leases.add(key.as_bytes(), lease, ttl);
        }
        let (created, report) = leases.finish(UnknownTtl::Assumed);
        assert_eq!(
            created,
            BTreeMap::from([(2, 20), (4, ASSUMED_LEASE_TTL), (6, 60)])
        );
        let unknown = vec![4];
        assert_eq!(
            report,
            LeaseReport {
                kept: 1,
                created: 2,
                unknown,
                unknown_count: 1
            }
        );
    }

    #[test]
    fn a_given_ttl_replaces_the_assumed_one() {
        let mut leases = LeaseTracker::new(HashSet::new());
        leases.add(b"a", 9, None);
        let (created, report) = leases.finish(UnknownTtl::Given(300));
        assert_eq!(created, BTreeMap::from([(9, 300)]));
        assert_eq!(
            report,
            LeaseReport {
                created: 1,
                ..LeaseReport::default()
            }
        );
    }

    /// When there are too many keys to track, no lease may be left out.
    #[test]
    fn creates_every_lease_if_there_are_too_many_keys() {
        let mut leases = LeaseTracker::new(HashSet::new());
        for key in 0..=MAX_KEYS {
            leases.add(&key.to_be_bytes(), 1, Some(10));
        }
        leases.add(b"x", 2, Some(20));
        leases.add(b"x", 0, None);
        assert_eq!(
            leases.finish(UnknownTtl::Assumed).0,
            BTreeMap::from([(1, 10), (2, 20)])
        );
    }
}

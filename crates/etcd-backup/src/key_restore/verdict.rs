//! Decides what happens to one key, given its state in the backups and in the cluster. This module does no I/O.

use crate::keys::Version;

/// The bytes of protobuf tags, lengths and the revision in one comparison and one put.
const OPERATION_OVERHEAD: usize = 40;

/// A key to decide about. It isn't `Debug`, so that its value can't get into a log.
pub(super) struct Entry {
    pub(super) key: Vec<u8>,
    /// The key as the backups have it. `None` if it didn't exist at the point.
    pub(super) stored: Option<Version>,
}

impl Entry {
    pub(super) fn value(&self) -> &[u8] {
        self.stored.as_ref().map_or(&[], |stored| &stored.value)
    }

    /// The ID of the key's lease in the backups, or 0.
    pub(super) fn lease(&self) -> i64 {
        self.stored.as_ref().map_or(0, |stored| stored.lease)
    }

    /// The bytes that the entry adds to a transaction, which has the key twice: in the guard and in the write.
    pub(super) fn request_bytes(&self) -> usize {
        2 * self.key.len() + self.value().len() + OPERATION_OVERHEAD
    }
}

/// How much of the present a restore gives up. The numbers are part of a consent's digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Only missing keys are written.
    Missing = 0,
    /// Keys with another value are written too.
    Overwrite = 1,
    /// Later keys are deleted too, and keys get their leases back if those still last.
    Exact = 2,
}

impl Mode {
    pub fn of_flags(overwrite: bool, exact: bool) -> Self {
        match (overwrite, exact) {
            (_, true) => Self::Exact,
            (true, false) => Self::Overwrite,
            (false, false) => Self::Missing,
        }
    }
}

/// What the user has asked for, and the revisions by which later writes are recognized.
#[derive(Debug, Clone, Copy)]
pub(super) struct KeyPolicy {
    pub(super) mode: Mode,
    /// The cluster's revision at the preview.
    pub(super) preview_revision: i64,
    /// The cluster's revision before the first attempt to write. A key that has received the stored value after this
    /// revision counts as written by the restore.
    pub(super) start_revision: i64,
}

/// A key as the cluster has it now.
#[derive(Debug, Clone, Copy)]
pub(super) struct LiveKey {
    /// Whether the key has the same value and lease as in the backups.
    pub(super) is_as_stored: bool,
    pub(super) has_lease: bool,
    pub(super) create_revision: i64,
    pub(super) mod_revision: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The key is missing, and is to be created.
    Create,
    /// The key has another value, and is to be overwritten if it still has this modification revision.
    Overwrite { mod_revision: i64 },
    /// The point lacks the key, so it is to be deleted if it still has this modification revision.
    Delete { mod_revision: i64 },
    /// The point lacks the key, and it has gone since it was listed.
    Deleted,
    /// An earlier attempt has created the key.
    Created,
    /// An earlier attempt has overwritten the key.
    Overwritten,
    /// The key already has the stored value.
    Identical,
    /// The key has another value, and the user hasn't asked to overwrite it.
    Different,
    /// The key has a lease in the backups or in the cluster, and is left alone.
    Leased,
    /// A client has written or deleted the key since the preview, so it is left alone.
    Changed,
}

impl Verdict {
    /// The modification revision that the key must still have when it is written, or `None` if it isn't to be written.
    /// etcd compares a missing key as revision 0.
    pub(super) fn expected_revision(self) -> Option<i64> {
        match self {
            Self::Create => Some(0),
            Self::Overwrite { mod_revision } | Self::Delete { mod_revision } => Some(mod_revision),
            _ => None,
        }
    }
}

impl KeyPolicy {
    /// Decides about a key that the point lacks. `found` is its state in the cluster.
    pub(super) fn decide_later(self, found: Option<LiveKey>) -> Verdict {
        match found {
            None => Verdict::Deleted,
            Some(found) if found.mod_revision > self.preview_revision => Verdict::Changed,
            Some(LiveKey { mod_revision, .. }) => Verdict::Delete { mod_revision },
        }
    }

    /// Decides about a key of the backups. `lacks_lease` says whether it had a lease that it can't get back, `found` is its
    /// state in the cluster, and `was_deleted` says whether a client has deleted it since the preview.
    pub(super) fn decide(self, lacks_lease: bool, found: Option<LiveKey>, was_deleted: bool) -> Verdict {
        // Without its lease, the key would never expire. Since it would be gone by now, one of that name is a later key.
        if lacks_lease {
            return match found {
                Some(_) if self.mode == Mode::Exact => self.decide_later(found),
                _ => Verdict::Leased,
            };
        }
        let Some(found) = found else {
            return if was_deleted {
                Verdict::Changed
            } else {
                Verdict::Create
            };
        };
        let (is_restored, overwrites) = (found.is_as_stored, self.mode != Mode::Missing);
        let is_recent = found.mod_revision > self.start_revision;
        // The first two cases recognize the writes of an earlier attempt, so that a retry reports the same counts.
        if is_restored && is_recent && found.create_revision == found.mod_revision {
            Verdict::Created
        } else if is_restored && is_recent && overwrites && found.create_revision <= self.preview_revision {
            Verdict::Overwritten
        } else if is_restored {
            Verdict::Identical
        } else if found.mod_revision > self.preview_revision {
            Verdict::Changed
        } else if found.has_lease && self.mode != Mode::Exact {
            Verdict::Leased
        } else if overwrites {
            Verdict::Overwrite {
                mod_revision: found.mod_revision,
            }
        } else {
            Verdict::Different
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Verdict::*, *};

    /// The verdicts without and with `overwrite`. The preview was at revision 10, and the first attempt began at 20.
    fn verdicts(had_lease: bool, found: Option<LiveKey>, was_deleted: bool) -> [Verdict; 2] {
        [Mode::Missing, Mode::Overwrite].map(|mode| policy(mode).decide(had_lease, found, was_deleted))
    }

    fn policy(mode: Mode) -> KeyPolicy {
        KeyPolicy {
            mode,
            preview_revision: 10,
            start_revision: 20,
        }
    }

    #[test]
    fn an_exact_restore_gives_up_all_that_the_preview_has_seen_and_nothing_else() {
        let leased = |mod_revision| {
            Some(LiveKey {
                is_as_stored: false,
                has_lease: true,
                create_revision: 2,
                mod_revision,
            })
        };
        let exact = policy(Mode::Exact);
        assert_eq!(
            exact.decide(false, leased(10), false),
            Overwrite { mod_revision: 10 }
        );
        assert_eq!(exact.decide_later(leased(10)), Delete { mod_revision: 10 });
        assert_eq!(exact.decide_later(leased(11)), Changed);
        assert_eq!(exact.decide(true, leased(10), false), Delete { mod_revision: 10 });
        assert_eq!(exact.decide_later(None), Deleted);
    }

    #[test]
    fn a_missing_key_comes_back_unless_it_was_leased_or_deleted_since() {
        assert_eq!(verdicts(false, None, false), [Create; 2]);
        assert_eq!(verdicts(false, None, true), [Changed; 2]);
        assert_eq!(verdicts(true, None, false), [Leased; 2]);
    }

    #[test]
    fn an_existing_key_is_written_only_as_the_preview_has_seen_it() {
        // Each key is given by the revisions of its creation and of its last modification.
        let other_value = |create_revision, mod_revision| LiveKey {
            is_as_stored: false,
            has_lease: false,
            create_revision,
            mod_revision,
        };
        let stored_value = |create_revision, mod_revision| LiveKey {
            is_as_stored: true,
            ..other_value(create_revision, mod_revision)
        };
        let leased = |key: LiveKey| LiveKey {
            is_as_stored: false,
            has_lease: true,
            ..key
        };
        for (found, expected) in [
            (other_value(2, 10), [Different, Overwrite { mod_revision: 10 }]),
            (other_value(2, 11), [Changed; 2]),
            (other_value(11, 11), [Changed; 2]),
            (other_value(21, 22), [Changed; 2]),
            (leased(other_value(2, 5)), [Leased; 2]),
            (leased(stored_value(2, 5)), [Leased; 2]),
            (leased(stored_value(21, 21)), [Changed; 2]),
            (stored_value(2, 5), [Identical; 2]),
            (stored_value(20, 20), [Identical; 2]),
            (stored_value(21, 21), [Created; 2]),
            (stored_value(2, 21), [Identical, Overwritten]),
            (stored_value(11, 21), [Identical; 2]),
        ] {
            assert_eq!(verdicts(false, Some(found), false), expected, "{found:?}");
            assert_eq!(verdicts(true, Some(found), false), [Leased; 2], "{found:?}");
        }
    }
}

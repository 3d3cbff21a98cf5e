//! Decides whether a crash of etcd counts against its data.
//! See docs/design/0005-member-startup.md#which-crashes-count-against-the-data.
//!
//! # Invariants
//!
//! - Only etcd's own words about its data count. Exit codes and signals say nothing: Go exits with 2 after a panic of
//!   Raft, but also for a malformed `GOMEMLIMIT`, or when it gets no memory.
//! - Nothing counts while the setup is on probation. A rollback may end the crashes, and it costs no data.
//!
//! # Example
//!
//! The volume of main-1 was put back, and its etcd ends with `tocommit(1027) is out of range [lastIndex(24)]`. After the
//! second time, the bootstrap compares its log with the others', and the member rejoins. With `fatal error: malformed
//! GOMEMLIMIT`, etcd is started on the same data again and again, however far that falls behind.

use crate::config_folder::ConfigFolder;

/// Parts of the messages with which etcd 3.5 to 3.7 ends because of what it has stored. Messages that wrap any error,
/// like `failed to open database`, are left out: their cause may be a full disk or a lack of memory.
const DATA_ERRORS: &[&str] = &[
    // Raft: the log contradicts the leader, or itself.
    " is out of range [",
    " out of bound ",
    "conflict with committed entry",
    "is unavailable from storage",
    "missing log entry",
    "unable to restore config",
    "unexpected error when getting the last term",
    // etcd: the log, the Raft snapshot and the database don't fit together.
    "snapshot file doesn't exist",
    "unexpected committed entry index",
    "unexpected leader snapshot from outdated index",
    "failed to find local ID in cluster members",
    "failed to update; member unknown",
    // etcd: a record is damaged.
    "failed to recover from snapshot",
    "failed to unmarshal",
    "unmarshal should never fail",
    "got an unexpected empty keyIndex",
    "with an unexpected smaller revision",
    // bbolt: a page is damaged.
    "above high water mark",
    "already freed",
    "failed to get all reachable pages",
    "has unexpected type/flags",
    "invalid freelist page",
    "invalid page type",
    "Page expected to be",
    "zero-length inode key",
];

/// Whether the `error` with which etcd has just ended is evidence against its data.
pub(super) fn is_data_error(error: &str, config_folder: &ConfigFolder) -> bool {
    DATA_ERRORS.iter().any(|words| error.contains(words)) && !config_folder.is_on_probation()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_words_about_the_data_count() {
        let folder = tempfile::tempdir().unwrap();
        let config_folder = ConfigFolder::new(folder.path(), None);
        for error in [
            "tocommit(1027) is out of range [lastIndex(24)]. Was the raft log corrupted, truncated, or lost?",
            // If etcd logs to stdout, or not in JSON, the launcher finds only Go's line.
            "panic: tocommit(1027) is out of range [lastIndex(24)]. Was the raft log corrupted, truncated, or lost?",
            "8e9e05c52164694d state.commit 30 is out of range [0, 24]",
            "entry 25 conflict with committed entry [committed(30)]",
            "failed to recover v3 backend from snapshot: failed to find database snapshot file (snap: snapshot file \
             doesn't exist)",
            "panic: page 12 already freed",
        ] {
            assert!(is_data_error(error, &config_folder), "{error}");
        }
        for error in [
            "",
            "fatal error: malformed GOMEMLIMIT; see `go doc runtime/debug.SetMemoryLimit`",
            "fatal error: runtime: out of memory",
            "panic: runtime error: index out of range [3] with length 3",
            "panic: runtime error: slice bounds out of range [:5] with capacity 3",
            "failed to open database: cannot allocate memory",
            "failed to create WAL: no space left on device",
            "listen tcp 127.0.0.1:2379: bind: address already in use",
        ] {
            assert!(!is_data_error(error, &config_folder), "{error}");
        }
    }
}

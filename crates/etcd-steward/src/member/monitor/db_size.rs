//! The size of etcd's database in the status: rounded, and written only when it has changed by more than a
//! sixteenth.

use api::{quantity, v1alpha1::EtcdMemberStatus};
use etcd_client::StatusResponse;

use crate::member::{defragmentation::record_shrinking, status::now};

/// Changes up to this many bytes aren't reported, however small the database is.
const MIN_REPORTED_CHANGE: u64 = 1 << 18;

pub(super) fn update_db_sizes(status: &mut EtcdMemberStatus, answer: &StatusResponse) {
    let sizes = [
        (&mut status.db_size, answer.db_size()),
        (&mut status.db_size_in_use, answer.raft_used_db_size()),
    ];
    for (reported, size) in sizes {
        let size = to_bytes(size);
        let before = reported
            .as_ref()
            .and_then(|quantity| quantity::bytes(quantity).ok());
        if before.is_none_or(|before| is_worth_reporting(before, size)) {
            *reported = Some(quantity::from_bytes(round_up(size)));
        }
    }
}

/// Only a defragmentation makes the database file smaller, whoever requested it.
pub(super) fn detect_defragmentation(status: &mut EtcdMemberStatus, last_size: &mut Option<u64>, size: i64) {
    let size = to_bytes(size);
    if let Some(before) = last_size.replace(size).filter(|before| size < *before) {
        record_shrinking(status, before, size, now());
    }
}

fn to_bytes(size: i64) -> u64 {
    u64::try_from(size).unwrap_or(0)
}

/// Compares with the reported size rather than with fixed steps, so that a size that varies around a step
/// isn't written again and again.
fn is_worth_reporting(reported: u64, size: u64) -> bool {
    reported.abs_diff(size) > (reported / 16).max(MIN_REPORTED_CHANGE)
}

/// To 4 KiB below 64 MiB, else to 1 MiB.
fn round_up(size: u64) -> u64 {
    let unit = if size >= 64 << 20 { 1 << 20 } else { 1 << 12 };
    size.div_ceil(unit) * unit
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_rounded_sizes_after_large_changes() {
        assert!(!is_worth_reporting(20 << 20, 21 << 20));
        assert!(is_worth_reporting(20 << 20, 22 << 20));
        assert!(!is_worth_reporting(0, 100_000));
        assert_eq!(round_up(20_480), 20_480);
        assert_eq!(round_up((64 << 20) + 1), 65 << 20);
    }
}

//! Decides whether a full database is defragmented although etcd reports too little to gain.
//!
//! etcd recounts its free pages only when it writes, which the alarm NOSPACE prevents. So the reported size in use may
//! stay too high, and only a defragmentation shows what there is to gain.
//!
//! # Invariants
//!
//! - If a defragmentation has made no room, this steward doesn't repeat it merely because the database is full, until
//!   the history is compacted again or the quota is raised. The data itself is too large, and each repetition would
//!   pause the member for nothing. Attempts are kept in memory, so another or a restarted steward tries once more.
//!
//! # Example
//!
//! A database has reached its quota of 2 GiB, its history is compacted at revision 700, and etcd reports no free pages.
//! It is defragmented anyway, and stays at 2 GiB, so this steward's next attempts skip it. Somebody deletes keys, and
//! the history is compacted at revision 705. The database is defragmented again, although etcd may still report no free
//! pages.

use etcd_backup::etcd::quota::has_space;
use etcd_client::ResponseHeader;

use super::{
    Maintenance, MaintenanceError,
    compaction::{compact_physically, is_readable},
};
use crate::member::view::ConnectedMember;

/// The last defragmentation of a member's full database.
#[derive(Debug, Clone, Copy)]
pub(super) struct Attempt {
    compact_revision: i64,
    size_after_bytes: u64,
}

impl Attempt {
    /// Whether this attempt shows that a defragmentation at `compact_revision` can't make room either.
    fn rules_out(self, compact_revision: i64, quota_bytes: u64) -> bool {
        self.compact_revision == compact_revision && !has_space(self.size_after_bytes, quota_bytes)
    }
}

impl Maintenance {
    /// Returns the member's compact revision if its database keeps NOSPACE raised, and a defragmentation may make room.
    /// In that case it first waits until the member has finished that compaction.
    pub(super) async fn prepare_full_database(
        &self,
        member: &ConnectedMember,
    ) -> Result<Option<i64>, MaintenanceError> {
        let quota_bytes = self.quota_bytes();
        if !member.has_no_space_alarm() || has_space(member.db_size(), quota_bytes) {
            return Ok(None);
        }
        let revision = compact_revision(member).await?;
        let last = self.attempts.lock().await.get(&member.id).copied();
        let is_futile = last.is_some_and(|last| last.rules_out(revision, quota_bytes));
        if !is_futile && revision > 1 {
            // A request for a compaction waits only for the member that was asked. If this member is slower, its
            // defragmentation would copy records that it is about to delete.
            let finished = compact_physically(&mut member.client.clone(), revision).await;
            finished.map_err(|error| member.error(error))?;
        }
        Ok((!is_futile).then_some(revision))
    }

    pub(super) async fn record_attempt(&self, member: u64, compact_revision: i64, size_after_bytes: i64) {
        let attempt = Attempt {
            compact_revision,
            size_after_bytes: u64::try_from(size_after_bytes).unwrap_or(0),
        };
        self.attempts.lock().await.insert(member, attempt);
    }
}

/// Finds the oldest revision that the member can read, by a binary search. The calls that return it directly are
/// expensive: a hash reads the whole database, and a watch makes etcd load the whole history into memory if it was
/// never compacted.
async fn compact_revision(member: &ConnectedMember) -> Result<i64, MaintenanceError> {
    let mut client = member.client.clone();
    let (mut low, mut high) = (1, member.status.header().map_or(0, ResponseHeader::revision));
    while low < high {
        let middle = low.midpoint(high);
        if is_readable(&mut client, middle)
            .await
            .map_err(|error| member.error(error))?
        {
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    Ok(low)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_attempt_that_made_no_room_rules_out_the_next() {
        for (size_after_bytes, compact_revision, quota, expected) in [
            (99, 5, 100, true),
            (99, 9, 100, false), // compacted since
            (99, 5, 200, false), // full again under a higher quota
            (50, 5, 100, false), // full again after a recovery
        ] {
            let attempt = Attempt {
                compact_revision: 5,
                size_after_bytes,
            };
            let is_futile = attempt.rules_out(compact_revision, quota);
            assert_eq!(is_futile, expected, "{attempt:?}, {compact_revision}, {quota}");
        }
    }

    #[test]
    fn the_alarm_stays_until_there_is_space() {
        assert!(has_space(95, 100));
        assert!(!has_space(96, 100));
        assert!(!has_space(200, 100));
    }
}

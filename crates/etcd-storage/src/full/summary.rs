use super::error::PreviousMeta;
use crate::checksum::Sha256Sum;

/// What an intact full snapshot holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FullSummary {
    /// Length of the database in bytes, without the checksum.
    pub db_size: u64,
    /// Page size of the database in bytes.
    pub page_size: usize,
    /// The revision at which an etcd starts from this database.
    pub revision: i64,
    /// Revision up to which the history is compacted; 0 for none.
    pub compact_revision: i64,
    /// Number of live keys at `revision`, counted from the records. `None` during a compaction, which may
    /// have left old records behind.
    pub keys: Option<i64>,
    /// SHA-256 of the database, as in the snapshot's checksum.
    pub sha256: Sha256Sum,
    pub warnings: Warnings,
}

/// Faults of a snapshot that can be restored all the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Warnings {
    /// The freelist is wrong. A restore leaves it out, and etcd rebuilds it.
    pub freelist: Option<&'static str>,
    /// The newest transaction is lost, and the user accepted that.
    pub previous: Option<PreviousMeta>,
    /// The checksum is missing or wrong, and the user accepted that: damage within values isn't noticed.
    pub checksum: Option<ChecksumFault>,
}

impl Warnings {
    /// The warnings in one line; `None` when there are none.
    pub fn text(&self) -> Option<String> {
        let freelist = self.freelist.map(|what| {
            format!(
                "the list of free pages is invalid (a page {what}), which is harmless because etcd rebuilds \
                 the list"
            )
        });
        let previous = self.previous.map(|previous| {
            format!(
                "the newest transaction is lost; the one before it ({}) is intact, at revision {}",
                previous.txid, previous.revision
            )
        });
        let checksum = self.checksum.map(|fault| match fault {
            ChecksumFault::Missing => "there is no SHA-256 to compare the data with".to_owned(),
            ChecksumFault::Mismatch => "the SHA-256 doesn't match, so some of the data is altered".to_owned(),
        });
        let all: Vec<_> = [freelist, previous, checksum].into_iter().flatten().collect();
        (!all.is_empty()).then(|| all.join("; "))
    }
}

/// What is wrong with the checksum of a full snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChecksumFault {
    /// The stream ends with the last page, as the file in a data directory does.
    Missing,
    Mismatch,
}

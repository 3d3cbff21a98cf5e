use super::event::MAX_EVENT_SIZE;
use crate::checksum;

/// Why a delta can't be read. `at` is an offset in the uncompressed data.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The delta can't be read, or was truncated or altered.
    #[error(transparent)]
    Damaged(#[from] checksum::Error),
    /// The checksum matches, but the data is no delta.
    #[error("malformed delta: {what} at byte {at} of the uncompressed data")]
    Malformed { at: u64, what: &'static str },
    /// An event is larger than any that etcd accepts. The rest of the data wasn't read.
    #[error(
        "malformed delta: an event of more than {MAX_EVENT_SIZE} bytes, at byte {at} of the uncompressed data"
    )]
    TooLarge { at: u64 },
    /// The event before `at` is older than the one before it.
    #[error(
        "malformed delta: revision {found} follows revision {last} at byte {at} of the uncompressed data"
    )]
    Order { at: u64, last: i64, found: i64 },
}

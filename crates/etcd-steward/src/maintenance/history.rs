//! The revisions that a member keeps.

use etcd_client::{Client, GetOptions, ResponseHeader};

use super::{MaintenanceError, members::ConnectedMember};
use crate::etcd::{CALL_TIMEOUT, EtcdError, call};

/// The first and the last revision that can be read. As long as they stay the same, so do all keys and their versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct History {
    oldest: i64,
    newest: i64,
}

impl History {
    pub(super) async fn of(member: &ConnectedMember) -> Result<Self, MaintenanceError> {
        let newest = member.status.header().map_or(0, ResponseHeader::revision);
        let oldest = oldest_revision(&mut member.client.clone(), newest).await;
        let oldest = oldest.map_err(|source| member.error(source))?;
        Ok(Self { oldest, newest })
    }
}

/// A binary search. The calls that name the revision are expensive: a hash reads the whole database, and a watch has etcd
/// load all of a history that was never compacted into memory.
async fn oldest_revision(client: &mut Client, newest: i64) -> Result<i64, EtcdError> {
    let (mut low, mut high) = (1, newest);
    while low < high {
        let middle = low.midpoint(high);
        let options = GetOptions::new().with_serializable().with_count_only();
        let reading = client.get("\0", Some(options.with_revision(middle)));
        match call("read the history", CALL_TIMEOUT, reading).await {
            Ok(_) => high = middle,
            Err(error) if error.is_compacted() => low = middle + 1,
            Err(error) => return Err(error),
        }
    }
    Ok(low)
}

//! Chooses the revision at which the history is compacted, so that etcd loses no key.
//!
//! If a transaction deletes a key and puts it again, and the history is compacted at exactly that revision, etcd drops
//! the live value of the key (etcd-io/etcd#22376). The member panics, or runs on and lacks the key after its next
//! start. See docs/design/0017-history-compaction.md.
//!
//! # Invariants
//!
//! - The steward starts a compaction at a revision only after it has read all events of that revision, and found no key
//!   that is deleted and put again. The requested revision is therefore only an upper limit.
//! - The newest revision is compacted only if it deletes keys. Their values would otherwise stay until the next write,
//!   which a full database never accepts.
//!
//! # Example
//!
//! The cluster is at revision 120, and a caller requests a compaction at 100. The transaction of revision 100 deletes
//! all keys from `/a` on, and puts `/b`, which was among them. So the steward tries revision 99, finds only a put,
//! compacts there, and returns 99.

use std::{collections::HashSet, time::Duration};

use etcd_backup::etcd::watch::{Watch, is_delete};
use etcd_client::{Client, CompactionOptions, GetOptions};
use steward_proto::v1::CompactResult;
use tokio::time::timeout;
use tracing::info;

use super::{Maintenance, MaintenanceError, members::disk_time_of};
use crate::etcd::{self, CALL_TIMEOUT, Connector, EtcdError, Fault, call, get};

/// The call returns when the old revisions are deleted from the database, which takes long after a long
/// history.
const COMPACTION_TIMEOUT: Duration = Duration::from_mins(10);
/// etcd reads all later history before it sends the events of a revision.
const EVENTS_TIMEOUT: Duration = Duration::from_mins(2);
/// How many revisions are tried, from the newest one back.
const MAX_TRIED_REVISIONS: i64 = 100;

/// Whether the history can be compacted at a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Safety {
    Safe {
        deletes_keys: bool,
    },
    /// etcd would lose a key.
    LosesKeys,
}

impl Maintenance {
    /// Compacts the history at `revision`, or at the newest safe revision before it. With 0, it compacts as much as is
    /// safe. The result has the revision that was chosen.
    pub async fn compact(&self, revision: i64) -> Result<CompactResult, MaintenanceError> {
        let mut client = self.connector.local().await?;
        let current = etcd::revision(&mut client).await?;
        if revision > current {
            return Err(MaintenanceError::FutureRevision(revision));
        }
        if current == 1 {
            info!("there is no history to compact");
            return Ok(CompactResult { revision: 0 });
        }
        let newest = if revision == 0 { current } else { revision };
        let revision = safe_revision(&self.connector, &mut client, newest, current).await?;
        if revision == 1 || is_readable(&mut client, revision - 1).await? {
            compact_physically(&mut client, revision).await?;
            info!(revision, current, "compacted the history");
        } else {
            info!(revision, "the history was already compacted");
        }
        Ok(CompactResult { revision })
    }
}

/// The last revision up to `newest` at which a compaction loses no key, or changes nothing because it was done before.
/// `current` is the cluster's revision.
pub(super) async fn safe_revision(
    connector: &Connector,
    client: &mut Client,
    newest: i64,
    current: i64,
) -> Result<i64, MaintenanceError> {
    let oldest = (newest - MAX_TRIED_REVISIONS + 1).max(1);
    for revision in (oldest..=newest).rev() {
        match check_revision(connector, client, revision).await? {
            Some(Safety::Safe { deletes_keys: false }) if revision == current => {}
            None | Some(Safety::Safe { .. }) => return Ok(revision),
            Some(Safety::LosesKeys) => info!(
                revision,
                "not compacting at this revision, because its transaction deletes a key and puts it again, \
                 and etcd would lose that key"
            ),
        }
    }
    Err(MaintenanceError::NoSafeRevision(newest))
}

/// Compacts at `revision` without any check, and returns when the client's member has deleted the old records. If
/// somebody else has begun that compaction, it only waits for its end.
pub(super) async fn compact_physically(client: &mut Client, revision: i64) -> Result<(), EtcdError> {
    let limit = COMPACTION_TIMEOUT + disk_time_of(client).await;
    let compacting = client.compact(revision, Some(CompactionOptions::new().with_physical()));
    match call("compact the history", limit, compacting).await {
        Err(error) if !error.is(Fault::Compacted) => Err(error),
        _ => Ok(()),
    }
}

/// Whether the client's member still has the state at `revision`.
pub(super) async fn is_readable(client: &mut Client, revision: i64) -> Result<bool, EtcdError> {
    let options = GetOptions::new().with_serializable().with_count_only();
    match get(
        "read the history",
        client,
        b"\0",
        &options.with_revision(revision),
    )
    .await
    {
        Err(error) if error.is(Fault::Compacted) => Ok(false),
        read => read.map(|_| true),
    }
}

/// The revision at which the local member's history is compacted. `lost` must be a revision that [can't be
/// read](is_readable) any more: etcd rejects a watch from there, and names its compact revision in the answer.
pub(super) async fn compact_revision(connector: &Connector, lost: i64) -> Result<i64, MaintenanceError> {
    let mut watch = Watch::all_keys(connector, lost).await?;
    while let Some(response) = timeout(CALL_TIMEOUT, watch.message()).await.unwrap_or(Ok(None))? {
        if response.compact_revision() > 0 {
            return Ok(response.compact_revision());
        }
        if !response.created() {
            break;
        }
    }
    Err(MaintenanceError::WatchEnded(
        "etcd hasn't reported its compact revision".to_owned(),
    ))
}

/// Reads the events of `revision` to find out whether a compaction there is safe. `None` if the history is compacted up
/// to there already.
async fn check_revision(
    connector: &Connector,
    client: &mut Client,
    revision: i64,
) -> Result<Option<Safety>, MaintenanceError> {
    // Check this before the watch. The compact revision may have no events, as after a restore, and the watch would
    // then wait for later ones.
    if revision > 1 && !is_readable(client, revision - 1).await? {
        return Ok(None);
    }
    let mut watch = Watch::all_keys(connector, revision).await?;
    let mut deleted = DeletedKeys::default();
    loop {
        let late = |_| EtcdError::Timeout {
            call: "read the history",
            after: EVENTS_TIMEOUT,
        };
        let Some(response) = timeout(EVENTS_TIMEOUT, watch.message()).await.map_err(late)?? else {
            return Err(MaintenanceError::WatchEnded(
                "the connection was closed".to_owned(),
            ));
        };
        if response.compact_revision() > 0 {
            return Ok(None);
        }
        if response.canceled() {
            return Err(MaintenanceError::WatchEnded(response.cancel_reason().to_owned()));
        }
        // etcd splits a revision only among the fragments of one response. So the revision is complete after a response
        // that isn't a fragment, or at an event of a later revision.
        let mut is_complete = !response.0.fragment && !response.0.events.is_empty();
        for event in response.0.events {
            let is_delete = is_delete(&event);
            let Some(kv) = event.kv else { continue };
            if kv.mod_revision > revision {
                is_complete = true;
            } else if deleted.is_put_again(is_delete, kv.key) {
                return Ok(Some(Safety::LosesKeys));
            }
        }
        if is_complete {
            return Ok(Some(Safety::Safe {
                deletes_keys: !deleted.0.is_empty(),
            }));
        }
    }
}

/// The keys that one revision deletes.
#[derive(Debug, Default)]
struct DeletedKeys(HashSet<Vec<u8>>);

impl DeletedKeys {
    /// Takes the next event. Returns whether it puts a key that was deleted before.
    fn is_put_again(&mut self, is_delete: bool, key: Vec<u8>) -> bool {
        if is_delete {
            self.0.insert(key);
            return false;
        }
        self.0.contains(&key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_is_deleted_and_put_again_is_recognized() {
        let is_put_again = |events: &[(bool, &str)]| {
            let mut deleted = DeletedKeys::default();
            events
                .iter()
                .any(|(is_delete, key)| deleted.is_put_again(*is_delete, key.as_bytes().to_vec()))
        };
        assert!(is_put_again(&[(true, "a"), (true, "b"), (false, "b")]));
        assert!(!is_put_again(&[(true, "a"), (false, "b")]));
        assert!(!is_put_again(&[(false, "a"), (true, "a")]));
    }
}

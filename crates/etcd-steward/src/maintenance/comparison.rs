//! Finds members whose data differs, by comparing their hashes of one revision. The majority decides. etcd's own
//! corruption checks are off by default, and blame the follower even if the leader's data is wrong.
//!
//! etcd has two kinds of hashes. For a *scan* it reads its whole database, and applies no write meanwhile (`hashByRev`
//! in `mvcc/kvstore.go`). A *compaction* reads all records up to its revision anyway, in small batches, and etcd keeps
//! their hash.
//!
//! # Invariants
//!
//! - The reference hash is shared by a majority of all members, not only of those that answer. Otherwise a corrupt
//!   member could outvote an intact one.
//! - Only hashes with the same compact revision are compared. Otherwise a member that compacts a moment later than the
//!   others would look corrupt.
//! - A scan reads the databases also if the history is compacted at the newest revision, as in an idle cluster. Asked
//!   for that revision, only members that have run since the compaction answer with its hash, so a member that has
//!   restarted or joined would neither differ nor agree.
//! - No member differs unless one has keys. Without any, etcd's hash includes the history that a running compaction has
//!   yet to delete, so a slow member would look corrupt.
//!
//! # Example
//!
//! At revision 900, `main-0` and `main-2` return the hash `a1`, and `main-1` returns `b2`. If all three were last
//! compacted at revision 500, `main-1` differs. If `main-1` is still at the compaction before, no member differs, but
//! they don't all agree either. If `main-2` doesn't answer, no hash has a majority, and there is no result.

use std::{collections::BTreeMap, time::Duration};

use api::quorum::majority;
use etcd_client::{HashKvResponse, Member};
use tokio::time::timeout;

use super::{
    Maintenance, MaintenanceError,
    compaction::{compact_physically, is_readable},
    members::disk_time_of,
};
use crate::etcd::{self, Consistency, call, count_keys, list_members};

/// What errors call a request for a hash.
const HASH_CALL: &str = "hash the data";
/// A member reads its whole database for its hash.
const HASH_TIMEOUT: Duration = Duration::from_mins(5);
/// How long to wait for a member's compaction. The wait is short, because the scheduler handles no alarm meanwhile.
const COMPACTION_WAIT: Duration = Duration::from_secs(10);
/// The revision by which `HashKV` is asked for the newest one. It doesn't match the revision of a cached hash.
const NEWEST_REVISION: i64 = 0;

/// Whether a member may answer with the hash that it has cached from a compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HashCache {
    Use,
    Bypass,
}

/// The hash of a member's data. It covers the history too, so only hashes after the same compaction are
/// comparable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct DataHash {
    compact_revision: i64,
    hash: u32,
}

impl From<&HashKvResponse> for DataHash {
    fn from(response: &HashKvResponse) -> Self {
        Self {
            compact_revision: response.compact_version(),
            hash: response.hash(),
        }
    }
}

/// Identifies a member. The name isn't enough, because a replaced member rejoins under the same name with a new ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct MemberId {
    pub(super) id: u64,
    pub(super) name: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Comparison {
    /// Members whose data differs from the majority's.
    pub(super) differing: Vec<MemberId>,
    /// Whether all members vote, have answered, and have the same data.
    pub(super) all_agree: bool,
    /// Number of members, whether they have answered or not.
    pub(super) members: usize,
}

impl Comparison {
    /// The names of the differing members, for messages.
    pub(super) fn differing_names(&self) -> String {
        let names: Vec<_> = self.differing.iter().map(|member| member.name.as_str()).collect();
        names.join(", ")
    }
}

/// The outcome of [`Maintenance::compare_compaction`].
#[derive(Debug)]
pub(super) enum CompactionResult {
    /// The compaction of a member has not ended yet.
    Running,
    /// A member didn't have the hash of the compaction, and has scanned its database instead. That happens after a
    /// restart, or if its compactions overlap.
    HashLost,
    /// The hashes were compared. The value means the same as the result of [`Maintenance::compare`].
    Compared(Option<Comparison>),
}

impl Maintenance {
    /// Compares the members' data at the newest revision, by a scan. `None` if fewer than a majority of all members
    /// answer and agree.
    pub(super) async fn compare(&self) -> Result<Option<Comparison>, MaintenanceError> {
        let mut client = self.connector.local().await?;
        let revision = etcd::revision(&mut client).await?;
        let listed = list_members(&mut client, Consistency::Quorum).await?;
        // No read shows whether the first revision is compacted.
        let may_be_compacted = revision == 1 || !is_readable(&mut client, revision - 1).await?;
        let cache = if may_be_compacted {
            HashCache::Bypass
        } else {
            HashCache::Use
        };
        let hashes = self.hashes(listed.members(), revision, cache).await;
        let Some(mut comparison) = compare_members(listed.members(), &hashes) else {
            return Ok(None);
        };
        if !comparison.differing.is_empty() && !self.any_has_keys(listed.members(), revision).await {
            comparison.differing.clear();
        }
        Ok(Some(comparison))
    }

    /// Whether one of the members that answer has a key at `revision`.
    async fn any_has_keys(&self, members: &[Member], revision: i64) -> bool {
        for member in members {
            if let Ok(client) = self.connector.member(member).await
                && count_keys(&client, revision).await.is_ok_and(|keys| keys > 0)
            {
                return true;
            }
        }
        false
    }

    /// Compares the hashes that the members compute while they compact the history at `revision`.
    pub(super) async fn compare_compaction(
        &self,
        revision: i64,
    ) -> Result<CompactionResult, MaintenanceError> {
        let listed = list_members(&mut self.connector.local().await?, Consistency::Quorum).await?;
        for member in listed.members() {
            // A second request for the same compaction compacts nothing, and is answered when the first one has ended.
            if let Ok(mut client) = self.connector.member(member).await
                && timeout(COMPACTION_WAIT, compact_physically(&mut client, revision))
                    .await
                    .is_err()
            {
                return Ok(CompactionResult::Running);
            }
        }
        let hashes = self.hashes(listed.members(), revision, HashCache::Use).await;
        // A hash that was kept from a compaction has the previous compact revision. A hash with this one is from a
        // scan.
        if hashes.iter().any(|(_, hash)| hash.compact_revision == revision) {
            return Ok(CompactionResult::HashLost);
        }
        Ok(CompactionResult::Compared(compare_members(
            listed.members(),
            &hashes,
        )))
    }

    /// The hashes of the members that answer. They are asked one at a time, so that a scan never stalls all clients.
    async fn hashes(&self, members: &[Member], revision: i64, cache: HashCache) -> Vec<(MemberId, DataHash)> {
        let mut hashes = Vec::new();
        if members.len() == 1 {
            return hashes;
        }
        for member in members {
            let id = MemberId {
                id: member.id(),
                name: member.name().to_owned(),
            };
            hashes.extend(self.hash(member, revision, cache).await.map(|hash| (id, hash)));
        }
        hashes
    }

    async fn hash(&self, member: &Member, revision: i64, cache: HashCache) -> Option<DataHash> {
        let mut client = self.connector.member(member).await.ok()?;
        let limit = HASH_TIMEOUT + disk_time_of(&mut client).await;
        if cache == HashCache::Bypass {
            let response = call(HASH_CALL, limit, client.hash_kv(NEWEST_REVISION))
                .await
                .ok()?;
            // After a write in the meantime, this is the hash of a later revision.
            if response
                .header()
                .is_some_and(|header| header.revision() == revision)
            {
                return Some(DataHash::from(&response));
            }
        }
        let response = call(HASH_CALL, limit, client.hash_kv(revision)).await.ok()?;
        Some(DataHash::from(&response))
    }
}

/// Like [`compare_hashes`], but also covers a single member and learners.
fn compare_members(members: &[Member], hashes: &[(MemberId, DataHash)]) -> Option<Comparison> {
    // A single member has nothing to be compared with, and isn't asked for a hash.
    if members.len() == 1 {
        return Some(Comparison {
            differing: Vec::new(),
            all_agree: true,
            members: 1,
        });
    }
    let all_vote = !members.iter().any(Member::is_learner);
    compare_hashes(hashes, members.len()).map(|comparison| Comparison {
        all_agree: comparison.all_agree && all_vote,
        ..comparison
    })
}

/// Finds the hash that a majority of all `members` has, and the members that differ from it. `None` if there is none.
fn compare_hashes(hashes: &[(MemberId, DataHash)], members: usize) -> Option<Comparison> {
    let mut counts = BTreeMap::new();
    for (_, hash) in hashes {
        *counts.entry(hash).or_insert(0_usize) += 1;
    }
    let (majority, _) = counts
        .into_iter()
        .find(|(_, count)| *count >= majority(members))?;
    let differs =
        |hash: &DataHash| hash.compact_revision == majority.compact_revision && hash.hash != majority.hash;
    let differing = hashes.iter().filter(|(_, hash)| differs(hash));
    Some(Comparison {
        differing: differing.map(|(member, _)| member.clone()).collect(),
        all_agree: hashes.len() == members && hashes.iter().all(|(_, hash)| hash == majority),
        members,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_majority_of_all_members_decides_who_differs() {
        let compare = |list: &[(&str, i64, u32)], members| {
            let id = |name: &str| MemberId {
                id: 0,
                name: name.to_owned(),
            };
            let hash = |compact_revision, hash| DataHash {
                compact_revision,
                hash,
            };
            let hashes: Vec<_> = list
                .iter()
                .map(|(name, compacted, value)| (id(name), hash(*compacted, *value)))
                .collect();
            let comparison = compare_hashes(&hashes, members)?;
            Some((comparison.differing_names(), comparison.all_agree))
        };
        let expected = |names: &str, all_agree| Some((names.to_owned(), all_agree));
        for (hashes, result) in [
            (&[("a", 5, 1), ("b", 5, 2), ("c", 5, 1)][..], expected("b", false)),
            (&[("a", 5, 1), ("b", 5, 1), ("c", 5, 1)], expected("", true)),
            // Member c doesn't answer.
            (&[("a", 5, 1), ("b", 5, 1)], expected("", false)),
            // Member b hasn't compacted yet.
            (&[("a", 5, 1), ("b", 4, 2), ("c", 5, 1)], expected("", false)),
            // No majority.
            (&[("a", 5, 1), ("b", 5, 2)], None),
            (&[("a", 5, 1)], None),
            (&[("a", 5, 1), ("b", 5, 2), ("c", 5, 3)], None),
        ] {
            assert_eq!(compare(hashes, 3), result, "{hashes:?}");
        }
    }
}

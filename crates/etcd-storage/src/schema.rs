//! The buckets of etcd's database (etcd's `server/storage/schema`), for every supported minor version.
//!
//! | bucket | content |
//! |---|---|
//! | `key` | the MVCC records, see [`crate::mvcc`] |
//! | `meta` | consistent index and term, raft's `ConfState`, storage version, revisions of compactions |
//! | `lease` | 8 bytes of id → `leasepb.Lease` |
//! | `alarm` | `etcdserverpb.AlarmMember` → nothing |
//! | `auth`, `authUsers`, `authRoles` | whether authentication is on and its revision; users; roles |
//! | `cluster` | cluster version, downgrade in progress |
//! | `members`, `members_removed` | hex id → member as JSON; ids of removed members |

use std::{fmt, str::FromStr};

use serde::Deserialize;

use crate::{
    bolt::{Bucket, Db, Error},
    mvcc::{RecordKey, Revision},
};

/// Names of buckets.
pub(crate) mod bucket {
    pub(crate) const ALARM: &[u8] = b"alarm";
    pub(crate) const AUTH: &[u8] = b"auth";
    pub(crate) const AUTH_ROLES: &[u8] = b"authRoles";
    pub(crate) const AUTH_USERS: &[u8] = b"authUsers";
    pub(crate) const CLUSTER: &[u8] = b"cluster";
    pub(crate) const KEY: &[u8] = b"key";
    pub(crate) const LEASE: &[u8] = b"lease";
    pub(crate) const MEMBERS: &[u8] = b"members";
    pub(crate) const MEMBERS_REMOVED: &[u8] = b"members_removed";
    pub(crate) const META: &[u8] = b"meta";
}

/// Keys of the `auth`, `meta` and `cluster` buckets.
pub(crate) mod key {
    pub(crate) const AUTH_ENABLED: &[u8] = b"authEnabled";
    pub(crate) const AUTH_REVISION: &[u8] = b"authRevision";
    pub(crate) const CONSISTENT_INDEX: &[u8] = b"consistent_index";
    pub(crate) const TERM: &[u8] = b"term";
    pub(crate) const CONF_STATE: &[u8] = b"confState";
    pub(crate) const STORAGE_VERSION: &[u8] = b"storageVersion";
    pub(crate) const SCHEDULED_COMPACT: &[u8] = b"scheduledCompactRev";
    pub(crate) const FINISHED_COMPACT: &[u8] = b"finishedCompactRev";
    pub(crate) const CLUSTER_VERSION: &[u8] = b"clusterVersion";
}

/// A supported minor version of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MinorVersion {
    /// Doesn't store the storage version.
    V3_5,
    V3_6,
    V3_7,
}

impl MinorVersion {
    pub const ALL: [Self; 3] = [Self::V3_5, Self::V3_6, Self::V3_7];

    /// The version in the form in which etcd stores it.
    pub const fn version(self) -> &'static str {
        match self {
            Self::V3_5 => "3.5.0",
            Self::V3_6 => "3.6.0",
            Self::V3_7 => "3.7.0",
        }
    }

    /// The value of `storageVersion`.
    pub(crate) fn storage_version(self) -> Option<&'static str> {
        (self >= Self::V3_6).then(|| self.version())
    }
}

impl fmt::Display for MinorVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.version().trim_end_matches(".0"))
    }
}

/// Any version but 3.5, 3.6 and 3.7.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unsupported etcd version {0:?}: expected 3.5, 3.6 or 3.7")]
pub struct UnsupportedVersion(pub String);

impl FromStr for MinorVersion {
    type Err = UnsupportedVersion;

    fn from_str(version: &str) -> Result<Self, Self::Err> {
        let minor = version
            .trim_start_matches('v')
            .splitn(3, '.')
            .take(2)
            .collect::<Vec<_>>()
            .join(".");
        let found = Self::ALL.into_iter().find(|one| one.to_string() == minor);
        found.ok_or_else(|| UnsupportedVersion(version.to_owned()))
    }
}

/// Revisions, versions and raft state of a database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DbInfo {
    /// The revision at which an etcd starts from this database.
    pub revision: i64,
    /// Revision of the last record; zero when there is none.
    pub last_record: Revision,
    /// Revision of the last finished compaction; 0 for none.
    pub finished_compact: i64,
    /// Revision of the last scheduled compaction; 0 for none.
    pub scheduled_compact: i64,
    /// Index of the last raft entry that was applied; 0 when it isn't stored.
    pub consistent_index: u64,
    /// Term of that entry; 0 when it isn't stored.
    pub term: u64,
    /// From 3.6 on.
    pub storage_version: Option<String>,
    pub cluster_version: Option<String>,
    /// Number of voting members; `None` when the database lists no members, as before the end of the first
    /// start.
    pub voters: Option<usize>,
}

impl DbInfo {
    /// Reads only the small buckets and the last page of the large one.
    pub fn read(db: &Db) -> Result<Self, Error> {
        let mut info = Self::default();
        for bucket in db.buckets()? {
            match bucket.name() {
                bucket::KEY => info.last_record = last_record(db, &bucket)?,
                bucket::META => info.read_meta(db, &bucket)?,
                bucket::CLUSTER => {
                    let version = bucket.get(db, key::CLUSTER_VERSION)?;
                    info.cluster_version = version.map(|bytes| text(&bytes));
                }
                bucket::MEMBERS => info.voters = voters(db, &bucket)?,
                _ => {}
            }
        }
        info.revision = info.last_record.main.max(info.compact_revision()).max(1);
        Ok(info)
    }

    /// Revision up to which the history is compacted, or will be when etcd starts; 0 for none.
    pub fn compact_revision(&self) -> i64 {
        self.finished_compact.max(self.scheduled_compact)
    }

    fn read_meta(&mut self, db: &Db, bucket: &Bucket) -> Result<(), Error> {
        let mut cursor = bucket.cursor(db);
        while let Some(entry) = cursor.next_entry()? {
            let number = || entry.value.first_chunk().copied().map_or(0, u64::from_be_bytes);
            let revision = || RecordKey::parse(entry.value).map_or(0, |key| key.revision.main);
            match entry.key {
                key::CONSISTENT_INDEX => self.consistent_index = number(),
                key::TERM => self.term = number(),
                key::FINISHED_COMPACT => self.finished_compact = revision(),
                key::SCHEDULED_COMPACT => self.scheduled_compact = revision(),
                key::STORAGE_VERSION => self.storage_version = Some(text(entry.value)),
                _ => {}
            }
        }
        Ok(())
    }
}

/// A member in the `members` bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StoredMember {
    pub id: u64,
    /// Empty until the member has started.
    pub name: String,
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    /// etcd up to 3.5.19 leaves this set after a promotion (etcd-io/etcd#19557). [`DbInfo::voters`] allows for that.
    pub is_learner: bool,
}

/// The members that a database lists. Members that can't be parsed are left out.
pub fn members(db: &Db) -> Result<Vec<StoredMember>, Error> {
    let mut members = Vec::new();
    if let Some(bucket) = db.bucket(bucket::MEMBERS)? {
        let mut cursor = bucket.cursor(db);
        while let Some(entry) = cursor.next_entry()? {
            members.extend(serde_json::from_slice(entry.value).ok());
        }
    }
    Ok(members)
}

fn last_record(db: &Db, bucket: &Bucket) -> Result<Revision, Error> {
    match bucket.last_key(db)? {
        None => Ok(Revision::default()),
        Some(key) => match RecordKey::parse(&key) {
            Some(key) => Ok(key.revision),
            None => Err(Error::Page {
                page: bucket.root_page(),
                what: "is the root of the bucket `key`, which contains a key that isn't a revision",
            }),
        },
    }
}

/// Members that can't be parsed count as voters, so that the result is never too low. So do learners that vote according
/// to raft. Its list alone won't do: it goes back to earlier states while etcd replays the log.
fn voters(db: &Db, bucket: &Bucket) -> Result<Option<usize>, Error> {
    let raft_voters = raft_voters(db)?;
    let (mut listed, mut learners) = (0, 0);
    let mut cursor = bucket.cursor(db);
    while let Some(entry) = cursor.next_entry()? {
        let member: serde_json::Value = serde_json::from_slice(entry.value).unwrap_or_default();
        listed += 1;
        let votes = member["id"].as_u64().is_some_and(|id| raft_voters.contains(&id));
        learners += usize::from(member["isLearner"] == true && !votes);
    }
    Ok((listed > 0).then_some(listed - learners))
}

/// IDs of the voters in raft's `ConfState`. Empty if that isn't stored, or can't be parsed.
fn raft_voters(db: &Db) -> Result<Vec<u64>, Error> {
    #[derive(Default, Deserialize)]
    struct ConfState {
        voters: Vec<u64>,
    }
    let Some(meta) = db.bucket(bucket::META)? else {
        return Ok(Vec::new());
    };
    let json = meta.get(db, key::CONF_STATE)?.unwrap_or_default();
    let state: ConfState = serde_json::from_slice(&json).unwrap_or_default();
    Ok(state.voters)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bolt::testing::create;

    #[test]
    fn counts_voters_whose_promotion_only_raft_has_stored() {
        for (conf_state, expected) in [
            (r#"{"voters":[1,2,18446744073709551615],"auto_leave":false}"#, 3),
            (r#"{"voters":[1,2],"learners":[18446744073709551615]}"#, 2),
            (r#"{"voters":[1],"learners":[2]}"#, 1),
            // From before the listed members joined.
            (r#"{"voters":[7,8]}"#, 1),
            ("{}", 1),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("db");
            create(&path, 4096, |writer| {
                writer.bucket(bucket::MEMBERS, 0, 90)?;
                writer.put(b"1", &[br#"{"id":1}"#])?;
                writer.put(b"2", &[br#"{"id":2,"isLearner":true}"#])?;
                writer.put(
                    b"ffffffffffffffff",
                    &[br#"{"id":18446744073709551615,"isLearner":true}"#],
                )?;
                writer.bucket(bucket::META, 0, 90)?;
                writer.put(key::CONF_STATE, &[conf_state.as_bytes()])
            })
            .unwrap();
            let info = DbInfo::read(&Db::open(&path).unwrap()).unwrap();
            assert_eq!(info.voters, Some(expected), "{conf_state}");
        }
    }

    #[test]
    fn parses_versions_with_and_without_a_patch_level() {
        for (text, minor) in [
            ("3.5", MinorVersion::V3_5),
            ("v3.6.16", MinorVersion::V3_6),
            ("3.7.0-rc.1", MinorVersion::V3_7),
        ] {
            assert_eq!(text.parse(), Ok(minor));
        }
        for text in ["3", "3.4.1", "3.55", "4.5", ""] {
            assert_eq!(text.parse::<MinorVersion>().unwrap_err().0, text);
        }
    }
}

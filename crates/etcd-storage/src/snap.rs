//! etcd's `.snap` files: a raft snapshot whose data is the membership, in the JSON of etcd's v2 store. The
//! keys are in the database beside it.

mod members;
mod v2_nodes;

use std::{
    collections::BTreeMap,
    io::{self, Write},
};

use prost::Message;
use serde::Serialize;

use crate::{
    cluster::{Id, NewCluster},
    raftpb::{SnapFile, Snapshot, SnapshotMetadata},
    safe_path::SafePath,
    wal::{LogPosition, WalInfo},
};

/// Why a `.snap` file can't be used. `file` is its name.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("failed to read the Raft snapshot file {file}")]
    Io {
        file: String,
        #[source]
        source: io::Error,
    },
    #[error("Raft snapshot file {file} is damaged: {what}")]
    Damaged { file: String, what: &'static str },
}

/// What a `.snap` file holds. The default stands for the start of the log.
#[derive(Debug, Default)]
pub(crate) struct RaftSnapshot {
    pub(crate) position: LogPosition,
    /// By member. Empty if the file lists none.
    pub(crate) peer_urls: BTreeMap<Id, Vec<String>>,
    /// The path of a node that a client of the v2 API has written.
    pub(crate) v2_node: Option<String>,
}

/// Largest `.snap` file that is read, in bytes. They hold the members and the rest of etcd's v2 store: some
/// KiB.
const MAX_SIZE: u64 = 64 << 20;

fn file_name(position: LogPosition) -> String {
    format!("{:016x}-{:016x}.snap", position.term, position.index)
}

/// Finds the `.snap` file in `dir` that etcd starts from: the newest whose position is in the log. etcd puts damaged ones
/// aside, and replays the log from the one before. That one counts only if the log reaches back to it. `None` when there
/// is no file.
pub(crate) fn find_newest(dir: &SafePath, log: &WalInfo) -> Result<Option<RaftSnapshot>, Error> {
    let mut in_log = log.snapshots.clone();
    in_log.sort_unstable();
    let mut damaged = None;
    for position in in_log.into_iter().rev() {
        if damaged.is_some() && !log.can_replay_from(position) {
            break;
        }
        let file = file_name(position);
        match dir.join(&file).read(MAX_SIZE) {
            Ok(bytes) => match decode(&bytes, position) {
                Ok(snapshot) => return Ok(Some(snapshot)),
                Err(what) => damaged = damaged.or(Some(Error::Damaged { file, what })),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(source) => return Err(Error::Io { file, source }),
        }
    }
    damaged.map_or(Ok(None), Err)
}

fn decode(bytes: &[u8], position: LogPosition) -> Result<RaftSnapshot, &'static str> {
    let file = SnapFile::decode(bytes).map_err(|_| "it can't be decoded")?;
    let data = file
        .data
        .filter(|data| !data.is_empty() && file.crc != 0)
        .ok_or("it is empty")?;
    if crc32c::crc32c(&data) != file.crc {
        return Err("checksum does not match");
    }
    let snapshot = Snapshot::decode(&data[..]).map_err(|_| "the snapshot in the file can't be decoded")?;
    let found = LogPosition {
        term: snapshot.metadata.term,
        index: snapshot.metadata.index,
    };
    if found != position {
        return Err("its content doesn't match its name");
    }
    let peer_urls = members::peer_urls(snapshot.data()).unwrap_or_default();
    Ok(RaftSnapshot {
        position,
        peer_urls,
        v2_node: v2_nodes::first(snapshot.data()),
    })
}

/// Writes the `.snap` file of a new cluster.
pub(crate) fn create(dir: &SafePath, cluster: &NewCluster, position: LogPosition) -> io::Result<()> {
    let metadata = SnapshotMetadata {
        conf_state: cluster.conf_state(),
        index: position.index,
        term: position.term,
    };
    let data = Snapshot {
        data: Some(membership(cluster)?),
        metadata,
    }
    .encode_to_vec();
    let file = SnapFile {
        crc: crc32c::crc32c(&data),
        data: Some(data),
    }
    .encode_to_vec();
    let mut out = dir.join(file_name(position)).create()?;
    out.write_all(&file)?;
    out.sync_all()
}

/// A node of the v2 store: a folder, or a file when `children` is `None`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Node {
    path: String,
    created_index: u64,
    modified_index: u64,
    expire_time: &'static str,
    value: String,
    children: Option<BTreeMap<String, Self>>,
}

impl Node {
    fn new(path: String, index: u64, value: String, children: Option<BTreeMap<String, Self>>) -> Self {
        let expire_time = "0001-01-01T00:00:00Z";
        Self {
            path,
            created_index: index,
            modified_index: index,
            expire_time,
            value,
            children,
        }
    }

    fn folder<const N: usize>(path: &str, index: u64, children: [(&str, Self); N]) -> Self {
        let children = children
            .into_iter()
            .map(|(name, node)| (name.to_owned(), node))
            .collect();
        Self::new(path.to_owned(), index, String::new(), Some(children))
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Store {
    root: Node,
    current_index: u64,
    current_version: u8,
}

/// A v2 store that holds only the members. etcd 3.5 takes them from there, later versions from the database.
fn membership(cluster: &NewCluster) -> io::Result<Vec<u8>> {
    #[derive(Serialize)]
    struct RaftAttributes<'a> {
        #[serde(rename = "peerURLs")]
        peer_urls: &'a [String],
    }
    let mut members = BTreeMap::new();
    let mut index = 0;
    for member in cluster.members() {
        index += 1;
        let folder = format!("/0/members/{}", member.id());
        let value = serde_json::to_string(&RaftAttributes {
            peer_urls: member.peer_urls(),
        })?;
        let attributes = Node::new(format!("{folder}/raftAttributes"), index, value, None);
        members.insert(
            member.id().to_string(),
            Node::folder(&folder, index, [("raftAttributes", attributes)]),
        );
    }
    let members = Node::new("/0/members".to_owned(), 1, String::new(), Some(members));
    let root = Node::folder(
        "/",
        0,
        [
            ("0", Node::folder("/0", 0, [("members", members)])),
            ("1", Node::folder("/1", 0, [])),
        ],
    );
    Ok(serde_json::to_vec(&Store {
        root,
        current_index: index,
        current_version: 2,
    })?)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn verifies_a_file_by_name_and_content() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = NewCluster::new("t", [("a", vec!["http://a:1"])]).unwrap();
        let position = LogPosition { term: 1, index: 1 };
        create(&SafePath::in_trusted_parent(dir.path()), &cluster, position).unwrap();
        let newer = LogPosition { term: 2, index: 9 };
        let find = |snapshots: &[LogPosition]| {
            let log = WalInfo {
                snapshots: snapshots.to_vec(),
                ..WalInfo::default()
            };
            find_newest(&SafePath::in_trusted_parent(dir.path()), &log)
        };
        let in_log = [LogPosition::default(), position, newer];
        let found = find(&in_log).unwrap().unwrap();
        assert_eq!(found.position, position);
        assert_eq!(
            found.peer_urls[&cluster.member("a").unwrap().id()],
            ["http://a:1"]
        );
        assert!(find(&in_log[..1]).unwrap().is_none(), "it must be in the log");
        fs::copy(
            dir.path().join(file_name(position)),
            dir.path().join(file_name(newer)),
        )
        .unwrap();
        assert!(matches!(find(&in_log), Err(Error::Damaged { .. })));
        let path = dir.path().join(file_name(position));
        let good = fs::read(&path).unwrap();
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            fs::write(&path, &bad).unwrap();
            assert!(
                matches!(find(&in_log[..2]), Err(Error::Damaged { .. })),
                "byte {at}"
            );
        }
    }

    /// etcd would fail if entries were missing after the older file.
    #[test]
    fn passes_over_a_damaged_file_only_if_the_log_reaches_back_to_the_one_before() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = NewCluster::new("t", [("a", vec!["http://a:1"])]).unwrap();
        let [older, newer] = [7, 9].map(|index| LogPosition { term: 1, index });
        create(&SafePath::in_trusted_parent(dir.path()), &cluster, older).unwrap();
        fs::write(dir.path().join(file_name(newer)), "damaged").unwrap();
        for (complete_from, last_index, expected) in [
            (0, 9, Some(older)),
            (7, 12, Some(older)),
            // The files with its entries are deleted, or the newer one came from the leader.
            (8, 12, None),
            (10, 12, None),
            (0, 8, None),
        ] {
            let log = WalInfo {
                complete_from,
                last_index,
                snapshots: vec![LogPosition::default(), older, newer],
                ..WalInfo::default()
            };
            let found = find_newest(&SafePath::in_trusted_parent(dir.path()), &log);
            let position = found.ok().flatten().map(|snapshot| snapshot.position);
            assert_eq!(position, expected, "{complete_from} to {last_index}");
        }
    }
}

//! Finds data of etcd's v2 API, on which etcd 3.6 doesn't start.
//!
//! etcd 3.6 fails if the Raft snapshot that it starts from has v2 keys, users or roles. It panics at each later entry of the
//! log that is a v2 request, even one that deletes a key, except for those with which 3.5 records members and its version.

use std::{io, path::Path};

use crate::{safe_path::SafePath, snap, wal};

/// Where a data directory has v2 data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum V2Data {
    /// Holds the path of one node, or of a folder with some.
    #[error("its Raft snapshot contains the v2 path {0:.200}")]
    Stored(String),
    /// Holds the index of the last request.
    #[error("entry {0} of its Raft log is a request of the v2 API")]
    Logged(u64),
}

/// Reads the whole log. etcd may run meanwhile, and then this may fail although nothing is damaged.
pub fn find(data_dir: &Path) -> io::Result<Option<V2Data>> {
    let member = SafePath::in_trusted_parent(data_dir).join("member");
    let log = wal::read(&member.join("wal")).map_err(io::Error::other)?;
    let snapshot = snap::find_newest(&member.join("snap"), &log).map_err(io::Error::other)?;
    let snapshot = snapshot.unwrap_or_default();
    let replayed = log
        .last_v2_request
        .filter(|index| *index > snapshot.position.index);
    Ok(snapshot
        .v2_node
        .map(V2Data::Stored)
        .or_else(|| replayed.map(V2Data::Logged)))
}

//! Reads the members from the JSON of etcd's v2 store, where each has a file `/0/members/ID/raftAttributes`.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::{cluster::Id, schema::StoredMember};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Store {
    root: Folder<Root>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Folder<T> {
    children: T,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct File {
    value: String,
}

#[derive(Deserialize)]
struct Root {
    #[serde(rename = "0")]
    cluster: Folder<Cluster>,
}

#[derive(Deserialize)]
struct Cluster {
    members: Folder<BTreeMap<String, Folder<Member>>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Member {
    raft_attributes: File,
}

/// `None` if `store` has no such list.
pub(super) fn peer_urls(store: &[u8]) -> Option<BTreeMap<Id, Vec<String>>> {
    let store: Store = serde_json::from_slice(store).ok()?;
    let members = store.root.children.cluster.children.members.children;
    let urls = members.into_iter().map(|(id, member)| {
        let member: StoredMember = serde_json::from_str(&member.children.raft_attributes.value).ok()?;
        Some((Id(u64::from_str_radix(&id, 16).ok()?), member.peer_urls))
    });
    urls.collect()
}

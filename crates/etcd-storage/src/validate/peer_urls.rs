//! The peer URLs with which etcd 3.5 starts: those of its `.snap` file, with the updates in the log after it. Up to 3.5.19,
//! the database keeps the URLs with which each member was added (etcd-io/etcd#19557).

use std::collections::BTreeMap;

use super::DataDir;
use crate::{cluster::Id, snap::RaftSnapshot, wal::WalInfo};

/// Gives the members the URLs that raft has, and notes those that have others in the database.
pub(super) fn take_from_raft(data_dir: &mut DataDir, snapshot: &RaftSnapshot, log: &WalInfo) {
    // The snapshot and the log also have members that were removed since.
    let at_snapshot = data_dir.members.iter().map(|member| {
        let id = Id(member.id);
        (
            id,
            snapshot.peer_urls.get(&id).unwrap_or(&member.peer_urls).clone(),
        )
    });
    let mut urls: BTreeMap<_, _> = at_snapshot.collect();
    // etcd doesn't flush the log for a new commit index alone.
    let committed = log.commit.max(data_dir.consistent_index);
    let updates = log.member_updates.range(..=committed);
    for (_, update) in updates.filter(|(index, _)| **index > snapshot.position.index) {
        let id = Id(update.id);
        let mut of_others = urls
            .iter()
            .filter(|(other, _)| **other != id)
            .flat_map(|(_, urls)| urls);
        // etcd commits an update to the URL of another member, and then refuses to apply it.
        if urls.contains_key(&id) && !of_others.any(|url| update.peer_urls.contains(url)) {
            urls.insert(id, update.peer_urls.clone());
        }
    }
    for member in &mut data_dir.members {
        if let Some(current) = urls.remove(&Id(member.id))
            && current != member.peer_urls
        {
            member.peer_urls = current;
            data_dir.stored_with_old_urls.push(member.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{schema::StoredMember, wal::LogPosition};

    /// The snapshot is at index 5, and the log is committed up to 8.
    #[test]
    fn the_last_update_that_etcd_applies_counts() {
        let member = |id, url: &str| StoredMember {
            id,
            peer_urls: vec![url.to_owned()],
            ..StoredMember::default()
        };
        for (updates, consistent_index, expected) in [
            (vec![], 8, "in-snapshot"),
            (vec![(5, "older")], 8, "in-snapshot"),
            (vec![(6, "first"), (8, "second")], 7, "second"),
            (vec![(9, "proposed")], 8, "in-snapshot"),
            (vec![(9, "applied")], 9, "applied"),
            (vec![(6, "taken")], 8, "in-snapshot"),
            (vec![(6, "of-removed")], 8, "of-removed"),
            (vec![(6, "in-database")], 8, "in-database"),
        ] {
            let mut data_dir = DataDir {
                members: vec![member(1, "in-database"), member(2, "taken")],
                consistent_index,
                ..DataDir::default()
            };
            let snapshot = RaftSnapshot {
                v2_node: None,
                position: LogPosition { term: 1, index: 5 },
                peer_urls: [(1, "in-snapshot"), (3, "of-removed")]
                    .map(|(id, url)| (Id(id), vec![url.to_owned()]))
                    .into(),
            };
            let log = WalInfo {
                commit: 8,
                member_updates: updates
                    .iter()
                    .map(|(index, url)| (*index, member(1, url)))
                    .collect(),
                ..WalInfo::default()
            };
            take_from_raft(&mut data_dir, &snapshot, &log);
            assert_eq!(data_dir.members, [member(1, expected), member(2, "taken")]);
            assert_eq!(data_dir.stored_with_old_urls == [1], expected != "in-database");
        }
    }
}

//! The backup owner. It stores what its cluster serves, using the store and the keys that have reached its pod.

use std::rc::Rc;

use etcd_backup::etcd::hex_id;
use serde_json::json;
use snapstore::{Compression, SnapshotKind, SnapshotName, manifest::SnapshotMetadata, retention};

use crate::{
    member::Database,
    state::time,
    store::Restored,
    world::{ETCD, World},
};

/// Whether a full snapshot is due, and why.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Full {
    IfNeeded,
    Requested,
    Scheduled,
}

impl World {
    /// Stores a delta snapshot, a full one, or both. Returns whether all that was served is stored afterwards.
    pub(crate) fn back_up(&mut self, full: Full) -> bool {
        let (Some(database), Some(access), false) = (self.serving(), self.mounted.access(), self.has_outage)
        else {
            return false;
        };
        let state = &database.state;
        let chain = self
            .chain
            .take()
            .filter(|(identity, stored)| access.opens(identity).is_ok() && state.includes(&stored.state));
        let mut identity = access.new_snapshot();
        match &chain {
            Some((_, stored)) if stored.state.revision < state.revision => {
                let name =
                    SnapshotName::packed_delta(stored.state.revision + 1, state.revision, time(self.tick()));
                self.put(name, &database, full);
            }
            Some(_) => {}
            // The time between two chains can't be restored to, unless the cluster has only just been made.
            None => {
                self.covered_since = self
                    .covered_since
                    .filter(|_| state.previous.is_none() && self.now - state.time < 30);
            }
        }
        match chain.filter(|(_, stored)| full == Full::IfNeeded && stored.auth == database.auth) {
            Some((continued, stored)) if stored.state.revision == state.revision => identity = continued,
            Some((continued, _)) => identity.extend(&continued),
            None => {
                let name = SnapshotName::full(state.revision, time(self.tick()), Compression::Zstd);
                self.put(name, &database, full);
                self.apply_retention();
                if self.mounted == self.spec && self.spec.retention == retention::Policy::default() {
                    self.covered_since.get_or_insert(self.now + 1);
                }
            }
        }
        self.chain = Some((
            identity,
            Restored {
                state: Rc::clone(state),
                auth: database.auth,
            },
        ));
        true
    }

    /// Takes a requested full snapshot, as before a hibernation or a rewind. The pods get the current spec and
    /// Secrets first.
    pub(crate) fn request_snapshot(&mut self) -> bool {
        self.mounted = self.spec.clone();
        self.back_up(Full::Requested)
    }

    fn apply_retention(&mut self) {
        let cluster = self.serving().map(|database| hex_id(database.state.cluster));
        let rules = retention::Rules {
            policy: self.mounted.retention,
            cluster,
            ..retention::Rules::default()
        };
        self.stores[self.mounted.store.unwrap()].apply_retention(&rules, self.now);
    }

    fn put(&mut self, name: SnapshotName, database: &Database, full: Full) {
        let owner = &self.members[self.followers(database).last().unwrap()];
        let is_full = name.kind == SnapshotKind::Full;
        let encrypted_with = |key| serde_json::from_value(json!({"key": key, "recipient": key})).unwrap();
        let metadata = SnapshotMetadata {
            cluster_id: Some(hex_id(database.state.cluster)),
            lineage: owner.volume.lineage.clone(),
            etcd_uid: Some(self.uid.clone()),
            etcd: Some(ETCD.to_owned()),
            auth_state: Some(database.auth),
            keys: is_full.then_some(database.state.keys),
            scheduled: is_full.then_some(full == Full::Scheduled),
            encryption: self.mounted.keys.last().map(encrypted_with),
            ..SnapshotMetadata::default()
        };
        self.stores[self.mounted.store.unwrap()].put(name, metadata, &database.state, self.now);
    }
}

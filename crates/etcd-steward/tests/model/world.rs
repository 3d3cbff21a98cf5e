//! The whole state of the model: the Etcd, its members and stores, and what really happened.

use std::rc::Rc;

use api::{
    backup_access::BackupAccess,
    v1alpha1::{BackupKey, BackupKeys, ChainIdentity},
};
use etcd_backup::restore::{Credentials, Destination, Purpose, Replaces, Rules};
use snapstore::retention::Policy;

use crate::{
    member::{Database, Member},
    state::State,
    store::{Restored, Store},
};

pub(crate) const ETCD: &str = "model/main";

#[derive(Default)]
pub(crate) struct World {
    /// The model's clock, in seconds.
    pub(crate) now: i64,
    pub(crate) uid: String,
    pub(crate) replicas: usize,
    pub(crate) hibernates: bool,
    pub(crate) spec: Spec,
    /// The spec and its Secrets as far as they have reached the pods.
    pub(crate) mounted: Spec,
    pub(crate) members: [Member; 3],
    /// The data of the foreign voters, if there are any. They never fail.
    pub(crate) foreign_data: Option<Database>,
    pub(crate) stores: [Store; 2],
    /// Whether the store can't be reached.
    pub(crate) has_outage: bool,
    pub(crate) leased_keys: i64,
    /// The chain that the backup owner has recorded, and the state that restoring it should give.
    pub(crate) chain: Option<(ChainIdentity, Restored)>,
    /// The rules of the last rehearsed rewind, which a consent pins, and the state that the rehearsal has shown.
    pub(crate) rehearsed: Option<(Rules, Restored)>,
    /// Each state that clients have seen, in order. The invariants are checked against this, and Druid never sees it.
    pub(crate) served: Vec<Rc<State>>,
    /// The time from which a point-in-time recovery must succeed, as far back as the default retention reaches.
    pub(crate) covered_since: Option<i64>,
    /// Set when all traces of the newest data are gone. No program could know of that data, so the life ends.
    pub(crate) is_over: bool,
    pub(crate) seen: Vec<Seen>,
}

#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Spec {
    pub(crate) store: Option<usize>,
    pub(crate) keys: Vec<String>,
    pub(crate) retention: Policy,
    pub(crate) quota: Option<u64>,
    pub(crate) has_password: bool,
}

/// Situations that must occur in a full run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Seen {
    Ready,
    Proof,
    GuaranteedSecond,
    Restore,
    Rewind,
    Recovery,
    Rejoin,
}

impl Seen {
    pub(crate) const ALL: [Self; 7] = [
        Self::Ready,
        Self::Proof,
        Self::GuaranteedSecond,
        Self::Restore,
        Self::Rewind,
        Self::Recovery,
        Self::Rejoin,
    ];
}

impl Spec {
    pub(crate) fn access(&self) -> Option<BackupAccess> {
        let key = |name: &String| BackupKey {
            name: name.clone(),
            fingerprint: name.clone(),
        };
        Some(BackupAccess {
            store: self.store?.to_string(),
            address: None,
            missing_secret: None,
            keys: Some(BackupKeys {
                encryption: self.keys.iter().map(key).collect(),
                signing: Vec::new(),
            }),
            encrypts: !self.keys.is_empty(),
            checks_signatures: true,
            requires_signatures: false,
        })
    }
}

impl World {
    /// Advances the clock. The returned time is unique, so it also serves as an ID.
    pub(crate) fn tick(&mut self) -> i64 {
        self.now += 3;
        self.now
    }

    pub(crate) fn wanted(&self) -> &[Member] {
        &self.members[..self.replicas]
    }

    pub(crate) fn store(&self) -> Option<&Store> {
        Some(&self.stores[self.spec.store?])
    }

    /// The rules for restoring the newest state with the current spec.
    pub(crate) fn rules(&self, purpose: Purpose, replaces: Replaces) -> Rules {
        let credentials = if self.spec.has_password {
            Credentials::Password
        } else {
            Credentials::None
        };
        Rules {
            destination: Some(Destination {
                credentials: Some(credentials),
                replaces,
                quota: self.spec.quota,
                ..Destination::default()
            }),
            ..Rules::newest(purpose, Some(&self.uid))
        }
    }
}

//! All that exists in a life.

use std::rc::Rc;

use api::{
    backup_access::BackupAccess,
    v1alpha1::{BackupKey, BackupKeys, ChainIdentity, SignaturePolicy},
};
use etcd_backup::restore::{Credentials, Destination, Purpose, Replaces, Rules};
use snapstore::retention::Policy;

use crate::{
    history::State,
    member::{Database, Member},
    store::{Restored, Store},
};

pub(crate) const ETCD: &str = "model/main";

#[derive(Default)]
pub(crate) struct World {
    /// In seconds.
    pub(crate) now: i64,
    pub(crate) uid: String,
    pub(crate) replicas: usize,
    pub(crate) hibernates: bool,
    pub(crate) spec: Spec,
    /// The spec and its Secrets as far as they have reached the pods.
    pub(crate) mounted: Spec,
    pub(crate) members: [Member; 3],
    /// The data of foreign voters, which never fail.
    pub(crate) guests: Option<Database>,
    pub(crate) stores: [Store; 2],
    pub(crate) has_outage: bool,
    pub(crate) leased_keys: i64,
    /// What the backup owner has recorded.
    pub(crate) chain: Option<(ChainIdentity, Restored)>,
    /// The rules that a consent names, and what their rehearsal has shown.
    pub(crate) rehearsed: Option<(Rules, Restored)>,
    /// Each state that clients have seen, in their order. Druid never sees this.
    pub(crate) served: Vec<Rc<State>>,
    /// Since when each second is owed, as far as the default retention reaches.
    pub(crate) covered_since: Option<i64>,
    /// Set when all traces of the newest data are gone. Nothing is owed after that.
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

/// What has to happen now and then, or the model would pass without a test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Seen {
    Ready,
    Proof,
    OwedSecond,
    Restore,
    Rewind,
    Recovery,
    Rejoin,
}

impl Seen {
    pub(crate) const ALL: [Self; 7] = [
        Self::Ready,
        Self::Proof,
        Self::OwedSecond,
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
            signatures: SignaturePolicy::IfPresent,
        })
    }
}

impl World {
    /// Lets a moment pass. Nothing else has that time, so it serves as an ID too.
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

    /// The rules by which today's spec has its newest state restored.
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

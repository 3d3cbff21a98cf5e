//! What a restore is about: keys, or the objects of a Kubernetes cluster.

use etcd_backup::keys::Selection;
use kube_storage::{ObjectId, Selector};

#[derive(Debug)]
pub enum Subject {
    Keys(Selection),
    Objects(Selector),
}

impl Subject {
    /// The prefix that all keys of the subject share.
    pub fn prefix(&self) -> &[u8] {
        match self {
            Self::Keys(selection) => selection.prefix(),
            Self::Objects(selector) => selector.registry().prefix(),
        }
    }

    /// Bytes that differ between subjects, for the digest of a consent.
    pub(super) fn fingerprint(&self) -> Vec<u8> {
        match self {
            Self::Keys(Selection::Key(key)) => [key, &b"\0single"[..]].concat(),
            Self::Keys(selection) => selection.prefix().to_vec(),
            Self::Objects(selector) => selector.fingerprint().into_bytes(),
        }
    }

    /// The object of a key, if the subject is objects.
    pub(super) fn object(&self, key: &[u8]) -> Option<ObjectId> {
        match self {
            Self::Keys(_) => None,
            Self::Objects(selector) => selector.registry().id(key),
        }
    }
}

//! What a restore is about: keys, or the objects of a Kubernetes cluster.

use super::objects::Objects;
use crate::keys::Selection;

#[derive(Debug)]
pub enum Subject {
    Keys(Selection),
    Objects(Objects),
}

impl Subject {
    /// The prefix that all keys of the subject share.
    pub fn prefix(&self) -> &[u8] {
        match self {
            Self::Keys(selection) => selection.prefix(),
            Self::Objects(objects) => objects.selector.registry().prefix(),
        }
    }
}

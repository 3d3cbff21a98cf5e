//! What the steps, the writer and the observer record during a run.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Instant,
};

use api::v1alpha1::Condition;

#[derive(Debug, Clone, Default)]
pub(crate) struct History(Arc<Mutex<Records>>);

impl History {
    pub(crate) fn records(&self) -> MutexGuard<'_, Records> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Records {
    /// The keys whose writes etcd has acknowledged.
    pub(crate) acknowledged: Vec<String>,
    /// The names of the voters at the last acknowledged write.
    pub(crate) voters: BTreeSet<String>,
    /// When the shaker has evicted pods, by their UID.
    pub(crate) evicted: BTreeMap<String, Instant>,
    /// Set from a hibernation or deletion until the cluster is back.
    pub(crate) is_switched_off: bool,
    /// Set from the kill or eviction of an etcd until the cluster has healed.
    pub(crate) is_harmed: bool,
    pub(crate) samples: Vec<Sample>,
}

/// What the Etcd says, and what clients see at the same moment.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sample {
    pub(crate) conditions: Vec<Condition>,
    /// The messages of the conditions, of the errors and of the last operation.
    pub(crate) messages: Vec<String>,
    /// Whether a new connection to the client Service gets a linearizable read.
    pub(crate) is_served: bool,
    /// The number of pods that answer a linearizable read.
    pub(crate) serving_members: usize,
    pub(crate) wanted_members: usize,
    /// Whether the shaker, or the size of the cluster, explains an outage.
    pub(crate) may_be_down: bool,
}

//! Carries out the writes of a plan, with each family in one transaction if it fits.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    io,
    sync::Arc,
};

use etcd_client::{Compare, CompareOp, Txn, TxnOp, TxnOpResponse};
use kube_objects::{
    Marker, ObjectId,
    undelete::{Action, Family, Write},
};
use tokio::task::spawn_blocking;

use super::{controllers::Pause, moment::Moment};
use crate::key_restore::{ProgressReporter, error::KeyRestoreError, limits::Limits, live::LiveKeys};

/// What a put adds to a request beyond its value: the key twice, the edits, and a share of the marker and of the guard of the
/// pause.
const PUT_OVERHEAD: usize = 768;

pub(super) fn request_bytes(write: &Write) -> usize {
    write.bytes + PUT_OVERHEAD
}

pub(super) struct Writer<'a> {
    moment: &'a Moment,
    live: &'a LiveKeys<'a>,
    limits: Limits,
    progress: &'a ProgressReporter,
    /// The first thing that was done to each object.
    pub(super) written: BTreeMap<ObjectId, Action>,
    /// The objects that were written since [`Self::begin_rounds`].
    pub(super) finished: HashSet<ObjectId>,
    /// The objects that have to exist afterwards.
    pub(super) expected: BTreeSet<ObjectId>,
    /// That of the last write.
    pub(super) revision: i64,
}

impl<'a> Writer<'a> {
    pub(super) fn new(
        moment: &'a Moment,
        live: &'a LiveKeys<'a>,
        limits: Limits,
        progress: &'a ProgressReporter,
    ) -> Self {
        Self {
            moment,
            live,
            limits,
            progress,
            written: BTreeMap::new(),
            finished: HashSet::new(),
            expected: BTreeSet::new(),
            revision: 0,
        }
    }

    /// What was rescued while the controllers were still running may have to be written again.
    pub(super) fn begin_rounds(&mut self) {
        self.finished.clear();
    }

    /// Stops at the first transaction that loses a race, because the later ones count on it.
    pub(super) async fn write(
        &mut self,
        families: Vec<Family>,
        pause: Option<&Pause<'_>>,
    ) -> Result<(), KeyRestoreError> {
        let total = self.written.len() + families.iter().map(|family| family.0.len()).sum::<usize>();
        for writes in transactions(families, self.limits) {
            let count = |number| i64::try_from(number).unwrap_or(i64::MAX);
            self.progress.report(
                "writing the objects",
                count(self.written.len()),
                count(total),
                "objects",
            );
            // Other clients fill the database too.
            self.live.check_room(self.limits, 0).await?;
            if !self.transact(&writes, pause).await? {
                break;
            }
        }
        Ok(())
    }

    /// etcd limits the operations of a transaction, but counts each nested one as a single operation.
    async fn transact(
        &mut self,
        writes: &[Write],
        pause: Option<&Pause<'_>>,
    ) -> Result<bool, KeyRestoreError> {
        let (registry, size) = (self.moment.registry(), self.limits.nested_keys());
        let mut operations = Vec::new();
        for part in writes.chunks(size) {
            let keys: Vec<_> = part.iter().map(|write| registry.key(&write.id)).collect();
            let Some(values) = self.values(part, &keys).await? else {
                return Ok(false);
            };
            let guard = |(write, key): (&Write, &Vec<u8>)| {
                Compare::mod_revision(key.clone(), CompareOp::Equal, write.expected_revision)
            };
            let guards: Vec<_> = part.iter().zip(&keys).map(guard).collect();
            let puts: Vec<_> = keys
                .into_iter()
                .zip(values)
                .map(|(key, value)| TxnOp::put(key, value, None))
                .collect();
            operations.push(TxnOp::txn(Txn::new().when(guards).and_then(puts)));
        }
        // The log is read backwards, so the marker comes last.
        operations.push(TxnOp::put(Marker::key(registry), Marker::Write.encode(), None));
        let answer = match pause {
            Some(pause) => pause.transact(operations).await?,
            None => self.live.write(&Txn::new().and_then(operations)).await?,
        };
        self.revision = answer.header().map_or(0, etcd_client::ResponseHeader::revision);
        let mut is_complete = true;
        for (part, answer) in writes.chunks(size).zip(answer.op_responses()) {
            if !matches!(answer, TxnOpResponse::Txn(nested) if nested.succeeded()) {
                is_complete = false;
                continue;
            }
            for write in part {
                self.written.entry(write.id.clone()).or_insert(write.action);
                self.finished.insert(write.id.clone());
            }
        }
        Ok(is_complete)
    }

    /// `None` if an object that is to be edited has gone, or has become unreadable.
    async fn values(
        &self,
        writes: &[Write],
        keys: &[Vec<u8>],
    ) -> Result<Option<Vec<Vec<u8>>>, KeyRestoreError> {
        let (stored, wanted) = (Arc::clone(&self.moment.values), keys.to_vec());
        let read = spawn_blocking(move || {
            wanted
                .iter()
                .map(|key| stored.get(key))
                .collect::<io::Result<Vec<_>>>()
        });
        let mut values = Vec::new();
        for ((write, key), stored) in writes.iter().zip(keys).zip(read.await.map_err(io::Error::from)??) {
            let base = if write.edits_live_value {
                self.live.get_one(key, 0).await?.map(|live| live.value().to_vec())
            } else {
                Some(stored)
            };
            values.push(base.and_then(|base| write.value(base)));
        }
        Ok(values.into_iter().collect())
    }
}

/// Small families share a transaction. Only a family that needs it gets a larger one, because an API server may drop a watch
/// that is given too many events at once.
fn transactions(families: Vec<Family>, limits: Limits) -> Vec<Vec<Write>> {
    let bytes = |writes: &[Write]| writes.iter().map(request_bytes).sum::<usize>();
    let parts = families.into_iter().flat_map(|family| {
        if limits.allow_nested(family.0.len(), bytes(&family.0)) {
            vec![family]
        } else {
            family.split().collect()
        }
    });
    let mut all: Vec<Vec<Write>> = Vec::new();
    for Family(writes) in parts {
        let has_room = |last: &&mut Vec<Write>| {
            let keys = last.len() + writes.len();
            keys <= limits.nested_keys() && limits.allow_batch(keys, bytes(last) + bytes(&writes))
        };
        match all.last_mut().filter(has_room) {
            Some(last) => last.extend(writes),
            None => all.push(writes),
        }
    }
    all
}

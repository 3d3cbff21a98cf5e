//! Deletes the objects that the retention plan has marked for deletion.

use std::{
    collections::HashSet,
    sync::atomic::{AtomicBool, Ordering},
};

use etcd_storage::chain::SnapshotKind;
use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, join_all},
    stream,
};
use jiff::Timestamp;
use tokio::sync::Semaphore;
use tracing::{debug, info, warn};

use super::{
    decision::{Action, Decision},
    policy::LEFTOVER_AGE,
};
use crate::{
    error::{Error, ErrorKind},
    name::SnapshotName,
    store::{MAX_BATCH, Object, ObjectStore},
};

/// The most deletions that are under way at the same time.
const MAX_CONCURRENT_DELETIONS: usize = 64;
/// A batch counts as so many deletions, because S3 throttles by objects and not by requests.
const WEIGHT_OF_BATCH: u32 = 32;

/// How many objects were deleted.
#[derive(Debug, Default)]
pub struct RetentionSummary {
    pub fulls: u64,
    pub deltas: u64,
    /// Chunks, indexes and manifests that belong to no snapshot.
    pub chunks: u64,
    /// Aborted uploads.
    pub uploads: u64,
    /// Objects that the store still protects. Not a failure.
    pub locked: u64,
    pub failed: Vec<DeletionFailure>,
}

impl RetentionSummary {
    /// Whether no snapshot was deleted, although nothing has failed.
    pub fn has_found_nothing(&self) -> bool {
        !self.has_made_room() && self.failed.is_empty()
    }

    /// Whether a snapshot was deleted.
    pub fn has_made_room(&self) -> bool {
        self.fulls + self.deltas > 0
    }
}

#[derive(Debug)]
pub struct DeletionFailure {
    pub key: String,
    pub name: Option<SnapshotName>,
    pub error: Error,
}

/// Carries out `decisions`, which must be in the order of [`plan`](super::plan), and aborts stale uploads.
///
/// Each chain is deleted from its newest snapshot to its oldest, in groups of deltas. If a delta can't be deleted, the
/// groups before it stay too. An interruption may leave a gap in one group, which every reader reports.
pub async fn collect(
    store: &dyn ObjectStore,
    decisions: &[Decision<'_>],
    now: Timestamp,
) -> RetentionSummary {
    let mut summary = RetentionSummary::default();
    summary.delete_due(store, decisions).await;
    summary.abort_stale_uploads(store, now).await;
    summary
}

/// Shares one limit of concurrent requests among all chains.
struct Deleter<'a> {
    store: &'a dyn ObjectStore,
    permits: Semaphore,
    /// False once a batch has deleted nothing.
    tries_batches: AtomicBool,
}

impl Deleter<'_> {
    /// Deletes an object. A delete marker counts as success: the bucket's lifecycle rules remove the data.
    async fn expire(&self, object: &Object) -> Result<(), Error> {
        let _permit = self.permits.acquire().await;
        match self.store.delete(object).await {
            Err(error) if error.is_left_to_lifecycle() => Ok(()),
            deleted => deleted,
        }
    }

    /// Deletes the first of `objects`: a whole batch if the store can, or else up to `limit`. Returns a result for each of those.
    async fn expire_first(&self, objects: &[&Object], limit: usize) -> Vec<Result<(), Error>> {
        let batch = &objects[..objects.len().min(MAX_BATCH)];
        let deleted = self.expire_batch(batch).await;
        let group = batch
            .iter()
            .take(if deleted.is_empty() { limit } else { MAX_BATCH });
        let expire = async |object: &Object| {
            if deleted.contains(&object.key) {
                return Ok(());
            }
            self.expire(object).await
        };
        let deletions: Vec<_> = group.map(|object| expire(object)).collect();
        join_all(deletions).await
    }

    /// Returns the keys whose deletion the store has confirmed.
    async fn expire_batch(&self, objects: &[&Object]) -> HashSet<String> {
        let tries_batches = || self.tries_batches.load(Ordering::Relaxed);
        if objects.len() < 2 || !objects.iter().all(|object| is_unprotected(object)) || !tries_batches() {
            return HashSet::new();
        }
        let _permit = self.permits.acquire_many(WEIGHT_OF_BATCH).await;
        let deleted = self.store.delete_batch(objects).await.unwrap_or_else(|error| {
            debug!(%error, "deleting objects one by one");
            HashSet::new()
        });
        self.tries_batches
            .fetch_and(!deleted.is_empty(), Ordering::Relaxed);
        deleted
    }

    /// After a failure, a later collection deletes the manifest as an orphan.
    async fn expire_manifests(&self, mut manifests: &[&Object]) {
        while !manifests.is_empty() {
            let results = self.expire_first(manifests, MAX_CONCURRENT_DELETIONS).await;
            manifests = &manifests[results.len()..];
            for error in results.into_iter().filter_map(Result::err) {
                debug!(%error, "failed to delete a manifest from the store");
            }
        }
    }
}

/// Whether an object may be deleted together with its neighbors. A store with versions or with a retention period may turn out
/// to protect a delta, which is useless without the snapshots before it.
fn may_be_grouped(decision: &Decision<'_>) -> bool {
    is_delta(decision) && is_unprotected(decision.object)
}

fn is_unprotected(object: &Object) -> bool {
    object.version.is_none() && object.immutable_until.is_none()
}

fn is_delta(decision: &Decision<'_>) -> bool {
    decision.name.is_some_and(|name| name.kind == SnapshotKind::Delta)
}

impl RetentionSummary {
    pub(super) async fn delete_due(&mut self, store: &dyn ObjectStore, decisions: &[Decision<'_>]) {
        let deleter = &Deleter {
            store,
            permits: Semaphore::new(MAX_CONCURRENT_DELETIONS),
            tries_batches: AtomicBool::new(true),
        };
        // Snapshots and other objects, such as the records of their timelines, keep their order.
        for run in decisions
            .chunk_by(|one, next| one.name.is_some() == next.name.is_some())
            .rev()
        {
            let chains = run.chunk_by(|_, next| is_delta(next)).rev();
            let deletions: Vec<BoxFuture<'_, _>> = chains
                .map(|chain| Self::of_chain(deleter, chain).boxed())
                .collect();
            let mut summaries = stream::iter(deletions).buffer_unordered(MAX_CONCURRENT_DELETIONS);
            while let Some(summary) = summaries.next().await {
                self.fulls += summary.fulls;
                self.deltas += summary.deltas;
                self.chunks += summary.chunks;
                self.locked += summary.locked;
                self.failed.extend(summary.failed);
            }
        }
    }

    /// Deletes what is due of a full snapshot and its deltas, and then their manifests.
    async fn of_chain(deleter: &Deleter<'_>, chain: &[Decision<'_>]) -> Self {
        let is_locked = |decision: &&Decision<'_>| decision.action == Action::Locked;
        let mut summary = Self {
            locked: chain.iter().filter(is_locked).count() as u64,
            ..Self::default()
        };
        let unlocked = chain.iter().rev().take_while(|decision| !is_locked(decision));
        let due: Vec<_> = unlocked
            .filter(|decision| decision.action == Action::Delete)
            .collect();
        let (mut rest, mut manifests, mut is_needed) = (due.as_slice(), Vec::new(), false);
        // Groups of single deletions begin small, so that a store which refuses deletions gets few of them.
        let mut limit = 1;
        while !rest.is_empty() && !is_needed {
            let len = rest
                .iter()
                .take(MAX_BATCH)
                .take_while(|next| may_be_grouped(next))
                .count();
            let objects: Vec<_> = rest[..len.max(1)]
                .iter()
                .map(|decision| decision.object)
                .collect();
            let results = deleter.expire_first(&objects, limit).await;
            let group;
            (group, rest) = rest.split_at(results.len());
            for (decision, result) in group.iter().zip(results) {
                is_needed |= result.is_err();
                manifests.extend(decision.manifest.filter(|_| result.is_ok()));
                summary.count(decision, result);
            }
            limit = (2 * limit).min(MAX_CONCURRENT_DELETIONS);
        }
        deleter.expire_manifests(&manifests).await;
        summary
    }

    async fn abort_stale_uploads(&mut self, store: &dyn ObjectStore, now: Timestamp) {
        let started_before = now.saturating_sub(LEFTOVER_AGE).unwrap_or(Timestamp::MIN);
        match store.abort_stale_uploads(started_before).await {
            Ok(uploads) => self.uploads = uploads,
            Err(error) if error.kind() == ErrorKind::Unsupported => {}
            Err(error) => {
                warn!(%error, "can't abort unfinished uploads");
                self.failed.push(DeletionFailure {
                    key: store.location().to_owned(),
                    name: None,
                    error,
                });
            }
        }
    }

    fn count(&mut self, decision: &Decision<'_>, deletion: Result<(), Error>) {
        let Decision {
            object, name, rule, ..
        } = decision;
        match deletion {
            Ok(()) => {
                info!(key = object.key, %rule, "deleted");
                *self.counter(name.map(|name| name.kind)) += 1;
            }
            Err(error) if error.kind() == ErrorKind::Locked => self.locked += 1,
            Err(error) => {
                warn!(key = object.key, %error, "failed to delete an object from the store");
                self.failed.push(DeletionFailure {
                    key: object.key.clone(),
                    name: name.cloned(),
                    error,
                });
            }
        }
    }

    fn counter(&mut self, kind: Option<SnapshotKind>) -> &mut u64 {
        match kind {
            Some(SnapshotKind::Full) => &mut self.fulls,
            Some(SnapshotKind::Delta) => &mut self.deltas,
            None => &mut self.chunks,
        }
    }
}

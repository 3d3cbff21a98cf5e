//! Deletes the objects that the retention plan has marked for deletion.

use etcd_storage::chain::SnapshotKind;
use jiff::Timestamp;
use tracing::{debug, info, warn};

use super::{
    decision::{Action, Decision},
    policy::LEFTOVER_AGE,
};
use crate::{
    error::{Error, ErrorKind},
    name::SnapshotName,
    store::{Object, ObjectStore},
};

/// How many objects were deleted.
#[derive(Debug, Default)]
pub struct RetentionSummary {
    pub fulls: u64,
    pub deltas: u64,
    /// Chunks and manifests that belong to no snapshot.
    pub chunks: u64,
    /// Aborted uploads.
    pub uploads: u64,
    /// Objects that the store still protects. Not a failure.
    pub locked: u64,
    pub failed: Vec<DeletionFailure>,
}

#[derive(Debug)]
pub struct DeletionFailure {
    pub key: String,
    pub name: Option<SnapshotName>,
    pub error: Error,
}

/// Carries out `decisions`, which must be in the order of [`plan`](super::plan), and aborts stale uploads.
///
/// Each chain is deleted from its newest snapshot to its oldest. If a delta can't be deleted, the snapshots before it
/// stay too, so that it can still be restored.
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

/// Deletes an object. A delete marker counts as success: the bucket's lifecycle rules remove the data.
async fn expire(store: &dyn ObjectStore, object: &Object) -> Result<(), Error> {
    match store.delete(object).await {
        Err(error) if error.is_left_to_lifecycle() => Ok(()),
        deleted => deleted,
    }
}

impl RetentionSummary {
    pub(super) async fn delete_due(&mut self, store: &dyn ObjectStore, decisions: &[Decision<'_>]) {
        // Whether a later delta of the current chain is locked, or couldn't be deleted.
        let mut is_needed = false;
        for decision in decisions.iter().rev() {
            let stays = match decision.action {
                Action::Delete if !is_needed => !self.delete(store, decision).await,
                Action::Locked => {
                    self.locked += 1;
                    true
                }
                Action::Delete | Action::Keep => false,
            };
            is_needed = match decision.name.map(|name| name.kind) {
                Some(SnapshotKind::Delta) => is_needed || stays,
                // In reverse order, a chain ends with its full snapshot.
                Some(SnapshotKind::Full) | None => false,
            };
        }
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

    /// Deletes an object and then its manifest, and counts the result. Returns whether the object was deleted.
    async fn delete(&mut self, store: &dyn ObjectStore, decision: &Decision<'_>) -> bool {
        let Decision {
            object,
            name,
            manifest,
            rule,
            ..
        } = decision;
        let error = match expire(store, object).await {
            Ok(()) => {
                info!(key = object.key, %rule, "deleted");
                *self.counter(name.map(|name| name.kind)) += 1;
                if let Some(manifest) = manifest
                    && let Err(error) = expire(store, manifest).await
                {
                    // A later collection deletes it as an orphaned manifest.
                    debug!(key = manifest.key, %error, "not deleted");
                }
                return true;
            }
            Err(error) => error,
        };
        if error.kind() == ErrorKind::Locked {
            self.locked += 1;
        } else {
            warn!(key = object.key, %error, "not deleted");
            self.failed.push(DeletionFailure {
                key: object.key.clone(),
                name: name.cloned(),
                error,
            });
        }
        false
    }

    fn counter(&mut self, kind: Option<SnapshotKind>) -> &mut u64 {
        match kind {
            Some(SnapshotKind::Full) => &mut self.fulls,
            Some(SnapshotKind::Delta) => &mut self.deltas,
            None => &mut self.chunks,
        }
    }
}

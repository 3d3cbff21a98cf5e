//! Stores an [index](etcd_storage::delta::index) of the deltas that this backup owner has stored.
//!
//! Nothing depends on an index, so it isn't read back, and a failed upload isn't repeated. The deltas since the last index stay
//! without one if the owner or the encryption keys change. So the manifest of an index names the timeline and the key of all its deltas.

use std::{io, mem, sync::Arc};

use etcd_storage::{
    compression::{Compression, Encoder},
    delta::index::{Builder, ChangedKeys},
};
use jiff::SignedDuration;
use process_basics::error_chain;
use snapstore::{Body, SnapshotName, StoredSnapshot};
use tokio::task::spawn_blocking;
use tracing::warn;

use crate::continuous::context::BackupContext;

/// An index ends at the next full snapshot, or after this time.
const MAX_SPAN: SignedDuration = SignedDuration::from_hours(1);
/// An index of fewer deltas would hardly save a request.
const MIN_DELTAS: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Indexer {
    builder: Builder,
    /// The first and the last delta in `builder`.
    ends: Option<(SnapshotName, SnapshotName)>,
    /// The encryption keys at the last call.
    recipients: Option<Vec<String>>,
}

impl Indexer {
    pub(super) fn add(&mut self, context: &BackupContext, delta: &StoredSnapshot, keys: ChangedKeys) {
        if self.reset_for_new_keys(context) {
            return;
        }
        self.builder.add(delta.name.to_string(), delta.object.size, keys);
        let first = self
            .ends
            .take()
            .map_or_else(|| delta.name.clone(), |(first, _)| first);
        let span = delta.name.created_on.duration_since(first.created_on);
        self.ends = Some((first, delta.name.clone()));
        if self.builder.is_full() || span >= MAX_SPAN {
            self.close(context);
        }
    }

    /// Returns whether the encryption keys have changed.
    fn reset_for_new_keys(&mut self, context: &BackupContext) -> bool {
        let present = context.store.encryption().recipients().unwrap_or_default();
        let have_changed = self.recipients.as_ref().is_some_and(|before| *before != present);
        if have_changed {
            *self = Self::default();
        }
        self.recipients = Some(present);
        have_changed
    }

    /// Stores the index in the background, unless it is too small yet, and begins the next one.
    pub(super) fn close(&mut self, context: &BackupContext) {
        self.reset_for_new_keys(context);
        let is_worthwhile = self.builder.deltas() >= MIN_DELTAS || self.builder.is_full();
        let Some((first, last)) = self.ends.take_if(|_| is_worthwhile) else {
            return;
        };
        let name = SnapshotName::packed_delta(first.start_revision, last.last_revision, last.created_on);
        let (builder, store, metadata) = (
            mem::take(&mut self.builder),
            Arc::clone(&context.store),
            context.metadata(),
        );
        let compress = move || {
            builder
                .write(Encoder::new(Compression::Zstd, Vec::new(), 1))?
                .finish()
        };
        let upload = async move {
            let body = Body::from_bytes(spawn_blocking(compress).await??).with_metadata(|| metadata);
            io::Result::Ok(Box::pin(store.put_index(&name, body)).await?)
        };
        tokio::spawn(async {
            if let Err(error) = upload.await {
                warn!(
                    error = error_chain(&error),
                    "failed to store the index of the last deltas, so searches in their history will be slower"
                );
            }
        });
    }
}
